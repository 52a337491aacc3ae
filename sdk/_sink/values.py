"""Converts a field's value to the parameter that keeps its meaning in its place of a statement."""

import contextlib
import re
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from functools import partial

from tallymq._sink import conversions, numbers
from tallymq._sink.column_types import NUMBERS, TIMES, UNKNOWN, ColumnType, Unfit, ZoneUse
from tallymq._sink.fields import Field, document_of
from tallymq._sink.readings import Reader
from tallymq._sink.times import sqlite_time, time_text
from tallymq.types import Message, Reject

_SQLITE_NUMERAL = re.compile(r"\s*[-+]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][-+]?\d+)?\s*", re.ASCII)
"""The text that SQLite turns into a number, in any column whose type it does not know."""
_NAME_CHARACTERS_MAX = 64


@dataclass(frozen=True, slots=True)
class Unusable:
    """Stands for a value that does not fit. The message is applied only if a condition discards the value."""

    reason: str


@dataclass(frozen=True, slots=True)
class Parameter:
    """One use of a field in a statement."""

    dialect: str
    field: Field
    is_operand: bool = False
    """Whether it stands beside an arithmetic operator."""
    is_compared: bool = False
    """Whether it stands beside < or >."""
    is_matched: bool = False
    """Whether a WHERE clause tests it for equality with a column."""
    type: ColumnType = UNKNOWN
    """The type of its place."""
    column: str = ""
    """The column that stores the value, or adds it to a sum, if that is known."""
    is_conditional: bool = False
    """Whether CASE, IF or NULLIF may keep the value from its column."""
    place: str = ""
    """The table and the column, for the log."""
    null_marker: str | None = None
    """The constant that NULLIF compares it with, as the statement writes it."""
    is_cast: bool = False
    is_inserted: bool = True
    """Whether its statement is an INSERT or a REPLACE."""
    zone_use: ZoneUse | None = None
    selects_zone: bool = False
    """Whether it makes PostgreSQL run the batch in --time-zone."""

    @property
    def is_number(self) -> bool:
        """Whether it takes only numbers."""
        return self.type.kind in NUMBERS or (self.is_operand and self.type.kind in ("", "text", "other"))

    def value(self, message: Message, document: object, reader: Reader) -> object:
        """Return what to bind, or Unusable. Raises Reject."""
        value = self.field.read(message, document)
        if value is None or (isinstance(value, bytes) and not self.is_number):
            return value
        reader = reader.of(self.field.key, self.place)
        try:
            if reader.key in reader.options.base64:
                return conversions.from_base64(value, self.type, is_number=self.is_number)
            if not self.field.is_in_body:
                return self._property(message, value, reader)
            if self.is_conditional or self.null_marker:
                return self._conditional(value, reader)
            return self._bound(value, self.type, reader)
        except Unfit as error:
            reason = self.described(str(error))
        if not self.is_conditional or self.is_operand:
            raise Reject(reason)
        if reader.follows_database and reader.key not in reader.options.base64:
            with contextlib.suppress(Unfit):
                return self._plain(value)
        return Unusable(reason)

    def described(self, cause: str) -> str:
        """Return a reason that names the field and the type."""
        suffix = f" (type {self.type.name[:_NAME_CHARACTERS_MAX]})" if self.type.name else ""
        return f"field {self.field.name} {cause}{suffix}"

    def _property(self, message: Message, value: object, reader: Reader) -> object:
        kind = self.type.kind
        if isinstance(value, datetime):
            is_converted = kind in TIMES and (self.dialect != "sqlite" or reader.options.zone)
            has_offset = self.dialect == "postgresql" or is_converted
            value = (value if has_offset else value.replace(tzinfo=None)).isoformat(" ", "milliseconds")
            if self.is_number:
                return value
            reader = reader.unambiguous()
        elif self.field.name == "@body" and kind in ("json", "text or json"):
            if self.dialect == "mysql" and self.type.name == "json":
                conversions.check_mysql_json(document_of(message))
            return value
        elif self.field.name == "@body" and kind == "binary" and self.dialect != "sqlite":
            return message.body
        return self._bound(value, self.type, reader)

    def _conditional(self, value: object, reader: Reader) -> object:
        """Convert a value so that the condition around it has the same result as for the value that was sent."""
        literal = f"'{value}'" if isinstance(value, str) else str(value)
        if literal == self.null_marker and not self.is_operand:
            return self._plain(value)
        if self.is_conditional and self._is_left_out(value):
            return value
        if not (isinstance(value, str) and self.type.kind in (*NUMBERS, "boolean", "year")):
            return self._bound(value, self.type, reader)
        number = self._bound(value.strip(), self.type, reader)
        # MySQL would compare a number and a text as numbers, and find 0 equal to ''.
        is_compared_with_text = self.dialect == "mysql" and (self.null_marker or "").startswith("'")
        return str(number) if is_compared_with_text and not self.is_operand else number

    def _is_left_out(self, value: object) -> bool:
        """Return whether to bind a value as it is, since the condition may be there to handle it."""
        if isinstance(value, bool):
            return self.type.kind in NUMBERS and not self.is_operand
        # If text without digits does reach such a column, MySQL refuses it.
        pattern = r"\D*" if self.dialect == "mysql" else ""
        is_word = isinstance(value, str) and re.fullmatch(pattern, value) is not None
        return is_word and not self.is_operand and self.type.kind in NUMBERS | TIMES | {"boolean", "year"}

    def _bound(self, value: object, place: ColumnType, reader: Reader) -> object:
        kind = place.kind
        if kind in NUMBERS or self.is_number:
            return self._number(numbers.number_of(value, kind, self.dialect), place, reader)
        if place.element is not None:
            return self._collection(value, place.kind, place.element, reader)
        if isinstance(value, bool) and conversions.is_flag_a_digit(value, place, reader):
            return int(value) if self.dialect == "sqlite" else str(int(value))
        if kind == "json" and self.is_cast and place is self.type and conversions.holds_container(value):
            return value
        return self._scalar(value, place, reader)

    def _scalar(self, value: object, place: ColumnType, reader: Reader) -> object:
        kind = place.kind
        if kind in TIMES:
            if self.dialect != "sqlite":
                return time_text(value, kind, reader, self.zone_use)
            if (text := sqlite_time(value, kind, reader)) is not None:
                return text
        elif convert := conversions.BY_KIND.get(kind):
            return convert(value, place, reader)
        elif (kind == "text" and type(value) is not int) or (kind == "other" and self.dialect != "sqlite"):
            return conversions.as_text(value)
        if self.dialect == "sqlite" and self.column and kind not in ("", "text"):
            self._check_affinity(value, place)
        return self._plain(value)

    def _number(self, value: object, place: ColumnType, reader: Reader) -> object:
        if not isinstance(value, (int, Decimal)):
            return value
        if place.kind == "float" and (self.dialect == "postgresql" or not self.is_operand):
            return numbers.double(value, place, self.dialect)
        if place.kind == "integer" and isinstance(value, Decimal):
            # SQLite keeps a fraction in an integer column. MySQL would round it.
            must_be_whole = self.dialect == "postgresql" or (self.dialect == "mysql" and self.column)
            if must_be_whole or Decimal(numbers.in_full(value)) == int(value):
                value = Decimal(numbers.whole(value))
        is_new_id = place.is_auto_increment and self.column and self.is_inserted and not self.is_operand
        if is_new_id and value == 0 and not reader.session.keeps_id_zero:
            reader.require_database("is 0, which AUTO_INCREMENT would not keep", "the row gets the next id")
        if place.kind == "text" and isinstance(value, Decimal):
            return numbers.in_full(value)
        if self.dialect == "sqlite" and self.column and place.kind in NUMBERS and not self.is_operand:
            return numbers.sqlite_number(value, place)
        return self._plain(value)

    def _collection(self, value: object, kind: str, element: ColumnType, reader: Reader) -> object:
        """Convert the value for an array or a range of PostgreSQL, which may also be that type's own text."""
        if element.kind == "json":
            reader = reader.unambiguous()
        convert = partial(self._bound, place=element, reader=reader)
        if isinstance(value, list) and kind == "array":
            return conversions.array_literal(value, element, convert)
        if value == {} or (isinstance(value, list) and len(value) == 2):
            # As JSON, these are also PostgreSQL's text for an empty array, and for a range that includes both bounds.
            value = conversions.as_text(value)
        if not isinstance(value, str):
            raise Unfit("is not an array" if kind == "array" else "is not the text of a range")
        return conversions.with_converted_items(value, convert) if element.kind in TIMES else value

    def _check_affinity(self, value: object, place: ColumnType) -> None:
        if isinstance(value, str) and _SQLITE_NUMERAL.fullmatch(value):
            if not re.fullmatch(r"-?(?:0|[1-9]\d*)(?:\.\d+)?", value):
                raise Unfit("is text that SQLite would turn into a number outside a TEXT column")
            value = Decimal(value)
        if isinstance(value, (int, Decimal)):
            numbers.sqlite_number(value, place)

    def _plain(self, value: object) -> object:
        """Return the parameter for a place that needs no conversion, or whose type is unknown."""
        if isinstance(value, int):
            if self.dialect == "postgresql":
                # As text, a value takes the type of its place, and is refused if it does not fit.
                return str(value).lower()
            if self.dialect == "mysql" and self.is_matched and not self.is_operand:
                # Text and a number are compared as floats: 7 would match '007', and a long id its neighbours.
                return f"{value:d}"
            if value.bit_length() < 64:
                return value
            value = Decimal(value)
        if isinstance(value, Decimal):
            return numbers.decimal(value, self.dialect, is_compared=self.is_compared)
        return conversions.as_text(value)
