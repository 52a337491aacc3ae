"""Chooses the statements for a message: those of --sql, or an INSERT for --into."""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from typing import Any, Protocol

from tallymq.exceptions import ConfigurationError
from tallymq.sink.drivers import Driver
from tallymq.sink.fields import Field, document_of
from tallymq.sink.templates import Template, parse
from tallymq.sink.values import Parameter, kind_of
from tallymq.types import Message, Reject

SHAPES_MAX = 256
"""How many INSERTs are cached, one for each list of fields that bodies have."""
_NAME = r'(?:\w+|"[^"%?]+"|`[^`%?]+`)'
Bound = tuple[Template, list[object]]


class Target(Protocol):
    """Shared by the workers."""

    def check(self, db: Any, /) -> None:
        """Raise ConfigurationError or the driver's error if no message could be applied. It changes no row."""

    def bind(self, message: Message, db: Any, /) -> list[Bound]:
        """Return the statements of a message with their parameters. Raises Reject."""


class Statements:
    """The target of --sql. Raises ConfigurationError."""

    def __init__(self, driver: Driver, statements: Sequence[str]) -> None:
        self._driver = driver
        self._statements = statements
        self._templates = [parse(driver.dialect, sql) for sql in statements]
        self._reads_body = any(each.reads_body for each in self._templates)

    def check(self, db: Any) -> None:
        """Have the database compile the statements, and read the types of their parameters."""
        typed = []
        for sql, template in zip(self._statements, self._templates, strict=True):
            types = self._driver.check(db, template)
            columns = self._driver.columns(db, template.table) if template.table else {}
            typed.append(parse(self._driver.dialect, sql, columns, types))
        self._templates = typed

    def bind(self, message: Message, _db: Any) -> list[Bound]:
        """Return all statements."""
        document = document_of(message) if self._reads_body else None
        return [(each, each.values(message, document)) for each in self._templates]


class Table:
    """The target of --into. Column names come from the catalog, never from a message. Raises ConfigurationError."""

    def __init__(self, driver: Driver, name: str, columns: str) -> None:
        if not re.fullmatch(rf"{_NAME}(?:\.{_NAME})?", name):
            raise ConfigurationError(f"{name!r} is not a table name.")
        self._driver = driver
        self._name = name
        self._chosen = [_assignment(each) for each in columns.split(",")] if columns else []
        self._columns: dict[str, str] = {}
        self._fixed: Template | None = None
        self._insert_fields = functools.lru_cache(SHAPES_MAX)(
            lambda names: self._insert([(name, Field(name, (name,), is_optional=True)) for name in names])
        )

    def check(self, db: Any) -> None:
        """Read the columns, and have the database compile an INSERT."""
        self._read_columns(db)
        if self._chosen:
            try:
                self._fixed = self._insert(self._chosen)
            except Reject as error:
                raise ConfigurationError(f"--columns: {error}.", hint=f"It has {', '.join(self._columns)}.") from None
        defaults = "() VALUES ()" if self._driver.dialect == "mysql" else "DEFAULT VALUES"
        self._driver.check(db, self._fixed or parse(self._driver.dialect, f"INSERT INTO {self._name} {defaults}"))

    def bind(self, message: Message, db: Any) -> list[Bound]:
        """Return the INSERT of the chosen columns, or else of the body's fields."""
        template = self._fixed
        document = document_of(message) if template is None or template.reads_body else None
        if template is None:
            if not isinstance(document, dict) or not document:
                raise Reject("the body is not a JSON object with fields")
            try:
                template = self._insert_fields(tuple(sorted(document)))
            except Reject:
                # The column may be new.
                self._read_columns(db)
                template = self._insert_fields(tuple(sorted(document)))
        return [(template, template.values(message, document))]

    def _read_columns(self, db: Any) -> None:
        if (columns := self._driver.columns(db, self._name)) != self._columns:
            self._columns = columns
            self._insert_fields.cache_clear()

    def _insert(self, assignments: Sequence[tuple[str, Field]]) -> Template:
        dialect = self._driver.dialect
        fields = {self._column(name): field for name, field in assignments}
        quote = "`" if dialect == "mysql" else '"'
        columns = [quote + name.replace(quote, quote * 2) + quote for name in fields]
        if len(fields) < len(assignments):
            raise Reject("two fields are for the same column")
        parts = [f"INSERT INTO {self._name} ({', '.join(columns)}) VALUES (", *[", "] * (len(columns) - 1), ")"]  # noqa: S608 - checked names
        parameters = [Parameter(dialect, field, kind=kind_of(self._columns[name])) for name, field in fields.items()]
        return Template(dialect, parts, parameters)

    def _column(self, name: str) -> str:
        found = [name] if name in self._columns else [each for each in self._columns if each.lower() == name.lower()]
        if len(found) != 1:
            raise Reject(f"{self._name} has no column {name[:64]!r}")
        return found[0]


def _assignment(text: str) -> tuple[str, Field]:
    """Parse COLUMN=FIELD, or a field whose last name is the column's."""
    column, _, name = text.rpartition("=")
    field = Field.parse(name.strip().removeprefix(":"))
    return column.strip() or field.path[-1], field
