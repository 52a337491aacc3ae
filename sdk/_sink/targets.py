"""Chooses the statements for a message: those of --sql, or an INSERT for --into."""

import dataclasses
import functools
import logging
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from tallymq._consume.handler_names import digest_of
from tallymq._sink.column_types import Columns, ColumnType
from tallymq._sink.drivers import Driver
from tallymq._sink.fields import Field, document_of, key_of
from tallymq._sink.places import may_match_nothing
from tallymq._sink.readings import Reader
from tallymq._sink.templates import Template, parse
from tallymq._sink.values import Parameter
from tallymq.exceptions import ConfigurationError
from tallymq.proto.utf8 import utf8_text
from tallymq.types import Message, Reject

log = logging.getLogger("tallymq.sink")

SHAPES_MAX = 256
"""How many INSERTs are cached, one for each list of fields that bodies have."""
_NAME = r'(?:\w+|"[^"%?]+"|`[^`%?]+`)'
Bound = tuple[Template, list[object]]


class Plan(Protocol):
    """The statements for one state of the tables' types. It never changes, so the workers share it."""

    @property
    def parameters(self) -> Sequence[Parameter]:
        """All parameters that a message may fill."""

    def reads(self, key: str, /) -> bool:
        """Return whether a statement may take the field with this key."""

    def bind(self, message: Message, reader: Reader, /) -> list[Bound]:
        """Return the statements of a message with their parameters. Raises Reject."""


class Target(Protocol):
    """Shared by the workers."""

    work: str
    """A short description that differs between targets, whatever their spacing, case and comments. It has no values."""

    def check(self, db: Any, /) -> None:
        """Raise ConfigurationError or the driver's error if no message could be applied. It changes no row."""

    def plan(self, db: Any, /) -> Plan:
        """Read the types, and return the plan for them. Plans are equal if their types are."""


@dataclass(frozen=True)
class _StatementsPlan:
    types: tuple[tuple[Columns, tuple[ColumnType, ...]], ...]
    """For each statement, its table's columns and its parameters' inferred types."""
    templates: Sequence[Template] = dataclasses.field(compare=False)

    @property
    def parameters(self) -> Sequence[Parameter]:
        return [parameter for each in self.templates for parameter in each.parameters]

    def reads(self, key: str) -> bool:
        return any(each.field.key == key for each in self.parameters)

    def bind(self, message: Message, reader: Reader) -> list[Bound]:
        document = document_of(message) if any(each.reads_body for each in self.templates) else None
        return [each.without_unusable(each.values(message, document, reader)) for each in self.templates]


class Statements:
    """The target of --sql. Raises ConfigurationError."""

    def __init__(self, driver: Driver, statements: Sequence[str]) -> None:
        self._driver = driver
        # `--sql "$(cat FILE)"` passes on the file's byte order mark.
        self._statements = [utf8_text(sql.encode(), "--sql") for sql in statements]
        self._templates = [parse(driver.dialect, sql) for sql in self._statements]
        self._plan_for = functools.lru_cache(1)(self._new_plan)
        changes = ", ".join(f"{each.words[0]} {each.table.lower()}".strip() for each in self._templates)
        self.work = f"{changes}, statements {digest_of(repr([each.normal_form for each in self._templates]))}"

    def require_no_search(self) -> None:
        """For a sink that expects no row count, raise ConfigurationError if a statement may match no row."""
        for template in self._templates:
            if may_match_nothing(template.words):
                raise ConfigurationError(
                    f"If the {template.words[0]} statement matched no row, its message would count as applied.",
                    hint="Pass --expect-rows 1 to make that a dead letter, or --expect-rows any if it is meant.",
                )

    def check(self, db: Any) -> None:
        """Have the database compile the statements, and read the types of their parameters."""
        for template in self._templates:
            self._driver.check(db, template)
        self.plan(db)

    def plan(self, db: Any) -> Plan:
        """Return the plan that runs all statements for each message."""
        inferred = [self._driver.parameter_types(db, each) for each in self._templates]
        tables = {each.table for each in self._templates if each.table}
        columns = {table: self._driver.columns(db, table) for table in sorted(tables)}
        return self._plan_for(
            tuple(zip((columns.get(each.table, ()) for each in self._templates), inferred, strict=True))
        )

    def _new_plan(self, types: tuple[tuple[Columns, tuple[ColumnType, ...]], ...]) -> Plan:
        templates = [parse(self._driver.dialect, sql, *each) for sql, each in zip(self._statements, types, strict=True)]
        if untyped := sorted({name for each in templates for name in each.untyped}):
            # In SQLite, a cast to a time or to JSON would make a number of the text.
            remedy = "state its type with CAST" if self._driver.dialect == "mysql" else "cast it to TEXT or NUMERIC"
            log.warning(
                "The statements do not show the type of :%s. Such a value is passed unchecked, and the database may "
                "misread it. Assign it directly to a column, or %s",
                ", :".join(untyped),
                remedy,
            )
        return _StatementsPlan(types, templates)


class Table:
    """The target of --into. Column names come from the catalog, never from a message. Raises ConfigurationError."""

    def __init__(self, driver: Driver, name: str, columns: str) -> None:
        if not re.fullmatch(rf"{_NAME}(?:\.{_NAME})?", name):
            raise ConfigurationError(f"{name!r} is not a table name.")
        self._driver = driver
        self._name = name
        self._chosen = [_assignment(each) for each in columns.split(",")] if columns else []
        self._plan_for = functools.lru_cache(1)(functools.partial(_TablePlan, driver.dialect, name, self._chosen))
        chosen = sorted((column.lower(), field.name) for column, field in self._chosen)
        self.work = f"into {name.lower()}" + (f", columns {digest_of(repr(chosen))}" if chosen else "")

    def check(self, db: Any) -> None:
        """Read the columns, and have the database compile an INSERT."""
        plan = self.plan(db)
        self._driver.check(db, plan.fixed or plan.insert_defaults())

    def plan(self, db: Any) -> _TablePlan:
        """Return the plan that inserts a row for each message."""
        return self._plan_for(self._driver.columns(db, self._name))


@dataclass
class _TablePlan:
    """Raises ConfigurationError if a chosen column is missing."""

    dialect: str
    table: str
    chosen: Sequence[tuple[str, Field]]
    columns: Columns

    def __post_init__(self) -> None:
        self._types = dict(self.columns)
        self._insert_fields = functools.lru_cache(SHAPES_MAX)(
            lambda names: self._insert([(name, Field(name, (name,), is_optional=True)) for name in names])
        )
        try:
            self.fixed = self._insert(self.chosen) if self.chosen else None
        except Reject as error:
            raise ConfigurationError(f"--columns: {error}.", hint=f"It has {', '.join(self._types)}.") from None

    @property
    def parameters(self) -> Sequence[Parameter]:
        """Those of the chosen columns, or else of all columns."""
        return (self.fixed or self._insert_fields(tuple(self._types))).parameters

    def reads(self, key: str) -> bool:
        """Return whether a field is chosen, or else has a column."""
        if self.chosen:
            return any(field.key == key for _column, field in self.chosen)
        return key in map(key_of, self._types)

    def insert_defaults(self) -> Template:
        """Return the INSERT without values."""
        defaults = "() VALUES ()" if self.dialect == "mysql" else "DEFAULT VALUES"
        return parse(self.dialect, f"INSERT INTO {self.table} {defaults}")

    def bind(self, message: Message, reader: Reader) -> list[Bound]:
        """Return the INSERT of the chosen columns, or else of the body's fields."""
        template = self.fixed
        document = document_of(message) if template is None or template.reads_body else None
        if template is None:
            if not isinstance(document, dict) or not document:
                raise Reject("the body is not a JSON object with fields")
            template = self._insert_fields(tuple(sorted(document)))
        return [(template, template.values(message, document, reader))]

    def _insert(self, assignments: Sequence[tuple[str, Field]]) -> Template:
        fields = {self._column(name): field for name, field in assignments}
        if len(fields) < len(assignments):
            raise Reject("two fields are for the same column")
        fields = {name: field for name, field in fields.items() if not self._types[name].is_generated}
        if not fields:
            return self.insert_defaults()
        quote = "`" if self.dialect == "mysql" else '"'
        columns = ", ".join(quote + name.replace(quote, quote * 2) + quote for name in fields)
        # The clause lets an identity column take the message's value.
        overriding = " OVERRIDING SYSTEM VALUE" if self.dialect == "postgresql" else ""
        parts = [f"INSERT INTO {self.table} ({columns}){overriding} VALUES (", *[", "] * (len(fields) - 1), ")"]  # noqa: S608 - checked names
        parameters = [
            Parameter(self.dialect, field, type=self._types[name], column=name, place=f"{self.table}.{name}")
            for name, field in fields.items()
        ]
        return Template(self.dialect, parts, parameters)

    def _column(self, name: str) -> str:
        found = [name] if name in self._types else [each for each in self._types if each.lower() == name.lower()]
        if len(found) != 1:
            raise Reject(f"{self.table} has no column {name[:64]!r}")
        return found[0]


def _assignment(text: str) -> tuple[str, Field]:
    """Parse COLUMN=FIELD, or a field whose last name is the column's."""
    column, _, name = text.rpartition("=")
    field = Field.parse(name.strip().removeprefix(":"))
    return column.strip() or field.path[-1], field
