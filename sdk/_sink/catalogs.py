"""Reads the current types of columns and parameters from each database."""

import re
from dataclasses import replace
from typing import Any

from tallymq._consume.inbox_outage import NotReady
from tallymq._db import errors
from tallymq._db.steps import text
from tallymq._sink.column_types import Columns, ColumnType, type_named

ALTERED = "A table is being altered, and the batch runs again"
TYPES_MAX = 4_096
"""How many of PostgreSQL's types are cached."""
_MYSQL_DENIED = 1142
_MYSQL_GENERATED = re.compile(r"(?:VIRTUAL|STORED) GENERATED|ROW (?:START|END)")
_SQLITE_HIDDEN = 1
"""Marks a virtual table's hidden column in `table_xinfo`. Higher numbers mark generated columns."""
_POSTGRESQL_TYPE = """
    SELECT typname, format_type(t.oid, NULLIF(%s, -1)), typtype, typbasetype, typtypmod,
        CASE WHEN typinput = 'array_in'::regproc THEN typelem END,
        (SELECT rngsubtype FROM pg_range r WHERE t.oid::text IN (rngtypid::text, to_jsonb(r) ->> 'rngmultitypid'))
    FROM pg_type t WHERE t.oid = %s::oid
"""
"""`to_jsonb` reads a column that servers before version 14 lack."""


class PostgreSqlCatalog:
    """Asks the parser, which sees the latest definitions under any isolation level and needs no right on a table.

    Parsing locks the tables that a statement names, so their types cannot change until the transaction ends.
    """

    def __init__(self) -> None:
        self._types: dict[tuple[int, int], ColumnType] = {}

    def columns(self, db: Any, table: str) -> Columns:
        """Return the columns of a table."""
        found = _described(db, f"SELECT * FROM {table}")  # noqa: S608 - a checked name
        # The description has the base type of a domain.
        sql = "SELECT attnum, atttypid, attgenerated <> '' FROM pg_attribute WHERE attrelid = %s::oid"
        attributes = {row[0]: row[1:] for row in db.execute(sql, [found.ftable(0) if found.nfields else 0]).fetchall()}
        columns = []
        for each in range(found.nfields):
            oid, is_generated = attributes.get(found.ftablecol(each), (0, False))
            base = self._type(db, found.ftype(each), found.fmod(each))
            name = found.fname(each).decode(db.info.encoding)
            columns.append((name, replace(base, oid=oid, is_generated=is_generated)))
        return tuple(columns)

    def parameters(self, db: Any, sql: str) -> tuple[ColumnType, ...]:
        """Return the types that the server infers for the parameters of a statement."""
        found = _described(db, sql)
        return tuple(self._type(db, found.param_type(each)) for each in range(found.nparams))

    def _type(self, db: Any, oid: int, modifier: int = -1) -> ColumnType:
        if known := self._types.get((oid, modifier)):
            return known
        row = db.execute(_POSTGRESQL_TYPE, [modifier, oid]).fetchone()
        if row is None:
            # The type is newer than the transaction's snapshot.
            raise NotReady(ALTERED)
        short_name, name, category, base, base_modifier, element, bound = row
        if base:
            found = self._type(db, base, base_modifier)
        elif element or bound:
            found = ColumnType(name, "array" if element else "range", self._type(db, element or bound, modifier))
        else:
            found = ColumnType(name, type_named("postgresql", short_name).kind if category == "b" else "other")
        if found.kind == "money":
            point = re.search(r"0(\D)5", db.execute("SELECT 0.5::money::text").fetchone()[0])
            found = replace(found, point=point[1] if point else "")
        if len(self._types) >= TYPES_MAX:
            self._types.clear()
        found = self._types[oid, modifier] = replace(found, oid=oid)
        return found


def _described(db: Any, sql: str) -> Any:
    from psycopg.errors import error_from_result

    if (result := db.pgconn.prepare(b"", sql.encode(db.info.encoding))).error_message:
        raise error_from_result(result)
    if (result := db.pgconn.describe_prepared(b"")).error_message:
        raise error_from_result(result)
    return result


def mysql_columns(db: Any, table: str) -> Columns:
    """Return the columns of a table. It takes no lock."""
    with db.cursor() as cursor:
        cursor.execute(f"SHOW FULL COLUMNS FROM {table}")
        rows = [[text(each) for each in row] for row in cursor.fetchall()]
        if not rows:
            # Concurrent DDL may make the server skip a table with only a warning.
            raise NotReady(ALTERED)
        columns = {
            name: replace(
                type_named("mysql", declared),
                is_auto_increment="auto_increment" in extra,
                is_generated=bool(_MYSQL_GENERATED.search(extra)),
            )
            for name, declared, _collation, _null, _key, _default, extra, *_ in rows
        }
        # MariaDB's JSON is a LONGTEXT with this collation and a CHECK constraint.
        candidates = [row[0] for row in rows if row[1].startswith("longtext") and row[2] == "utf8mb4_bin"]
        if candidates and "MariaDB" in db.get_server_info():
            definition = _mariadb_definition(cursor, table)
            for name in candidates:
                if definition is None:
                    columns[name] = replace(columns[name], name="longtext or json", kind="text or json")
                elif re.search(rf"CHECK \(json_valid\([`\"]?{re.escape(name)}[`\"]?\)\)", definition):
                    columns[name] = replace(columns[name], name="json, as longtext", kind="json")
    return tuple(columns.items())


def _mariadb_definition(cursor: Any, table: str) -> str | None:
    """Return None if the constraints are hidden: by a view, or because the user has rights only on columns."""
    try:
        cursor.execute(f"SHOW CREATE TABLE {table}")
    except Exception as error:
        if _MYSQL_DENIED in errors.codes(error):
            return None
        raise
    definition = text(cursor.fetchall()[0][1])
    return definition if definition.startswith("CREATE TABLE") else None


def sqlite_columns(db: Any, table: str) -> Columns:
    """Return the columns of a table."""
    # The pragma ignores a missing table, and does not notice that another connection has changed the schema.
    db.execute(f"SELECT 1 FROM {table} LIMIT 0")  # noqa: S608 - a checked name
    name = re.sub(r"(?i)^\W?main\W?\.", "", table)
    return tuple(
        (column, replace(type_named("sqlite", declared), is_generated=hidden > _SQLITE_HIDDEN))
        for _number, column, declared, *_, hidden in db.execute(f"PRAGMA table_xinfo({name})")
        if hidden != _SQLITE_HIDDEN
    )
