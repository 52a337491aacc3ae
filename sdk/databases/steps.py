"""What is done to a database, as generators of statements: written once, driven by blocking and by async drivers.

Rules of the fence, each found by trying to break it: a connection of our own and a fresh transaction, READ COMMITTED,
INSERT first, then a locking SELECT, and no answer before COMMIT has returned. A lock that is not had in time, a row
that is not there, any warning: not known. The isolation matters on MySQL: its REPEATABLE READ sees an old picture.
"""

from __future__ import annotations

import logging
import secrets
import time
from collections.abc import Generator, Sequence
from dataclasses import dataclass

from tallymq.databases import schema
from tallymq.databases.tables import MYSQL_READ_ONLY, is_refusal

log = logging.getLogger("tallymq")

LOCK_TIMEOUT_S = 1
"""How long a fence waits for a transaction that is still running; whole seconds, as MySQL has it."""

ASKED_MS = 86_400_000
"""How old markers may be that the service is asked about. It forgets a transaction an hour after its decision, and asks
about those in doubt itself: so older ones stay, and would keep the others from being seen in time."""

DUPLICATE_ENTRY = 1062
"""MySQL's note that INSERT IGNORE found the row there; that is an answer, not a warning."""


@dataclass(frozen=True, slots=True)
class Statement:
    """One statement with `?` parameters."""

    sql: str
    parameters: Sequence[object] = ()


@dataclass(frozen=True, slots=True)
class Rows:
    """What a statement brought: rows changed, rows read, and whether a check found the stack's own warning."""

    count: int
    rows: Sequence[Sequence[object]] = ()


Steps = Generator[Statement, Rows, "dict[str, bool]"]
Plain = Generator[Statement, Rows, None]


def now_ms() -> int:
    """Return the time by this machine's clock; used for cleaning up only."""
    return time.time_ns() // 1_000_000


def text(value: object) -> str:
    """Return a text that was read. Where no encoding is known psycopg returns bytes, and so sqlite3 does if told to."""
    return value.decode() if isinstance(value, bytes) else str(value)


def number(value: object) -> int:
    """Return an integer that was read. A MySQL connection without converters (`conv=`) returns it as text."""
    return value if isinstance(value, int) else int(text(value))


class ReadOnlyServer(Exception):
    """The MySQL server has read_only on. Its arguments are a number and a text, like those of a driver's error."""


def begin(dialect: str) -> Generator[Statement, Rows, None]:
    """Open a fresh transaction of our own with a short lock time-out. Raises ReadOnlyServer."""
    if dialect == "sqlite":
        yield Statement(f"PRAGMA busy_timeout = {LOCK_TIMEOUT_S * 1000}")
        yield Statement("BEGIN IMMEDIATE")
    elif dialect == "postgresql":
        yield Statement("BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE")
        yield Statement(f"SET LOCAL lock_timeout = '{LOCK_TIMEOUT_S}s'")
    else:
        # The second is for locks of whole tables and of the server, as a backup takes them: a day or more by default.
        seconds = LOCK_TIMEOUT_S
        yield Statement(f"SET SESSION innodb_lock_wait_timeout = {seconds}, SESSION lock_wait_timeout = {seconds}")
        yield Statement("SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE")
        yield Statement("START TRANSACTION")
        # read_only does not stop an administrator, whose fence on a lagging replica would roll back a committed
        # transaction. Ask inside the transaction, so that a proxy sends the question where the writes go.
        found = yield Statement("SELECT @@GLOBAL.read_only")
        if text(found.rows[0][0]) not in {"0", "OFF"}:
            yield Statement("ROLLBACK")
            raise ReadOnlyServer(MYSQL_READ_ONLY, "The server has read_only on; checker= must reach the primary")


def _read_committed(dialect: str) -> Plain:
    """Let the next statement, in no transaction, see what is committed alone, though the server's default be less."""
    if dialect == "mysql":
        yield Statement("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")


def committed(dialect: str, ids: Sequence[str], *, locking: bool = False) -> Steps:
    """Return True for those whose marker says committed; it is final, so no fence is needed. Others are left out.

    With `locking` proxies that split reads from writes ask the primary: right after a commit a replica is behind.
    """
    if not locking:
        yield from _read_committed(dialect)
    sql, parameters = schema.select_states(dialect, ids, locking=locking)
    found = yield Statement(sql, parameters)
    return {text(row[0]): True for row in found.rows if number(row[1]) == schema.COMMITTED}


def fence(dialect: str, ids: Sequence[str]) -> Steps:
    """Decide: True where the user's transaction committed, False where it never can any more, left out if not known."""
    yield from begin(dialect)
    sql, parameters = schema.insert_fences(dialect, ids)
    yield Statement(sql, parameters)
    warned = False
    if dialect == "mysql":
        warnings = yield Statement("SHOW WARNINGS")
        warned = any(number(row[1]) != DUPLICATE_ENTRY for row in warnings.rows)
    sql, parameters = schema.select_states(dialect, ids, locking=True)
    found = yield Statement(sql, parameters)
    if warned:
        yield Statement("ROLLBACK")
        return {}
    yield Statement("COMMIT")
    states = {text(row[0]): number(row[1]) for row in found.rows}
    outcomes = {each: states[each] == schema.COMMITTED for each in ids if each in states}
    return {each: outcome for each, outcome in outcomes.items() if states[each] in {schema.COMMITTED, schema.ABORTED}}


def clean_markers(dialect: str, ids: Sequence[str]) -> Plain:
    """Take away markers of commits the service confirmed; at most IDS_MAX."""
    yield from _clean(dialect, schema.COMMITTED, ids)


def clean_fences(dialect: str, kept_ms: int) -> Plain:
    """Take away fences that are older than this, by the database's clock, which has dated them too.

    By that of a client which is days ahead a fence would go whose transaction may yet come, and commit.

    They are looked for without a lock and deleted by their ids: a DELETE that looks for them itself locks, on MySQL,
    all it has seen and the gaps between, and waits so at the marker of a transaction under way: nobody could commit.
    """
    clock = yield Statement(f"SELECT {schema.CLOCK_MS[dialect]}")
    before_ms = number(clock.rows[0][0]) - kept_ms
    after = ""
    while page := (yield from _old(dialect, schema.ABORTED, after, 0, before_ms)):
        yield from _clean(dialect, schema.ABORTED, page)
        after = page[-1]


def _clean(dialect: str, state: int, ids: Sequence[str]) -> Plain:
    yield from begin(dialect)
    sql, parameters = schema.delete_named(dialect, state, ids)
    yield Statement(sql, parameters)
    yield Statement("COMMIT")


def old_markers(dialect: str, after: str, before_ms: int) -> Generator[Statement, Rows, list[str]]:
    """Return a page of the ids of commits whose marker is older than this and still there, but for the oldest."""
    return (yield from _old(dialect, schema.COMMITTED, after, before_ms - ASKED_MS, before_ms))


def _old(dialect: str, state: int, after: str, since_ms: int, before_ms: int) -> Generator[Statement, Rows, list[str]]:
    yield from _read_committed(dialect)
    sql, parameters = schema.select_old(state, after, since_ms, before_ms)
    found = yield Statement(sql, parameters)
    return [text(row[0]) for row in found.rows]


def probe() -> Plain:
    """Touch the marker table; the driver's error says if it is not there."""
    yield Statement("SELECT txn_id, state, created_ms FROM tallymq_txn WHERE txn_id = ?", ["0" * 32])


def probe_fence(dialect: str) -> Plain:
    """Do what checks and cleaning up do, and take it back; the driver's error says what is not there or not allowed.

    Where only DELETE is not, checks can be answered all the same, and the log says what that leaves.
    """
    if dialect == "sqlite":
        # It has no rights, and the lock may be that of the transaction that waits for this.
        yield from probe()
        return
    nobody = [secrets.token_hex(16)]
    yield from begin(dialect)
    for sql, parameters in (
        schema.insert_fences(dialect, nobody),
        schema.select_states(dialect, nobody, locking=True),
    ):
        yield Statement(sql, parameters)
    try:
        yield Statement(*schema.delete_named(dialect, schema.ABORTED, nobody))
    except Exception as error:
        if not is_refusal(error):
            raise
        log.warning("Markers stay in tallymq_txn for ever, for the role of checker= may not delete them: %s", error)
    yield Statement("ROLLBACK")


def probe_inbox() -> Plain:
    """Touch the inbox; the driver's error says if it is not there."""
    yield from is_claimed("", "0" * 32, 0)


def write_markers(ids: Sequence[str]) -> Plain:
    """In the user's transaction, as its last statement: these transactions commit with it."""
    for start in range(0, len(ids), schema.IDS_MAX // 3):
        sql, parameters = schema.insert_markers(sorted(ids)[start : start + schema.IDS_MAX // 3], now_ms())
        yield Statement(sql, parameters)


def claim(dialect: str, rows: Sequence[Sequence[object]], claimed_ms: int) -> Generator[Statement, Rows, int]:
    """First in the handler's transaction: how many of these messages, all different, were not done before."""
    claimed = 0
    # In order, so that two who claim several of the same messages wait for one another and never in a circle.
    ordered = sorted(rows, key=lambda row: str(row[1]))
    for start in range(0, len(ordered), schema.IDS_MAX // 6):
        chunk = ordered[start : start + schema.IDS_MAX // 6]
        sql, parameters = schema.insert_inbox(dialect, [[*row, claimed_ms] for row in chunk])
        if dialect == "postgresql":
            sql += " RETURNING set_config('tallymq.claim', CAST(created_ms AS text), true)"
        inserted = yield Statement(sql, parameters)
        claimed += inserted.count
    return claimed


def is_in_claiming_transaction(dialect: str, claimed_ms: int) -> Generator[Statement, Rows, bool]:
    """Tell whether the transaction of that `claim` is known to be still open. Only PostgreSQL is asked.

    It reads a setting and no table. At SERIALIZABLE, a read of the inbox would conflict with other workers' claims.
    """
    if dialect != "postgresql":
        return False
    found = yield Statement("SELECT current_setting('tallymq.claim', true)")
    return text(found.rows[0][0]) == str(claimed_ms)


def is_claimed(group: str, message_id: str, claimed_ms: int) -> Generator[Statement, Rows, bool]:
    """Tell whether the inbox has this message from the claim of this time: another consumer's is of a later one."""
    sql = "SELECT message_id FROM tallymq_inbox WHERE consumer_group = ? AND message_id = ? AND created_ms = ?"
    found = yield Statement(sql, [group, message_id, claimed_ms])
    return bool(found.rows)


def with_style(sql: str, style: str) -> str:
    """Return the statement with the driver's own parameters: qmark, format or numeric_dollar."""
    if style == "qmark":
        return sql
    if style in {"format", "pyformat"}:
        return sql.replace("?", "%s")
    parts = sql.split("?")
    return parts[0] + "".join(f"${place}{part}" for place, part in enumerate(parts[1:], start=1))
