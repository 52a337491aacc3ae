"""Matches a table's description with its real columns, and gives the SQL expression for each part of a message."""

import re
from collections.abc import Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from tallymq._db.source_tables import MESSAGES, quoted
from tallymq._db.steps import Rows, Statement, text
from tallymq._relay.catalog import Column, columns_of
from tallymq._relay.identity import Epoch, Numbering
from tallymq._relay.table import DEFAULT_COLUMNS, IDENTIFIER, Table
from tallymq.exceptions import ConfigurationError

MIGRATE_HINT = "Create it with the SQL that `tallymq migrate` prints."
REJECTED = "tallymq_rejected"
UNIX_S_MIN = 1_000_000_000
"""The smallest number that counts as a Unix time, in September 2001. Earlier timestamps are read as this time."""
CONTENT = ("source_id", "topic", "message_key", "key_bytes", "tag", "headers", "deliver_at", "body", "body_bytes")
"""The parts of a message, named like the columns of tallymq_rejected. All are text, except those named `_bytes`."""
_PARTS = {"key": "message_key"}
_BINARY_PARTS = {"key": "key_bytes", "body": "body_bytes", "body_bytes": "body_bytes"}
_AS_TEXT = {"sqlite": "{}", "postgresql": "CAST({} AS text)", "mysql": "CONVERT({} USING utf8mb4)"}
_AS_BYTES = {"sqlite": "CAST({} AS BLOB)", "postgresql": "convert_to({}, 'UTF8')", "mysql": "CAST({} AS BINARY)"}
AS_HEX = {"sqlite": "LOWER(HEX({}))", "postgresql": "encode({}, 'hex')", "mysql": "LOWER(HEX({}))"}
_AS_UNIX_TIME = {
    "sqlite": "{}",
    "postgresql": "CAST(CASE WHEN {0} IS NOT NULL "
    f"THEN GREATEST(EXTRACT(EPOCH FROM CAST({{0}} AS timestamptz)), {UNIX_S_MIN}) END AS text)",
    # Outside its range, UNIX_TIMESTAMP gives 0 or NULL, which would mean "now".
    "mysql": f"COALESCE(CAST(GREATEST(NULLIF(UNIX_TIMESTAMP({{0}}), 0), {UNIX_S_MIN}) AS CHAR), CAST({{0}} AS CHAR))",
}
_ADD_SERIAL = {
    "sqlite": "Copy the table to one that is not WITHOUT ROWID",
    # Unlike BIGSERIAL, an identity needs no grant on its sequence.
    "postgresql": "Run ALTER TABLE {} ADD COLUMN seq BIGINT GENERATED ALWAYS AS IDENTITY UNIQUE",
    "mysql": "Run ALTER TABLE {} ADD COLUMN seq BIGINT NOT NULL AUTO_INCREMENT UNIQUE",
}
_DATABASE_NAME = {
    "sqlite": "SELECT ''",
    "postgresql": "SELECT CAST(current_database() AS text)",
    "mysql": "SELECT DATABASE()",
}
_SENT_FLAG = re.compile(
    r"(is|was|date|time)?(processed|sent|published|dispatched|delivered|relayed|handled|completed|completion|done)"
    r"(at|on|date|time|timestamp|flag)?(utc)?|(outbox|delivery|publish|processing|send)?(status|state)"
)
"""Matches the names, without underscores, of columns in which other outbox tools mark a row as sent."""


@dataclass(frozen=True, slots=True)
class TableLayout:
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
    """On MySQL, the name of the id's index (`id_index`), and a placeholder that is cast to the id's type. A join can
    use the index only with a value of that type.
    """
    serial: str = "NULL"
    """The expression for a number that the database gives each row, and uses again only after a failover."""
    database: str = ""
    """The name of the database. Empty on SQLite."""
    copied_rows: str = "1 = 1"
    """In a copy of the database, the condition that a row may have come from the original."""
    created_at_column: str = ""
    is_dated: bool = True
    """Whether `created_at` can hold a time of day."""
    has_exact_clock: bool = False
    where: str = ""
    """The user's condition, which may leave rows in the source table."""
    allows_row_security: bool = False
    reuses_ids: bool = False
    warnings: Sequence[str] = ()

    @property
    def scope(self) -> str:
        """Names the database and the table."""
        return f"{self.database} {self.name}"

    def values(self) -> dict[str, str]:
        """Return the expressions that read each part of the message as bytes, and the values that identify the row."""
        inserted_at = self.created_at if self.is_dated else "NULL"
        marks = {"serial": _AS_TEXT[self.dialect].format(self.serial), "inserted_at": inserted_at}
        parts = {part: self.as_bytes(part) for part in self.content}
        return parts | {part: text_as_bytes(self.dialect, each) for part, each in marks.items()}

    def as_bytes(self, part: str) -> str:
        """Return the expression that reads a part as bytes."""
        is_bytes = part.endswith("_bytes") and self.dialect != "sqlite"
        return self.content[part] if is_bytes else text_as_bytes(self.dialect, self.content[part])

    def numbering(self, epochs: Sequence[Epoch]) -> Numbering:
        """Return the `Numbering` that derives the outbox ids of this table's rows."""
        is_retry = self.table == REJECTED
        has_microseconds = self.has_exact_clock or (self.name == MESSAGES and not is_retry)
        return Numbering(epochs, is_retry, self.has_exact_clock, has_microseconds)

    def retries(self) -> TableLayout:
        """Return the layout of this table's rejected rows that are to be tried again."""
        condition = f"source_table = '{self.name}' AND refusal IS NULL"
        content = {part: part for part in CONTENT}
        rejected_ms = _AS_TEXT[self.dialect].format("rejected_ms")
        plain = TableLayout(self.dialect, self.name, REJECTED, "id", "id", content, rejected_ms, condition, "PRIMARY")
        return replace(plain, serial="id", reuses_ids=self.reuses_ids, where=self.where)


def text_as_bytes(dialect: str, expression: str) -> str:
    """Return the SQL that reads a text as bytes. A driver would fail the whole query for invalid text."""
    return _AS_BYTES[dialect].format(expression)


def layout_of(dialect: str, table: Table) -> Generator[Statement, Rows, TableLayout]:
    """Return a table's layout. Raises ConfigurationError if the table does not fit its description."""
    columns = yield from columns_of(dialect, table.name)
    if not columns:
        hint = MIGRATE_HINT if table.name == MESSAGES else "Names are case-sensitive. Write SCHEMA.TABLE if need be."
        raise ConfigurationError(f"There is no table {table.name} in the database.", hint=hint)
    columns = [each for each in columns if IDENTIFIER.fullmatch(each.name)]
    mapped = _mapped(table, columns)
    identity = mapped["id"]
    content = _content(dialect, table, mapped)
    created_at = as_time(dialect, mapped["created_at"]) if "created_at" in mapped else "NULL"
    serial = next((each for each in (identity, *columns) if each.is_serial and not each.is_reused), None)
    is_dated = "created_at" in mapped and mapped["created_at"].type != "date"
    condition = yield from _condition(dialect, table)
    if not table.where:
        _refuse_sent_flags(table, mapped, columns)
    database = text((yield Statement(_DATABASE_NAME[dialect])).rows[0][0])
    return TableLayout(
        dialect,
        table.name,
        quoted(dialect, table.name),
        quoted(dialect, identity.name),
        _order(dialect, table, mapped, columns),
        content,
        created_at,
        condition,
        id_index=identity.index if IDENTIFIER.fullmatch(identity.index) else "",
        id_parameter=_parameter_like(identity),
        serial=quoted(dialect, serial.name) if serial else "NULL",
        database=database,
        copied_rows=_copied_rows(dialect, table, mapped),
        created_at_column=mapped["created_at"].name if is_dated else "",
        is_dated=is_dated,
        where=table.where,
        allows_row_security=table.allows_row_security,
        has_exact_clock=is_dated and mapped["created_at"].is_exact_clock,
        reuses_ids=identity.is_reused and "order" not in mapped,
        warnings=list(_warnings(dialect, table, mapped, has_serial=serial is not None, is_dated=is_dated)),
    )


def _copied_rows(dialect: str, table: Table, mapped: Mapping[str, Column]) -> str:
    """Return the SQL condition that a row came with a restore, and was not written since.

    The distinction is needed only if the table's time is so coarse that two copies of the database may write equal
    rows. Otherwise, and if the database cannot tell, the condition holds for every row.
    """
    time = mapped.get("created_at")
    if not (time and time.is_time and mapped["id"].is_integer) or time.is_exact_clock or time.type.endswith("(6)"):
        return "1 = 1"
    if dialect == "postgresql":
        return loaded_rows(quoted(dialect, table.name))
    # A DATETIME may be in another zone than the server's clock, and so seem hours younger than it is.
    if dialect == "mysql" and time.type.startswith("timestamp"):
        schema, _, name = table.name.rpartition(".")
        where = f"table_schema = {repr(schema) if schema else 'DATABASE()'} AND table_name = '{name}'"
        return f"{quoted(dialect, time.name)} < (SELECT MAX(create_time) FROM information_schema.tables WHERE {where})"  # noqa: S608 - validated names
    return "1 = 1"


def loaded_rows(table: str) -> str:
    """Return the condition that a row was already there when this copy of a PostgreSQL database was made."""
    # A restore builds a table's indexes after loading its rows, and a database that is created from a template is newer
    # than the template's rows. So the copied rows are older than the indexes or the database.
    indexes = f"SELECT indexrelid FROM pg_index WHERE indrelid = to_regclass('{table}')"  # noqa: S608 - a validated name
    return (
        f"age(xmin) >= LEAST((SELECT MIN(age(xmin)) FROM pg_class WHERE oid IN ({indexes})), "  # noqa: S608 - the same
        "(SELECT age(xmin) FROM pg_database WHERE datname = current_database()))"
    )


def _condition(dialect: str, table: Table) -> Generator[Statement, Rows, str]:
    if table.where:
        try:
            yield Statement(f"SELECT 1 FROM {quoted(dialect, table.name)} WHERE ({table.where}) LIMIT 0")  # noqa: S608 - the operator's own SQL
        except Exception as error:
            problem = str(error).partition("\n")[0]
            raise ConfigurationError(f"--where does not fit {table.name}: {problem}") from error
        return f"({table.where})"
    return "1 = 1"


def _refuse_sent_flags(table: Table, mapped: Mapping[str, Column], columns: Sequence[Column]) -> None:
    """Raise ConfigurationError if a column seems to mark rows as sent."""
    for each in columns:
        is_flag = _SENT_FLAG.fullmatch(each.name.lower().replace("_", "")) and not (each.is_time and each.is_required)
        if is_flag and each not in mapped.values():
            raise ConfigurationError(
                f"{table.name}.{each.name} seems to mark rows as sent. They would be sent again and deleted.",
                hint=f"Select the unsent rows, as with --where '{each.name} IS NULL', or all rows with --where true.",
            )


def _warnings(
    dialect: str, table: Table, mapped: Mapping[str, Column], *, has_serial: bool, is_dated: bool
) -> Iterator[str]:
    identity = mapped["id"]
    name = f"{table.name}.{identity.name}"
    if identity.is_reused and "order" not in mapped:
        yield (
            f"{name} lacks AUTOINCREMENT, so SQLite uses ids again. The header id gets a random suffix unless it "
            f"exceeds all earlier ones. If the application sets the ids, add order={identity.name} to --columns"
        )
    if dialect == "sqlite":
        return
    if not ((has_serial and is_dated) if identity.is_integer else (has_serial or is_dated)):
        yield (
            f"If a failover of the database brings rows of {table.name} back, inboxes will take them for new ones. "
            "To prevent that, the table needs two of these: a serial column, a timestamp created_at, UUIDs as ids"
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
    as_text = AS_HEX if identity.is_binary else _AS_TEXT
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
        content["deliver_at"] = as_time(dialect, mapped["deliver_at"])
    prefix, has_column, suffix = table.topic.partition("{}")
    pieces = [f"'{prefix}'", *([content["topic"], f"'{suffix}'"] if has_column else [])]
    joined = f"CONCAT({', '.join(pieces)})" if dialect == "mysql" else " || ".join(pieces)
    return content | {"topic": f"COALESCE({joined}, '')"}


def as_time(dialect: str, column: Column) -> str:
    """Return the expression that reads a time as a text that `time_of` parses."""
    return (_AS_UNIX_TIME if column.is_time else _AS_TEXT)[dialect].format(quoted(dialect, column.name))


def _order(dialect: str, table: Table, mapped: Mapping[str, Column], columns: Sequence[Column]) -> str:
    """Return the ORDER BY list that gives the rows in the order of their insertion."""
    identity = mapped["id"]
    if (dialect, table.name) == ("sqlite", MESSAGES) and "order" in mapped and mapped["order"].name == "created_at":
        # The digits after the milliseconds are random.
        return f"SUBSTR(created_at, 1, 23), {quoted(dialect, identity.name)}"
    if "order" in mapped:
        return ", ".join(dict.fromkeys(quoted(dialect, each.name) for each in (mapped["order"], identity)))
    serials = [each for each in (identity, *columns) if each.is_serial]
    chosen = min(serials, key=lambda each: each.is_taken_in_blocks, default=identity)
    remedy = _ADD_SERIAL[dialect].format(quoted(dialect, table.name))
    if chosen.is_integer and chosen.is_taken_in_blocks and "key" in mapped:
        raise ConfigurationError(
            f"The sequence of {table.name}.{chosen.name} hands out blocks, so a key's messages may lose their order.",
            hint=f"{remedy}, or add order={chosen.name} to --columns if it does grow with time.",
        )
    # An application that sets integer ids may take them in blocks, as JPA does, and the catalog does not show that.
    if not serials and ("key" in mapped or not identity.is_integer):
        raise ConfigurationError(
            f"No column of {table.name} tells the order of its rows, so a key's messages would be sent in any order.",
            hint=f"{remedy}, or add order=COLUMN to --columns. order={identity.name} suits ids that grow with time, "
            "and messages whose order does not matter.",
        )
    return quoted(dialect, chosen.name)
