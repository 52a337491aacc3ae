"""Asks the database about a source table's columns."""

import re
import sqlite3
from collections.abc import Generator
from dataclasses import dataclass, replace

from tallymq._db.errors import codes
from tallymq._db.source_tables import quoted
from tallymq._db.steps import Rows, Statement, number, text
from tallymq._db.tables import NO_SUCH_TABLE
from tallymq.exceptions import ConfigurationError

_POSTGRESQL_COLUMNS = (
    "SELECT attname, format_type(COALESCE(NULLIF(typbasetype, 0), atttypid), NULL), "
    "CAST(attidentity <> '' OR COALESCE(strpos(pg_get_expr(adbin, adrelid), 'nextval(') = 1, false) AS integer), "
    "CAST(attnotnull AS integer), "
    "CAST(atttypmod IN (-1, 6) AND COALESCE(pg_get_expr(adbin, adrelid), '') "
    "IN ('now()', 'clock_timestamp()', 'statement_timestamp()', 'CURRENT_TIMESTAMP') AS integer), "
    # The sequence of the column's default or identity, or else the one that JPA names after the table.
    "(SELECT COUNT(*) FROM pg_sequence WHERE (seqincrement > 1 OR seqcache > 1) AND seqrelid = COALESCE("
    "(SELECT MAX(refobjid) FROM pg_depend WHERE classid = to_regclass('pg_attrdef') AND objid = pg_attrdef.oid "
    "AND refobjid <> attrelid), "
    "(SELECT MAX(objid) FROM pg_depend JOIN pg_sequence AS owned ON owned.seqrelid = objid "
    "WHERE refclassid = to_regclass('pg_class') AND refobjid = attrelid AND refobjsubid = attnum), "
    "CAST(to_regclass(?) AS oid))) "
    "FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid "
    "LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum "
    "WHERE attrelid = to_regclass(?) AND attnum > 0 AND NOT attisdropped ORDER BY attnum"
)
_WITHOUT_TRANSACTIONS = re.compile(r"^\) ENGINE=(MyISAM|MRG_MyISAM|Aria|MEMORY|CSV)\b", re.MULTILINE | re.IGNORECASE)
_HOME_SCHEMA = {
    "sqlite": "SELECT 'main'",
    "postgresql": "SELECT CAST(nspname AS text) FROM pg_namespace "
    "WHERE oid = (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('tallymq_intake'))",
    "mysql": "SELECT DATABASE()",
}


@dataclass(frozen=True, slots=True)
class Column:
    """A column. `type` is in lower case; `is_serial` means that the database numbers the rows in it."""

    name: str
    type: str
    is_serial: bool = False
    index: str = ""
    """On MySQL, the name of an index that begins with this column."""
    collation: str = ""
    """On MySQL, the collation of a text column."""
    is_required: bool = False
    is_exact_clock: bool = False
    """Whether its default is the database's time in microseconds."""
    is_taken_in_blocks: bool = False
    """Whether its sequence gives each process or connection a range of numbers."""
    is_reused: bool = False
    """Whether a new row may get the number of a deleted one, as in SQLite without AUTOINCREMENT."""

    @property
    def is_binary(self) -> bool:
        """Whether it holds bytes."""
        return re.match(r"bytea|(var)?binary|[a-z]*blob", self.type) is not None

    @property
    def is_integer(self) -> bool:
        """Whether it holds integers."""
        return re.match(r"(tiny|small|medium|big)?int(eger)?\b", self.type) is not None

    @property
    def is_time(self) -> bool:
        """Whether it holds dates or timestamps."""
        return self.type.startswith(("date", "timestamp"))


def columns_of(dialect: str, table: str) -> Generator[Statement, Rows, list[Column]]:
    """Return a table's columns, or none if it does not exist. Raises ConfigurationError if it cannot be relayed."""
    if dialect == "postgresql":
        found = yield Statement(_POSTGRESQL_COLUMNS, [quoted(dialect, f"{table}_seq"), quoted(dialect, table)])
        return [
            Column(text(name), text(kind), bool(number(serial)), "", "", *(bool(number(each)) for each in flags))
            for name, kind, serial, *flags in found.rows
        ]
    return (yield from (_of_mysql if dialect == "mysql" else _of_sqlite)(table))


def _of_mysql(table: str) -> Generator[Statement, Rows, list[Column]]:
    name = quoted("mysql", table)
    try:
        found = yield Statement(f"SHOW FULL COLUMNS FROM {name}")
    except Exception as error:
        if NO_SUCH_TABLE in codes(error):
            return []
        raise
    definition = yield Statement(f"SHOW CREATE TABLE {name}")
    if engine := _WITHOUT_TRANSACTIONS.search(text(definition.rows[0][1])):
        raise ConfigurationError(
            f"{table} uses {engine[1]}, which has no transactions, so a crash could lose its rows.",
            hint=f"Run: ALTER TABLE {name} ENGINE=InnoDB",
        )
    keys = yield Statement(f"SHOW INDEX FROM {name} WHERE Seq_in_index = 1")
    indexes = {text(row[4]): text(row[2]) for row in reversed(keys.rows)}
    return [
        Column(
            text(field),
            text(kind).lower(),
            "auto_increment" in text(extra),
            indexes.get(text(field), ""),
            text(collation or ""),
            is_required=text(null) == "NO",
        )
        for field, kind, collation, null, _key, _default, extra, *_rest in found.rows
    ]


def _of_sqlite(table: str) -> Generator[Statement, Rows, list[Column]]:
    encoding = yield Statement("PRAGMA encoding")
    if text(encoding.rows[0][0]) != "UTF-8":
        raise ConfigurationError("The relay reads only SQLite databases whose encoding is UTF-8.")
    bare = table.removeprefix("main.")
    found = yield Statement('SELECT name, type, "notnull", pk FROM pragma_table_xinfo(?)', [bare])
    columns = [Column(text(row[0]), text(row[1]).lower(), is_required=bool(number(row[2]))) for row in found.rows]
    try:
        yield Statement(f"SELECT _rowid_ FROM {quoted('sqlite', table)} LIMIT 0")  # noqa: S608 - a validated name
    except sqlite3.OperationalError as error:
        if "no such" not in str(error):
            raise
        return columns
    sql = "SELECT 1 FROM sqlite_master WHERE name = ? COLLATE NOCASE AND INSTR(UPPER(sql), 'AUTOINCREMENT')"
    is_reused = not (yield Statement(sql, [bare])).rows
    keys = [at for at, row in enumerate(found.rows) if number(row[3])]
    if len(keys) == 1 and columns[keys[0]].type == "integer":
        # Such a key is the rowid.
        columns[keys[0]] = replace(columns[keys[0]], is_reused=is_reused)
    # A new row's rowid is above those of all rows that exist.
    return [*columns, Column("_rowid_", "integer", is_serial=True, is_reused=is_reused)]


def home_schema(dialect: str) -> Generator[Statement, Rows, str]:
    """Return the schema of the client's own tables."""
    return text((yield Statement(_HOME_SCHEMA[dialect])).rows[0][0])
