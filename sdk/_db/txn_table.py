"""The SQL of `tallymq_txn`: commit markers, the fence rows of checks, and the cleanup of both.

A check decides a transaction that has no marker row by inserting a *fence row* into `tallymq_txn` under the same id.
The invariant is that the primary key admits only one of the two rows. If the fence row commits, the transaction can no
longer insert its marker, and so can no longer commit. If the transaction has already inserted its marker, the INSERT of
the fence row waits until that transaction ends.

`fence` is correct only with all of these: a separate connection, a fresh READ COMMITTED transaction, the INSERT first,
then a locking SELECT, and no answer before COMMIT has returned. A lock timeout, a missing row or any warning means
UNKNOWN. The isolation level matters on MySQL, where REPEATABLE READ sees an old snapshot.
"""

import logging
import secrets
from collections.abc import Generator, Sequence

from tallymq._db.durability import sync_commits_of_others
from tallymq._db.keys import DUPLICATE_ENTRY, require_key
from tallymq._db.steps import Plain, Rows, Statement, Steps, begin, now_ms, number, replicate_reads, text
from tallymq._db.tables import is_refusal
from tallymq.databases import schema

log = logging.getLogger("tallymq")

ASKED_MS = 86_400_000
"""The age range of the markers that a sweep looks up. The broker forgets a transaction an hour after its decision, and
itself checks the transactions that are in doubt. So older markers are left in the table: asking about them would only
delay the sweep of newer markers.
"""


def _read_committed(dialect: str) -> Plain:
    """Make the next autocommit statement see only committed rows, even if the server's default level is lower."""
    if dialect == "mysql":
        yield Statement("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")


def committed(dialect: str, ids: Sequence[str], *, locking: bool = False) -> Steps:
    """Return True for each id that has a marker row, and omit the others. A marker is final and needs no fence row.

    `locking` makes proxies that split reads from writes use the primary. A replica lags right after a commit.
    """
    if not locking:
        yield from _read_committed(dialect)
    found = yield Statement(*schema.select_states(dialect, ids, locking=locking))
    return {text(row[0]): True for row in found.rows if number(row[1]) == schema.COMMITTED}


def replicate_by_fence(dialect: str) -> Plain:
    """Run `replicate_reads` with a fence row for an unused id as its write, which a producer's role may insert."""
    unused = [secrets.token_hex(16)]
    undo = Statement(*schema.delete_named(dialect, schema.ABORTED, unused))
    yield from replicate_reads(dialect, Statement(*schema.insert_fences(dialect, unused)), undo)


def durably_committed(dialect: str, ids: Sequence[str]) -> Steps:
    """Like `committed`, but report a marker only once a synchronous replica has it: see `replicate_reads`.

    This is needed for a transaction whose COMMIT may never have returned to the application.
    """
    found = yield from committed(dialect, ids)
    if found and dialect == "sqlite":
        yield from sync_commits_of_others()
    elif found:
        yield from begin(dialect)
        found = yield from committed(dialect, list(found), locking=True)
        yield from replicate_by_fence(dialect)
        yield Statement("COMMIT")
    return found


def fence(dialect: str, ids: Sequence[str]) -> Steps:
    """Insert a fence row for each id that has no row yet, and return the outcomes.

    The outcome is True if the transaction has committed, and False if it never can. Unknown outcomes are omitted.
    """
    yield from begin(dialect)
    inserted = yield Statement(*schema.insert_fences(dialect, ids))
    warned = False
    if dialect == "mysql":
        warnings = yield Statement("SHOW WARNINGS")
        warned = any(number(row[1]) != DUPLICATE_ENTRY for row in warnings.rows)
    found = yield Statement(*schema.select_states(dialect, ids, locking=True))
    if warned:
        yield Statement("ROLLBACK")
        return {}
    if inserted.count < 1:
        yield from replicate_by_fence(dialect)
    yield Statement("COMMIT")
    states = {text(row[0]): number(row[1]) for row in found.rows}
    outcomes = {each: states[each] == schema.COMMITTED for each in ids if each in states}
    return {each: outcome for each, outcome in outcomes.items() if states[each] in {schema.COMMITTED, schema.ABORTED}}


def clean_markers(dialect: str, ids: Sequence[str]) -> Plain:
    """Delete the markers of up to IDS_MAX commits that the broker has confirmed."""
    yield from delete_rows(dialect, schema.COMMITTED, ids)


def clean_fences(dialect: str, kept_ms: int) -> Plain:
    """Delete fence rows older than `kept_ms` by the database's clock, which also dated them.

    A client clock that is days ahead would delete a fence row whose transaction can still commit.

    The fence rows are found without locks and then deleted by id. On MySQL a searching DELETE locks every row and gap
    that it scans. It would wait at the marker of an open transaction and meanwhile block all other commits.
    """
    clock = yield Statement(f"SELECT {schema.CLOCK_MS[dialect]}")
    before_ms = number(clock.rows[0][0]) - kept_ms
    after = ""
    while page := (yield from old_rows(dialect, schema.ABORTED, after, 0, before_ms)):
        yield from delete_rows(dialect, schema.ABORTED, page)
        after = page[-1]


def delete_rows(dialect: str, state: int, ids: Sequence[str]) -> Plain:
    """Delete up to IDS_MAX markers or fence rows, in a transaction of their own."""
    yield from begin(dialect)
    yield Statement(*schema.delete_named(dialect, state, ids))
    yield Statement("COMMIT")


def old_markers(dialect: str, after: str, before_ms: int) -> Generator[Statement, Rows, list[str]]:
    """Return a page of the ids whose commit marker predates `before_ms` by at most ASKED_MS."""
    return (yield from old_rows(dialect, schema.COMMITTED, after, before_ms - ASKED_MS, before_ms))


def old_rows(
    dialect: str, state: int, after: str, since_ms: int, before_ms: int
) -> Generator[Statement, Rows, list[str]]:
    """Return the next page of ids after `after`, of the markers or fence rows from between two times."""
    yield from _read_committed(dialect)
    found = yield Statement(*schema.select_old(state, after, since_ms, before_ms))
    return [text(row[0]) for row in found.rows]


def probe() -> Plain:
    """Query the marker table, so that the driver raises if it is missing."""
    yield Statement("SELECT txn_id, state, created_ms FROM tallymq_txn WHERE txn_id = ?", ["0" * 32])


def probe_fence(dialect: str) -> Plain:
    """Run the statements of a check and of cleanup, then roll back. The driver raises for a missing table or right.

    A missing DELETE right is only logged, because checks still work without it. Raises ConfigurationError for a table
    whose key would admit both a marker and a fence row.
    """
    yield from require_key(dialect, "tallymq_txn")
    if dialect == "sqlite":
        # SQLite has no privileges, and the transaction that waits for this probe may hold the write lock.
        yield from probe()
        return
    unused_ids = [secrets.token_hex(16)]
    yield from begin(dialect)
    yield Statement(*schema.insert_fences(dialect, unused_ids))
    yield Statement(*schema.select_states(dialect, unused_ids, locking=True))
    try:
        yield Statement(*schema.delete_named(dialect, schema.ABORTED, unused_ids))
    except Exception as error:
        if not is_refusal(error):
            raise
        log.warning("Markers stay in tallymq_txn for ever because the client's role may not delete them: %s", error)
    yield Statement("ROLLBACK")


def write_markers(ids: Sequence[str]) -> Plain:
    """Write commit markers, as the last statements of the application's transaction."""
    for start in range(0, len(ids), schema.IDS_MAX // 3):
        yield Statement(*schema.insert_markers(sorted(ids)[start : start + schema.IDS_MAX // 3], now_ms()))
