"""Matches a table's description with its real columns, and gives the SQL expression for each part of a message."""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from dataclasses import dataclass

from tallymq._db.steps import Rows, Statement
from tallymq.exceptions import ConfigurationError
from tallymq.relay.catalog import Column, columns_of, quoted
from tallymq.relay.table import DEFAULT_COLUMNS, IDENTIFIER, MESSAGES, Table

MIGRATE_HINT = "Create it with the SQL that `tallymq migrate` prints."
CONTENT = ("source_id", "topic", "message_key", "key_bytes", "tag", "headers", "deliver_at", "body", "body_bytes")
"""The parts of a message, named like the columns of tallymq_rejected. All are text, except those named `_bytes`."""
_PARTS = {"key": "message_key"}
_BINARY_PARTS = {"key": "key_bytes", "body": "body_bytes", "body_bytes": "body_bytes"}
_AS_TEXT = {"sqlite": "{}", "postgresql": "CAST({} AS text)", "mysql": "CONVERT({} USING utf8mb4)"}
_AS_BYTES = {"sqlite": "CAST({} AS BLOB)", "postgresql": "convert_to({}, 'UTF8')", "mysql": "CAST({} AS BINARY)"}
_AS_HEX = {"sqlite": "LOWER(HEX({}))", "postgresql": "encode({}, 'hex')", "mysql": "LOWER(HEX({}))"}
_AS_UNIX_TIME = {
    "sqlite": "{}",
    "postgresql": "CAST(EXTRACT(EPOCH FROM CAST({} AS timestamptz)) AS text)",
    # Outside its range, UNIX_TIMESTAMP gives 0 or NULL, which would mean "now".
    "mysql": "COALESCE(CAST(NULLIF(UNIX_TIMESTAMP({0}), 0) AS CHAR), CAST({0} AS CHAR))",
}
_ADD_SERIAL = {
    "sqlite": "Copy the table to one that is not WITHOUT ROWID",
    "postgresql": "Run ALTER TABLE {} ADD COLUMN seq BIGSERIAL UNIQUE",
    "mysql": "Run ALTER TABLE {} ADD COLUMN seq BIGINT NOT NULL AUTO_INCREMENT UNIQUE",
}


@dataclass(frozen=True, slots=True)
class Layout:
    """SQL fragments for reading a table. They hold only validated and quoted names."""

    dialect: str
    name: str
    """The source table as the user named it."""
    table: str
    id: str
    order: str
    content: Mapping[str, str]
    """The expression for each part of CONTENT that the table has."""
    created_at: str = "NULL"
    condition: str = "1 = 1"
    id_index: str = ""
    id_parameter: str = "?"
    """On MySQL, the id's index, and a parameter of the id's type. A join can use the index only with such a value."""

    def as_bytes(self, part: str) -> str:
        """Return the expression that reads a part as bytes."""
        is_bytes = part.endswith("_bytes") and self.dialect != "sqlite"
        return self.content[part] if is_bytes else text_as_bytes(self.dialect, self.content[part])

    def retries(self) -> Layout:
        """Return the layout of this table's rejected rows that are to be tried again."""
        condition = f"source_table = '{self.name}' AND refusal IS NULL"
        content = {part: part for part in CONTENT}
        return Layout(self.dialect, self.name, "tallymq_rejected", "id", "id", content, "NULL", condition, "PRIMARY")


def text_as_bytes(dialect: str, expression: str) -> str:
    """Return the SQL that reads a text as bytes. A driver would fail the whole query for invalid text."""
    return _AS_BYTES[dialect].format(expression)


def layout_of(dialect: str, table: Table) -> Generator[Statement, Rows, Layout]:
    """Return a table's layout. Raises ConfigurationError if the table does not fit its description."""
    columns = yield from columns_of(dialect, table.name)
    if not columns:
        hint = MIGRATE_HINT if table.name == MESSAGES else "Names are case-sensitive. Write SCHEMA.TABLE if need be."
        raise ConfigurationError(f"There is no table {table.name} in the database.", hint=hint)
    columns = [each for each in columns if IDENTIFIER.fullmatch(each.name)]
    mapped = _mapped(table, columns)
    identity = mapped["id"]
    content = _content(dialect, table, mapped)
    created_at = _as_time(dialect, mapped["created_at"]) if "created_at" in mapped else "NULL"
    return Layout(
        dialect,
        table.name,
        quoted(dialect, table.name),
        quoted(dialect, identity.name),
        _order(dialect, table, mapped, columns),
        content,
        created_at,
        id_index=identity.index if IDENTIFIER.fullmatch(identity.index) else "",
        id_parameter=_parameter_like(identity),
    )


def _parameter_like(column: Column) -> str:
    if IDENTIFIER.fullmatch(column.collation):
        return f"CONVERT(? USING {column.collation.partition('_')[0]}) COLLATE {column.collation}"
    return "CAST(? AS BINARY)" if column.is_binary else "?"


def _mapped(table: Table, columns: Sequence[Column]) -> dict[str, Column]:
    """Return the column of each field that has one."""
    by_name = {each.name.lower(): each for each in columns} | {each.name: each for each in columns}
    hint = f"Its columns are {', '.join(each.name for each in columns if each.name != '_rowid_')}."
    mapped: dict[str, Column] = {}
    for field, name in {**DEFAULT_COLUMNS, **table.columns}.items():
        if column := by_name.get(name) or by_name.get(name.lower()):
            mapped[field] = column
        elif name and field in table.columns:
            raise ConfigurationError(f"{table.name} has no column {name}.", hint=hint)
    needed = ["id", *(["topic"] if "{}" in table.topic else []), *([] if "body_bytes" in mapped else ["body"])]
    if missing := [field for field in needed if field not in mapped]:
        pairs = ",".join(f"{field}=COLUMN" for field in missing)
        raise ConfigurationError(
            f"No column of {table.name} is known to hold the {' and '.join(missing)}.",
            hint=f"Pass --columns {pairs}, or --columns debezium. {hint}",
        )
    return mapped


def _content(dialect: str, table: Table, mapped: Mapping[str, Column]) -> dict[str, str]:
    identity = mapped["id"]
    as_text = _AS_HEX if identity.is_binary else _AS_TEXT
    content = {"source_id": as_text[dialect].format(quoted(dialect, identity.name))}
    for field, column in mapped.items():
        if field in {"id", "order", "created_at"}:
            continue
        is_binary = field in _BINARY_PARTS and column.is_binary
        is_text = field != "body_bytes" and not column.is_binary and column.type != "oid"
        part = _BINARY_PARTS[field] if is_binary else _PARTS.get(field, field)
        if part in content or not (is_binary or is_text or dialect == "sqlite"):
            raise ConfigurationError(f"{table.name}.{column.name}, of type {column.type}, cannot be the {field}.")
        name = quoted(dialect, column.name)
        content[part] = name if is_binary else _AS_TEXT[dialect].format(name)
    if "deliver_at" in mapped:
        content["deliver_at"] = _as_time(dialect, mapped["deliver_at"])
    prefix, has_column, suffix = table.topic.partition("{}")
    pieces = [f"'{prefix}'", *([content["topic"], f"'{suffix}'"] if has_column else [])]
    joined = f"CONCAT({', '.join(pieces)})" if dialect == "mysql" else " || ".join(pieces)
    return content | {"topic": f"COALESCE({joined}, '')"}


def _as_time(dialect: str, column: Column) -> str:
    return (_AS_UNIX_TIME if column.is_time else _AS_TEXT)[dialect].format(quoted(dialect, column.name))


def _order(dialect: str, table: Table, mapped: Mapping[str, Column], columns: Sequence[Column]) -> str:
    """Return the ORDER BY list that gives the rows in the order of their insertion."""
    identity = mapped["id"]
    if "order" in mapped:
        return ", ".join(dict.fromkeys(quoted(dialect, each.name) for each in (mapped["order"], identity)))
    serials = [each for each in (identity, *columns) if each.is_serial]
    if not serials and not identity.is_integer:
        remedy = _ADD_SERIAL[dialect].format(quoted(dialect, table.name))
        raise ConfigurationError(
            f"No column of {table.name} tells the order of its rows, so a key's messages would be sent in any order.",
            hint=f"{remedy}, or add order=COLUMN to --columns. order={identity.name} suits ids that grow with time, "
            "and messages whose order does not matter.",
        )
    return quoted(dialect, (serials[0] if serials else identity).name)
