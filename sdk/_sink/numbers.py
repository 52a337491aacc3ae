"""Converts numbers to the parameter that keeps their digits in each database."""

import math
import re
import sys
from decimal import Context, Decimal

from tallymq._sink.column_types import ColumnType, Unfit

EXPONENT_MAX = 308
"""Decimals are written out in full, so 1e999999999 would take a gigabyte."""
NUMBER = re.compile(r"[-+]?\d+(?:\.\d+)?(?:[eE][-+]?\d{1,9})?", re.ASCII)
_NOT_FINITE = re.compile(r"\s*[-+]?(?:nan|inf|infinity)\s*", re.IGNORECASE)
_DOUBLE_DIGITS = 17
"""The most digits that a program prints for a double."""
_SINGLE_MIN = 1e-45


def number_of(value: object, kind: str, dialect: str) -> object:
    """Return the number in a value. Raises Unfit.

    In a sum, NULL or NaN would erase a balance, MySQL takes text for a float, and SQLite takes "abc" for 0.
    """
    if isinstance(value, Decimal) or type(value) is int:
        return value
    if isinstance(value, str):
        if NUMBER.fullmatch(value) and (dialect != "postgresql" or kind == "integer"):
            return Decimal(value)
        # PostgreSQL checks the text itself.
        if dialect == "postgresql" and not _NOT_FINITE.fullmatch(value):
            return value
    raise Unfit("is not a number")


def in_full(value: Decimal) -> str:
    """Return the digits without an exponent. Raises Unfit."""
    if abs(value.adjusted()) >= EXPONENT_MAX:
        raise Unfit("is out of range")
    return f"{value:f}"


def whole(value: object) -> int:
    """Return the integer that a number or its text stands for. Raises Unfit."""
    number = number_of(value, "integer", "")
    if isinstance(number, Decimal) and Decimal(in_full(number)) != int(number):
        raise Unfit("is not a whole number")
    assert isinstance(number, (int, Decimal))
    return int(number)


def double(value: int | Decimal, column: ColumnType, dialect: str) -> object:
    """Return the parameter for a floating-point column. MySQL would cut a literal with many digits. Raises Unfit."""
    number = float(Decimal(value))
    is_single = dialect == "mysql" and column.name.startswith("float")
    if math.isinf(number) or (value and abs(number) <= _SINGLE_MIN * is_single):
        raise Unfit("is out of range")
    return str(value) if dialect == "postgresql" else number


def fits_double(value: int | Decimal) -> bool:
    """Return whether a number is an integer of 64 bits, or has no more digits than a program prints for a double."""
    if isinstance(value, int) and -(2**63) <= value < 2**64:
        return True
    digits = "".join(map(str, Decimal(value).as_tuple().digits)).rstrip("0")
    return len(digits) <= _DOUBLE_DIGITS


def sqlite_number(value: int | Decimal, column: ColumnType) -> int | float:
    """Return what a column with numeric affinity would keep. Raises Unfit if that differs within the column's scale."""
    exact = Decimal(in_full(Decimal(value)))
    if exact == int(exact) and -(2**63) <= exact < 2**63:
        return int(exact)
    kept = Decimal(repr(float(exact)))
    if len(column.sizes) == 2:
        step, context = Decimal(1).scaleb(-min(column.sizes[1], EXPONENT_MAX)), Context(prec=3 * EXPONENT_MAX)
        is_kept = kept.quantize(step, context=context) == exact.quantize(step, context=context)
    else:
        is_kept = kept == exact or (abs(exact) < 10**sys.float_info.dig and fits_double(exact))
    if not is_kept:
        raise Unfit("has more digits than SQLite keeps outside a TEXT column")
    return float(exact)


def decimal(value: Decimal, dialect: str, *, is_compared: bool = False) -> object:
    """Return the parameter for a place that takes any number. Raises Unfit."""
    text = in_full(value)
    if dialect == "mysql":
        return value
    if dialect == "sqlite":
        # It has no decimals. Text keeps all digits, but counts as greater than any number.
        _sign, digits, exponent = value.as_tuple()
        if exponent == 0 and abs(value) < 2**63:
            return int(value)
        if is_compared or len(digits) <= sys.float_info.dig:
            return float(value)
    return text
