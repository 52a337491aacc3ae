"""Runs and checks a sink's statements on each database."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Protocol

from tallymq._db import errors, urls
from tallymq._db.sources import Source, source_of
from tallymq._db.sources.by_url import mysql_source
from tallymq._db.steps import text
from tallymq._optional import load
from tallymq.exceptions import ConfigurationError
from tallymq.sink.templates import Template

Rows = Sequence[Sequence[object]]

CHECK_S = 5
"""How long a check waits for a lock."""
IDLE_S = 30
"""PostgreSQL ends the transaction of a sink that is frozen for so long, which frees its rows for the others."""
_BASE_TYPE = "(SELECT typname FROM pg_type WHERE oid = COALESCE(NULLIF(t.typbasetype, 0), t.oid))"
"""The name of PostgreSQL's type `t`, or for a domain that of its base type."""
_FOUND_ROWS = 2
"""MySQL's client flag to count the rows that an UPDATE matched, and not only those that it changed."""
_MULTI_STATEMENTS = 1 << 16
_PACKET_CHARACTERS_MAX = 256 * 1024
_MYSQL_WRONG_VALUE = 1292
_MYSQL_BAD_DATA = {1265, 1292, 1364, 1365, 1366, 1411, 1644, 1690, 3140, 3141, 3819, 4025}
"""Wrong or missing values, SIGNAL and CHECK constraints, some of which the drivers raise as OperationalError."""
_MYSQL_TARGET = re.compile(
    r"\b(?:UPDATE|INSERT|REPLACE|DELETE)(?:\s+(?:LOW_PRIORITY|IGNORE|INTO|FROM)\b)*\s+(?:`?(\w+)`?\.)?`?(\w+)",
    re.IGNORECASE,
)


class Driver(Protocol):
    """The methods take a connection of `source`."""

    dialect: str
    source: Source

    def columns(self, db: Any, table: str) -> dict[str, str]:
        """Return the names and types of a table's columns, in order."""

    def check(self, db: Any, template: Template) -> list[str]:
        """Compile a statement without running it. Return the types of its parameters, if the database infers them."""

    def begin(self, db: Any, lock: int, *, is_exclusive: bool) -> None:
        """Prepare a batch's transaction. With `is_exclusive`, keep it from deadlocking with others of this lock."""

    def run(self, db: Any, template: Template, rows: Rows, *, counts: bool) -> list[int]:
        """Run a statement with each row of parameters, in order. With `counts`, return the row count of each."""


def without_driver(url: str) -> str:
    """Return a URL without the name of an SQLAlchemy driver: the sink chooses its own. Raises ConfigurationError."""
    parsed = urls.parse(url)
    return replace(parsed, driver="").text if parsed.driver else url


def driver_of(url: str) -> Driver:
    """Return the driver for a plain URL. Raises ConfigurationError."""
    plain = urls.parse(url)
    if plain.family == "postgresql":
        return _PostgreSql(plain)
    return _Sqlite(plain) if plain.family == "sqlite" else _MySql(plain)


def is_bad_data(error: Exception) -> bool:
    """Return whether a statement failed because of its values: by a type, a constraint or a trigger."""
    is_named = any(each.__name__ == "DataError" for each in type(error).__mro__)
    return is_named or errors.is_violation(error) or not errors.codes(error).isdisjoint({"P0001", *_MYSQL_BAD_DATA})


class _PostgreSql:
    dialect = "postgresql"

    def __init__(self, url: urls.DatabaseUrl) -> None:
        load("psycopg", "RawCursor", purpose="A sink on PostgreSQL", install="psycopg[binary]")
        from psycopg import RawCursor

        self._cursor: Any = RawCursor
        self.source = source_of(url.text)

    def columns(self, db: Any, table: str) -> dict[str, str]:
        sql = (
            f"SELECT attname, {_BASE_TYPE} FROM pg_attribute JOIN pg_type t ON t.oid = atttypid "  # noqa: S608 - a constant
            "WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum"
        )
        return dict(db.execute(sql, [table]).fetchall())

    def check(self, db: Any, template: Template) -> list[str]:
        from psycopg import DataError, IntegrityError
        from psycopg.errors import error_from_result

        types: list[str] = []
        # Unlike preparing, EXPLAIN checks the rights too. A domain or a function may refuse its NULLs.
        with contextlib.suppress(DataError, IntegrityError), db.transaction(force_rollback=True):
            db.execute(f"SET LOCAL lock_timeout = '{CHECK_S}s'")
            if (prepared := db.pgconn.prepare(b"", template.sql.encode())).error_message:
                raise error_from_result(prepared)
            described = db.pgconn.describe_prepared(b"")
            oids = [described.param_type(each) for each in range(described.nparams)]
            sql = f"SELECT t.oid, {_BASE_TYPE} FROM pg_type t WHERE t.oid = ANY(%s::oid[])"  # noqa: S608 - a constant
            names = dict(db.execute(sql, [oids]).fetchall())
            types = [names[each] for each in oids]
            if "CALL" not in template.words[:1]:
                self._cursor(db).execute(f"EXPLAIN {template.sql}", [None] * len(template.parameters))
        return types

    def begin(self, db: Any, lock: int, *, is_exclusive: bool) -> None:
        take = "pg_advisory_xact_lock" if is_exclusive else "pg_advisory_xact_lock_shared"
        db.execute(f"SELECT set_config('idle_in_transaction_session_timeout', '{IDLE_S}s', true), {take}({lock})")

    def run(self, db: Any, template: Template, rows: Rows, *, counts: bool) -> list[int]:
        with self._cursor(db) as cursor:
            cursor.executemany(template.sql, rows, returning=counts)
            return _row_counts(cursor) if counts else []


class _MySql:
    dialect = "mysql"

    def __init__(self, url: urls.DatabaseUrl) -> None:
        # Without strict mode, a value that does not fit is cut.
        settings = "SET sql_mode = CONCAT_WS(',', NULLIF(@@sql_mode, ''), 'STRICT_ALL_TABLES')"
        self.source = mysql_source(url, client_flag=_FOUND_ROWS | _MULTI_STATEMENTS, init_command=settings)

    def columns(self, db: Any, table: str) -> dict[str, str]:
        with db.cursor() as cursor:
            cursor.execute(f"SHOW COLUMNS FROM {table}")
            return {text(row[0]): text(row[1]) for row in cursor.fetchall()}

    def check(self, db: Any, template: Template) -> list[str]:
        with db.cursor() as cursor:
            cursor.execute(f"SET SESSION lock_wait_timeout = {CHECK_S}")
            cursor.execute("PREPARE tallymq_sink FROM %s", ["?".join(template.parts)])
            target = _MYSQL_TARGET.search(template.sql)
            sql = (
                "SELECT 1 FROM information_schema.tables JOIN information_schema.engines USING (engine) "
                "WHERE table_schema = COALESCE(%s, DATABASE()) AND table_name = %s AND transactions = 'NO'"
            )
            if target and cursor.execute(sql, target.groups()):
                message = f"Table {target[2]} cannot roll back, so a message could be applied twice."
                raise ConfigurationError(message, hint="Convert it to InnoDB.")
        return []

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
            for sql in _joined(cursor.mogrify(template.sql, row) + ending for row in rows):
                cursor.execute(sql)
                found += _checked_row_counts(cursor) if only_warns else _row_counts(cursor)
        # MySQL counts an upsert's existing row twice.
        is_upsert = "REPLACE" in template.words[:1] or "ON DUPLICATE KEY" in " ".join(template.words)
        return [min(count, 1) if is_upsert else count for count in found] if counts else []


class _Sqlite:
    dialect = "sqlite"

    def __init__(self, url: urls.DatabaseUrl) -> None:
        plain = source_of(url.text)

        def connect() -> Any:
            db = plain.open()
            db.execute("PRAGMA foreign_keys = ON")
            return db

        self.source = Source(connect)

    def columns(self, db: Any, table: str) -> dict[str, str]:
        db.execute(f"SELECT 1 FROM {table} LIMIT 0")  # noqa: S608 - a checked name; the pragma ignores a missing table
        name = re.sub(r"(?i)^\W?main\W?\.", "", table)
        return {row[1]: row[2] for row in db.execute(f"PRAGMA table_info({name})")}

    def check(self, db: Any, template: Template) -> list[str]:
        db.execute(f"EXPLAIN {template.sql}", [None] * len(template.parameters)).fetchall()
        return []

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
            if (text(level), code) == ("Warning", _MYSQL_WRONG_VALUE):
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
