"""Converts a field's value to the parameter that a database takes without changing it."""

from __future__ import annotations

import re
import sys
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import msgspec

from tallymq.sink.fields import Field
from tallymq.types import Message, Reject

EXPONENT_MAX = 308
"""Decimals are written out in full, so 1e999999999 would take a gigabyte."""
_NUMBER = re.compile(r"[-+]?\d+(?:\.\d+)?(?:[eE][-+]?\d{1,9})?", re.ASCII)
_NOT_FINITE = re.compile(r"\s*[-+]?(?:nan|inf|infinity)\s*", re.IGNORECASE)
_encode = msgspec.json.Encoder(decimal_format="number").encode
_KINDS = {
    # TINYINT(1) is MySQL's BOOLEAN.
    "integer": r"(?!tinyint\(1\))(?:unsigned )?(?:tiny|small|medium|big ?)?int(?:eger|\d+)?",
    "number": r"numeric|number|decimal|real|double|float\d?",
    "text": r"\w*(?:char|character|text|clob)",
}


def kind_of(sql_type: str) -> str:
    """Return "integer", "number" or "text" for the name of such a type, or else an empty string."""
    return next((kind for kind, names in _KINDS.items() if re.match(rf"(?:{names})(?:$|[ (])", sql_type.lower())), "")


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
    kind: str = ""
    """What `kind_of` returns for the type of its place."""

    @property
    def is_number(self) -> bool:
        """Whether it takes only numbers."""
        return self.is_operand or self.kind in ("integer", "number")

    def value(self, message: Message, document: object) -> object:
        """Return what to bind. Raises Reject."""
        value = self.field.read(message, document)
        if type(value) is not int and self.is_number:
            value = self._number(value)
        if value is None or isinstance(value, (str, bytes)):
            return value
        if isinstance(value, int):
            if self.dialect == "postgresql":
                # As text, a value takes the type of its place, and is refused if it does not fit.
                return str(value).lower()
            if self.dialect == "mysql" and self.is_matched and not self.is_operand:
                # Text and a number are compared as floats: 7 would match '007', and a long id its neighbours.
                return f"{value:d}"
            return value if value.bit_length() < 64 else self._decimal(Decimal(value))
        if isinstance(value, Decimal):
            return self._decimal(value)
        if isinstance(value, datetime):
            return (value if self.dialect == "postgresql" else value.replace(tzinfo=None)).isoformat(
                " ", "milliseconds"
            )
        return _encode(value).decode()

    def _number(self, value: object) -> object:
        """In a sum, NULL or NaN would erase a balance, MySQL takes text for a float, and SQLite takes "abc" for 0."""
        if isinstance(value, (Decimal, datetime)) or value is None:
            return value
        if isinstance(value, str):
            if _NUMBER.fullmatch(value) and (self.dialect != "postgresql" or self.kind == "integer"):
                return Decimal(value)
            # PostgreSQL checks the type itself, which may be a date or an interval.
            if self.dialect == "postgresql" and not _NOT_FINITE.fullmatch(value):
                return value
        raise Reject(f"field {self.field.name} is not a number")

    def _decimal(self, value: Decimal) -> object:
        if abs(value.adjusted()) >= EXPONENT_MAX:
            raise Reject(f"field {self.field.name} is out of range")
        if self.kind == "text":
            return f"{value:f}"
        if self.kind == "integer" and value == int(value):
            value = Decimal(int(value))
        if self.dialect == "mysql":
            return value
        if self.dialect == "sqlite":
            # It has no decimals. Text keeps all digits, but counts as greater than any number.
            _sign, digits, exponent = value.as_tuple()
            if exponent == 0 and abs(value) < 2**63:
                return int(value)
            if self.is_compared or len(digits) <= sys.float_info.dig:
                return float(value)
        return f"{value:f}"
