"""The user's description of a source table: its name, and which column holds which part of a message."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import accumulate

from tallymq._base.records import check_name
from tallymq._db.lexer import COMMENT_OPENERS
from tallymq._db.source_tables import MESSAGES
from tallymq.databases.schema import table_names
from tallymq.exceptions import ConfigurationError, Refused

DEFAULT_COLUMNS = {
    "id": "id",
    "topic": "topic",
    "key": "message_key",
    "body": "body",
    "body_bytes": "body_bytes",
    "headers": "headers",
    "tag": "tag",
    "deliver_at": "deliver_at",
    "created_at": "created_at",
}
"""The columns of tallymq_messages. In another table, a column with one of these names is used unless the user maps its
field to another column.
"""
FIELDS = (*DEFAULT_COLUMNS, "order")
PRESETS = {"debezium": {"id": "id", "topic": "aggregatetype", "key": "aggregateid", "tag": "type", "body": "payload"}}
IDENTIFIER = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_$-]{0,63}")
"""The allowed names of tables and columns: without quotes, and without `?` or `%`, which mark parameters."""
WHERE_LENGTH_MAX = 1_000
_NOT_IN_CONDITION = (";", "?", "%", *COMMENT_OPENERS)
_OWN_TABLES = frozenset(table_names()) - {MESSAGES}


@dataclass(frozen=True, slots=True)
class Table:
    """A validated description of a source table.

    `columns` maps each field that the user named to its column. An empty column name means that the field is unused.
    """

    name: str
    columns: Mapping[str, str]
    topic: str
    """The topic's name, in which `{}` stands for the value of the topic column."""
    where: str = ""
    """An SQL condition that selects the rows to send."""
    allows_row_security: bool = False
    """Whether a policy is meant to show the relay only some rows."""


def table_of(
    name: str = MESSAGES, columns: str = "", topic: str = "{}", where: str = "", *, allows_row_security: bool = False
) -> Table:
    """Parse the values of --table, --columns, --topic and --where. Raises ConfigurationError."""
    depths = [0, *accumulate((each == "(") - (each == ")") for each in where)]
    has_forbidden = any(each in where for each in _NOT_IN_CONDITION)
    if len(where) > WHERE_LENGTH_MAX or has_forbidden or min(depths) < 0 or depths[-1]:
        raise ConfigurationError(
            f"--where is one SQL condition of at most {WHERE_LENGTH_MAX:,} characters, without ; ? % or comments.",
            hint="For example: --where 'processed_at IS NULL'",
        )
    parts = name.split(".")
    if len(parts) > 2 or not all(map(IDENTIFIER.fullmatch, parts)):
        raise ConfigurationError(
            f"{name!r} is not a table name.", hint="Write TABLE or SCHEMA.TABLE, with letters, digits, _, $ and -."
        )
    if parts[-1].lower() in _OWN_TABLES:
        raise ConfigurationError(f"{name} cannot be a source table.", hint="The relay ships tallymq_outbox anyway.")
    try:
        check_name(topic.replace("{}", "x", 1), "Topic")
    except Refused:
        raise ConfigurationError(
            f"{topic!r} is not a topic name.", hint="Write a name, with at most one {} for the topic column's value."
        ) from None
    mapped: dict[str, str] = {}
    for item in filter(None, map(str.strip, columns.split(","))):
        mapped |= PRESETS.get(item.lower()) or _pair(item)
    return Table(name, mapped, topic, where.strip(), allows_row_security)


def _pair(item: str) -> dict[str, str]:
    field, equals, column = map(str.strip, item.partition("="))
    if not equals or field not in FIELDS or (column and not IDENTIFIER.fullmatch(column)):
        raise ConfigurationError(
            f"{item!r} is neither FIELD=COLUMN nor a preset.",
            hint=f"The fields are {', '.join(FIELDS)}. The preset is {', '.join(PRESETS)}.",
        )
    return {field: column}
