"""Describes the type of a column or a parameter, and tells from a type's name which conversion its values need."""

import re
from dataclasses import dataclass
from enum import Enum, auto

NUMBERS = frozenset({"integer", "decimal", "float"})
MOMENTS = frozenset({"date", "timestamp", "instant"})
"""A `timestamp` is a date and a time without a zone. An `instant` is PostgreSQL's timestamptz or MySQL's TIMESTAMP."""
TIMES = MOMENTS | {"time", "timetz", "interval"}

_COMMON = {
    # TINYINT(1) is MySQL's BOOLEAN.
    "boolean": r"bool|boolean|tinyint\(1\)",
    "integer": r"(?:unsigned )?(?:tiny|small|medium|big ?)?int(?:eger|\d+)?",
    "decimal": r"numeric|number|decimal",
    "float": r"real|double|float\d?",
    "text": r"\w*(?:char|character|text|clob)",
    "json": r"jsonb?",
    "binary": r"bytea|\w*blob|(?:var)?binary",
    "date": r"date",
    "time": r"time",
}
_KINDS = {
    "postgresql": _COMMON
    | {"instant": "timestamptz", "bit": "bit|varbit"}
    | {name: name for name in ("timestamp", "timetz", "interval", "hstore", "money")},
    "mysql": _COMMON
    | {"instant": "timestamp", "timestamp": "datetime"}
    | {name: name for name in ("bit", "enum", "set", "year")},
    # SQLite stores text unchanged in a column whose type has one of these words anywhere.
    "sqlite": _COMMON
    | {"text": "(?!.*int).*(?:char|clob|text).*", "timestamp": "datetime|timestamp(?:tz)?", "": "any"},
}


class Unfit(Exception):
    """A value cannot be stored with its meaning. The text follows "field NAME", and never quotes the value."""


class ZoneUse(Enum):
    """How a PostgreSQL statement applies the session's zone to a parameter."""

    DROPPED = auto()
    """An instant reaches a column without a zone, as in `COALESCE(:at?, now())`."""
    CAST_AWAY = auto()
    """The same by an explicit cast, as in `:at::timestamptz::date`."""
    COMPUTED = auto()
    """A value without a zone is computed from an instant, as in `to_char(:at::timestamptz, 'HH24')`."""
    ADDED = auto()
    """A timestamp reaches a column of instants."""
    HIDDEN = auto()
    """An instant goes where it may become a local time, such as a function or the source of a MERGE."""
    POSSIBLE = auto()
    """Any other time that is not directly stored or compared."""


@dataclass(frozen=True, slots=True)
class ColumnType:
    """The type of a column or a parameter."""

    name: str = ""
    """As the database writes it."""
    kind: str = ""
    """Selects the conversion. The database parses the text of an `other` type itself."""
    element: ColumnType | None = None
    """The type of an array's elements, or of a range's bounds."""
    is_auto_increment: bool = False
    is_generated: bool = False
    """Whether the database computes the column from other columns, and takes no value for it."""
    oid: int = 0
    """Tells apart PostgreSQL's types of one name, and a domain from its base type."""
    point: str = ""
    """The decimal point of `money` in the database's locale. It is empty if the currency has no fractions."""

    @property
    def sizes(self) -> tuple[int, ...]:
        """The numbers in the name's parentheses: a length, or a precision and a scale."""
        found = re.search(r"\((\d+)(?:, ?(-?\d+))?\)", self.name)
        return tuple(int(each) for each in found.groups() if each) if found else ()


UNKNOWN = ColumnType()
"""Its values are bound as they are."""
Columns = tuple[tuple[str, ColumnType], ...]
"""The names and types of a table's columns, in order."""


def type_named(dialect: str, name: str) -> ColumnType:
    """Return the type of this name. For PostgreSQL, the name is that of `pg_type`."""
    # In a mode that imitates another database, MariaDB qualifies its own types.
    plain = name.lower().removeprefix("mariadb_schema.")
    kinds = (kind for kind, names in _KINDS[dialect].items() if re.match(rf"(?:{names})(?:$|[ (])", plain))
    return ColumnType(name, next(kinds, "other" if name else ""))
