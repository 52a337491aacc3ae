"""Database operations as generators of statements ("steps"), shared by blocking and async adapters."""

import json
import time
from collections.abc import Generator, Sequence
from dataclasses import dataclass

from tallymq._db.tables import MYSQL_READ_ONLY, is_refusal

LOCK_TIMEOUT_S = 1
"""How long the INSERT of a fence row waits for a running transaction. MySQL accepts only whole seconds."""

_SQLITE_NORMAL_OR_FULL = {1, 2}
_IS_READABLE = {
    "sqlite": "SELECT 1 FROM sqlite_master WHERE name = '{}'",
    "postgresql": "SELECT 1 WHERE has_table_privilege(to_regclass('{}'), 'SELECT')",
    "mysql": "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = '{}'",
}


@dataclass(frozen=True, slots=True)
class Statement:
    """One statement with `?` parameters."""

    sql: str
    parameters: Sequence[object] = ()


@dataclass(frozen=True, slots=True)
class Rows:
    """The result of a statement: the number of rows changed, and the rows read."""

    count: int
    rows: Sequence[Sequence[object]] = ()
    insert_id: int | None = None
    """On MySQL, the id in the reply to an INSERT. The statement can set it with LAST_INSERT_ID(value)."""


Steps = Generator[Statement, Rows, "dict[str, bool]"]
Plain = Generator[Statement, Rows]


def now_ms() -> int:
    """Return the local time in Unix milliseconds. It never decides a transaction."""
    return time.time_ns() // 1_000_000


def text(value: object) -> str:
    """Convert a column to text. psycopg returns bytes if the encoding is unknown, and sqlite3 if configured to."""
    return value.decode() if isinstance(value, bytes) else str(value)


def number(value: object) -> int:
    """Return an integer that was read. A MySQL connection without converters (`conv=`) returns it as text."""
    return value if isinstance(value, int) else int(text(value))


class ReadOnlyServer(Exception):
    """The MySQL server has read_only on. Its arguments are a number and a text, like those of a driver's error."""

    sqlstate = "25006"


def begin(dialect: str) -> Generator[Statement, Rows]:
    """Begin one of the client's own transactions, with a short lock timeout. Raises ReadOnlyServer."""
    if dialect == "sqlite":
        yield Statement(f"PRAGMA busy_timeout = {LOCK_TIMEOUT_S * 1000}")
        # Only EXTRA makes a commit survive a power cut in every journal mode. A program that has chosen OFF keeps it.
        if number((yield Statement("PRAGMA synchronous")).rows[0][0]) in _SQLITE_NORMAL_OR_FULL:
            yield Statement("PRAGMA synchronous = EXTRA")
        yield Statement("BEGIN IMMEDIATE")
    elif dialect == "postgresql":
        yield Statement("BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE")
        yield Statement(f"SET LOCAL lock_timeout = '{LOCK_TIMEOUT_S}s'")
    else:
        # lock_wait_timeout covers table and server locks, such as a backup's. Its default is a day or more.
        seconds = LOCK_TIMEOUT_S
        yield Statement(f"SET SESSION innodb_lock_wait_timeout = {seconds}, SESSION lock_wait_timeout = {seconds}")
        yield Statement("SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE")
        yield Statement("START TRANSACTION")
        # read_only does not stop an administrator, whose fence row on a lagging replica would roll back a committed
        # transaction. Ask inside the transaction, so that a proxy sends the question to the server that gets the
        # writes.
        found = yield Statement("SELECT @@GLOBAL.read_only")
        if text(found.rows[0][0]) not in {"0", "OFF"}:
            yield Statement("ROLLBACK")
            raise ReadOnlyServer(
                MYSQL_READ_ONLY, "The server has read_only on; database= (or checker=) must reach the primary"
            )


def is_readable(dialect: str, table: str) -> Generator[Statement, Rows, bool]:
    """Return whether an optional table is there. Trying to read it instead would abort a handler's transaction."""
    return bool((yield Statement(_IS_READABLE[dialect].format(table))).rows)


def replicate_reads(dialect: str, write: Statement, undo: Statement | None = None) -> Plain:
    """Make the open transaction's COMMIT wait until a synchronous replica has all that the transaction has read.

    A restarted primary shows commits that its replica never got, and only a COMMIT that follows a write waits for the
    replica. So this function makes a write and undoes it. A write in a later transaction would not do, because that
    transaction may reach another primary.
    """
    if dialect == "postgresql":
        # The write stays in the WAL, and logical decoding never shows it.
        yield Statement("SAVEPOINT tallymq_replicate")
        yield write
        yield Statement("ROLLBACK TO SAVEPOINT tallymq_replicate")
    elif dialect == "mysql":
        # A savepoint would take the write out of the binary log too.
        assert undo is not None
        yield write
        try:
            yield undo
        except Exception as error:
            if not is_refusal(error):
                raise


def insert_as_json(table: str, columns: str, rows: Sequence[Sequence[object]], ending: str = "") -> Statement:
    """Return PostgreSQL's INSERT of many rows, in order. One parameter costs the driver far less than thousands."""
    names = columns.split(", ")
    given = f"json_populate_recordset(CAST(NULL AS {table}), CAST(CAST(? AS text) AS json))"
    values = json.dumps([dict(zip(names, row, strict=True)) for row in rows])
    return Statement(f"INSERT INTO {table} ({columns}) SELECT {columns} FROM {given}{ending}", [values])  # noqa: S608 - constants


def with_style(sql: str, style: str) -> str:
    """Convert `?` placeholders to a driver's style: qmark, format or numeric_dollar."""
    if style == "qmark":
        return sql
    if style in {"format", "pyformat"}:
        return sql.replace("?", "%s")
    parts = sql.split("?")
    return parts[0] + "".join(f"${place}{part}" for place, part in enumerate(parts[1:], start=1))
