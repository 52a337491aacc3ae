"""Runs and checks a sink's statements on each database."""

import contextlib
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Protocol

from tallymq._base.optional import load
from tallymq._db import errors, urls
from tallymq._db.sources import Source, source_of
from tallymq._db.sources.by_url import mysql_source
from tallymq._db.steps import text
from tallymq._sink import catalogs
from tallymq._sink.column_types import Columns, ColumnType
from tallymq._sink.templates import Template
from tallymq.exceptions import ConfigurationError

Rows = Sequence[Sequence[object]]

CHECK_S = 5
"""How long a check waits for a lock."""
IDLE_S = 30
"""PostgreSQL ends the transaction of a sink that is frozen for so long, which frees its rows for the others."""
_FOUND_ROWS = 2
"""MySQL's client flag to count the rows that an UPDATE matched, and not only those that it changed."""
_MULTI_STATEMENTS = 1 << 16
_PACKET_CHARACTERS_MAX = 256 * 1024
_MYSQL_CHANGED_VALUE = {1264, 1265, 1292, 1366, 1406}
"""The warnings for a value that was cut, clamped or misread."""
MYSQL_VALUE_MODES = ("EMPTY_STRING_IS_NULL", "TIME_ROUND_FRACTIONAL", "TIME_TRUNCATE_FRACTIONAL")
"""The SQL modes that change values. They stay on only with the database's reading."""
_MYSQL_BAD_DATA = {1265, 1292, 1364, 1365, 1366, 1367, 1411, 1416, 1644, 1690, 3140, 3141, 3157, 3819, 4025}
"""Wrong or missing values, SIGNAL and CHECK constraints, some of which the drivers raise as OperationalError."""
_MYSQL_TARGET = re.compile(
    r"\b(?:UPDATE|INSERT|REPLACE|DELETE)(?:\s+(?:LOW_PRIORITY|IGNORE|INTO|FROM)\b)*\s+(?:`?(\w+)`?\.)?`?(\w+)",
    re.IGNORECASE,
)


class Driver(Protocol):
    """The methods take a connection of `source`."""

    dialect: str
    source: Source
    keeps_types: bool
    """Whether the types that a transaction has read cannot change until it ends."""

    def columns(self, db: Any, table: str) -> Columns:
        """Return the current columns of a table."""

    def parameter_types(self, db: Any, template: Template) -> tuple[ColumnType, ...]:
        """Return the current types of a statement's parameters, if the database infers them."""

    def begin_check(self, db: Any) -> None:
        """Limit how long a connection that only checks statements waits for a lock."""

    def check(self, db: Any, template: Template) -> None:
        """Compile a statement without running it."""

    def begin(self, db: Any, lock: int, *, is_exclusive: bool) -> None:
        """Prepare a batch's transaction. With `is_exclusive`, keep it from deadlocking with others of this lock."""

    def run(self, db: Any, template: Template, rows: Rows, *, counts: bool) -> list[int]:
        """Run a statement with each row of parameters, in order. With `counts`, return the row count of each."""


def without_driver(url: str) -> str:
    """Return a URL without the name of an SQLAlchemy driver: the sink chooses its own. Raises ConfigurationError."""
    parsed = urls.parse(url)
    return replace(parsed, driver="").text if parsed.driver else url


def driver_of(url: str, reading: str | None = None) -> Driver:
    """Return the driver for a plain URL. Raises ConfigurationError."""
    plain = urls.parse(url)
    if plain.family == "postgresql":
        return _PostgreSql(plain)
    return _Sqlite(plain) if plain.family == "sqlite" else _MySql(plain, reading)


def is_bad_data(error: Exception) -> bool:
    """Return whether a statement failed because of its values: by a type, a constraint or a trigger."""
    is_named = any(each.__name__ == "DataError" for each in type(error).__mro__)
    return is_named or errors.is_violation(error) or not errors.codes(error).isdisjoint({"P0001", *_MYSQL_BAD_DATA})


class _PostgreSql:
    dialect = "postgresql"
    keeps_types = True

    def __init__(self, url: urls.DatabaseUrl) -> None:
        load("psycopg", "RawCursor", purpose="A sink on PostgreSQL", install="psycopg[binary]")
        from psycopg import RawCursor

        self._cursor: Any = RawCursor
        self._catalog = catalogs.PostgreSqlCatalog()
        self.source = source_of(url.text)

    def columns(self, db: Any, table: str) -> Columns:
        return self._catalog.columns(db, table)

    def parameter_types(self, db: Any, template: Template) -> tuple[ColumnType, ...]:
        return self._catalog.parameters(db, template.sql)

    def begin_check(self, db: Any) -> None:
        db.execute(f"SET LOCAL lock_timeout = '{CHECK_S}s'")

    def check(self, db: Any, template: Template) -> None:
        from psycopg import DataError, IntegrityError

        # Unlike preparing, EXPLAIN checks the rights too. A domain or a function may refuse its NULLs.
        with contextlib.suppress(DataError, IntegrityError), db.transaction(force_rollback=True):
            self.parameter_types(db, template)
            if "CALL" not in template.words[:1]:
                self._cursor(db).execute(f"EXPLAIN {template.sql}", [None] * len(template.parameters))

    def begin(self, db: Any, lock: int, *, is_exclusive: bool) -> None:
        take = "pg_advisory_xact_lock" if is_exclusive else "pg_advisory_xact_lock_shared"
        db.execute(f"SELECT set_config('idle_in_transaction_session_timeout', '{IDLE_S}s', true), {take}({lock})")

    def run(self, db: Any, template: Template, rows: Rows, *, counts: bool) -> list[int]:
        with self._cursor(db) as cursor:
            cursor.executemany(template.versioned_sql, rows, returning=counts)
            return _row_counts(cursor) if counts else []


class _MySql:
    dialect = "mysql"
    keeps_types = False

    def __init__(self, url: urls.DatabaseUrl, reading: str | None) -> None:
        # Without strict mode, a value that does not fit is cut.
        modes = "CONCAT_WS(',', NULLIF(@@sql_mode, ''), 'STRICT_ALL_TABLES')"
        # In ORACLE mode, BEGIN does not start a transaction.
        for mode in ("ORACLE", *(() if reading == "database" else MYSQL_VALUE_MODES)):
            # An empty replacement could count as NULL.
            modes = f"REPLACE({modes}, '{mode}', 'STRICT_ALL_TABLES')"
        settings = f"SET sql_mode = {modes}"
        self.source = mysql_source(url, client_flag=_FOUND_ROWS | _MULTI_STATEMENTS, init_command=settings)

    def columns(self, db: Any, table: str) -> Columns:
        return catalogs.mysql_columns(db, table)

    def parameter_types(self, _db: Any, _template: Template) -> tuple[ColumnType, ...]:
        return ()

    def begin_check(self, db: Any) -> None:
        with db.cursor() as cursor:
            cursor.execute(f"SET SESSION lock_wait_timeout = {CHECK_S}")

    def check(self, db: Any, template: Template) -> None:
        with db.cursor() as cursor:
            cursor.execute("PREPARE tallymq_sink FROM %s", ["?".join(template.parts)])
            target = _MYSQL_TARGET.search(template.sql)
            sql = (
                "SELECT 1 FROM information_schema.tables JOIN information_schema.engines USING (engine) "
                "WHERE table_schema = COALESCE(%s, DATABASE()) AND table_name = %s AND transactions = 'NO'"
            )
            if target and cursor.execute(sql, target.groups()):
                message = f"Table {target[2]} cannot roll back, so a message could be applied twice."
                raise ConfigurationError(message, hint="Convert it to InnoDB.")

    def begin(self, db: Any, lock: int, *, is_exclusive: bool) -> None:
        """Do nothing: InnoDB finds a deadlock at once."""

    def run(self, db: Any, template: Template, rows: Rows, *, counts: bool) -> list[int]:
        with db.cursor() as cursor:
            if not template.words and not counts:
                # The driver joins the rows into one INSERT. It is not safe to let it rewrite a user's statement.
                cursor.executemany(template.sql, rows)
                return []
            found: list[int] = []
            # Outside a strict INSERT or UPDATE, 'abc' = 0 is true with a warning, so a DELETE could match every row.
            only_warns = not {"DELETE", "SELECT", "IGNORE"}.isdisjoint(template.words)
            ending = "\n; SHOW WARNINGS" if only_warns else ""
            for sql in _joined(_with_values(cursor, template, row) + ending for row in rows):
                cursor.execute(sql)
                found += _checked_row_counts(cursor) if only_warns else _row_counts(cursor)
        # MySQL counts an upsert's existing row twice.
        is_upsert = "REPLACE" in template.words[:1] or "ON DUPLICATE KEY" in " ".join(template.words)
        return [min(count, 1) if is_upsert else count for count in found] if counts else []


class _Sqlite:
    dialect = "sqlite"
    keeps_types = True

    def __init__(self, url: urls.DatabaseUrl) -> None:
        plain = source_of(url.text)

        def connect() -> Any:
            db = plain.open()
            db.execute("PRAGMA foreign_keys = ON")
            return db

        self.source = Source(connect)

    def columns(self, db: Any, table: str) -> Columns:
        return catalogs.sqlite_columns(db, table)

    def parameter_types(self, _db: Any, _template: Template) -> tuple[ColumnType, ...]:
        return ()

    def begin_check(self, db: Any) -> None:
        """Do nothing: the connection has a timeout."""

    def check(self, db: Any, template: Template) -> None:
        db.execute(f"EXPLAIN {template.sql}", [None] * len(template.parameters)).fetchall()

    def begin(self, db: Any, lock: int, *, is_exclusive: bool) -> None:
        """Do nothing: SQLite has one writer."""

    def run(self, db: Any, template: Template, rows: Rows, *, counts: bool) -> list[int]:
        cursor, found = db.cursor(), []
        for row in rows:
            cursor.execute(template.sql, row).fetchall()
            if counts:
                # sqlite3 has no count for a statement that begins with WITH.
                found.append(cursor.rowcount if cursor.rowcount >= 0 else db.execute("SELECT changes()").fetchone()[0])
        return found


def _with_values(cursor: Any, template: Template, row: Sequence[object]) -> str:
    """Return a MySQL statement with its values. mysqlclient cannot put arbitrary bytes into text."""
    if not any(isinstance(each, bytes) for each in row):
        return str(cursor.mogrify(template.sql, row))
    literals = [
        f" _binary X'{each.hex()}'" if isinstance(each, bytes) else cursor.mogrify("%s", [each]) for each in row
    ]
    return "".join(part + literal for part, literal in zip(template.parts, [*literals, ""], strict=True))


def _row_counts(cursor: Any) -> list[int]:
    """Read all results of a cursor. On MySQL, that raises the error of a later statement."""
    counts = [cursor.rowcount]
    while cursor.nextset():
        counts.append(cursor.rowcount)
    return counts


def _checked_row_counts(cursor: Any) -> Iterator[int]:
    """Read MySQL's results of statements that are each followed by SHOW WARNINGS. Raises the driver's DataError."""
    while True:
        yield cursor.rowcount
        cursor.nextset()
        for level, code, reason in cursor.fetchall():
            if text(level) == "Warning" and code in _MYSQL_CHANGED_VALUE:
                raise cursor.connection.DataError(code, reason)
        if not cursor.nextset():
            return


def _joined(statements: Iterable[str]) -> Iterator[str]:
    """Join statements, to save round trips. Each may end with a comment."""
    packet = ""
    for sql in statements:
        if packet and len(packet) + len(sql) > _PACKET_CHARACTERS_MAX:
            yield packet
            packet = ""
        packet += f"{sql}\n;"
    yield packet
