"""Converts a JSON value for the types that are neither numbers nor times. Each function raises Unfit."""

import base64
import re
import uuid
from collections.abc import Callable
from decimal import Decimal

import msgspec

from tallymq._sink import numbers
from tallymq._sink.column_types import ColumnType, Unfit
from tallymq._sink.readings import Reader

json_text: Callable[[object], bytes] = msgspec.json.Encoder(decimal_format="number").encode
_BOOLEANS = dict.fromkeys(("true", "t", "yes", "y", "on"), 1) | dict.fromkeys(("false", "f", "no", "n", "off"), 0)
_MYSQL_BYTES = re.compile(r"base64:type\d+:((?:[A-Za-z0-9+/]{4}\n?)*+(?:[A-Za-z0-9+/]{2,3}={1,2})?)")
"""What MySQL's JSON_OBJECT writes for a binary value."""
_POSTGRESQL_ESCAPES = re.compile(r"(?:[^\\\0]|\\\\|\\[0-3][0-7]{2})*+")
_UUID = re.compile(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_LABEL = re.compile(r"'((?:[^']|'')*+)'")
_NUMERAL = re.compile(r"\s*[-+]?\d+(?:\.0+)?\s*")
_DIMENSIONS_MAX = 6


def as_text(value: object) -> str:
    """Return a string as it is, a number with all its digits, and anything else as JSON."""
    if isinstance(value, str):
        return value
    return numbers.in_full(value) if isinstance(value, Decimal) else json_text(value).decode()


def from_base64(value: object, column: ColumnType, *, is_number: bool = False) -> object:
    """Return the parameter for a field that --base64 names. Both alphabets are accepted, with or without padding."""
    if (element := column.element) and isinstance(value, list):
        return array_literal(value, element, lambda each: from_base64(each, element))
    if is_number or column.kind not in ("binary", "text", ""):
        raise Unfit("is named by --base64, which is only for bytes and text")
    if not isinstance(value, str):
        raise Unfit("is not valid base64")
    digits = re.sub(r"[\r\n]", "", value)
    try:
        data = base64.b64decode(digits + "=" * (-len(digits) % 4), altchars="-_", validate=True)
        return data.decode() if column.kind == "text" else data
    except UnicodeDecodeError:
        raise Unfit("is not the base64 of UTF-8") from None
    except ValueError:
        raise Unfit("is not valid base64") from None


def is_flag_a_digit(value: bool, column: ColumnType, reader: Reader) -> bool:
    """Return whether a column of text or bytes gets 1 or 0 for a boolean."""
    dialect = reader.session.dialect
    if dialect == "postgresql" or column.kind not in ("text", "binary", "text or json"):
        return False
    is_too_short = dialect == "mysql" and any(size < len(as_text(value)) for size in column.sizes)
    return is_too_short or reader.follows_database


def holds_container(value: object) -> bool:
    """Return whether a value is a string that holds a JSON object or array."""
    return isinstance(value, str) and value.lstrip().startswith(("{", "[")) and _is_json(value)


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except msgspec.DecodeError, RecursionError:
        return False
    return True


def _json(value: object, column: ColumnType, reader: Reader) -> object:
    dialect = reader.session.dialect
    # SQLite takes any value for a column that is declared as JSON.
    if isinstance(value, str) and (dialect == "sqlite" or _is_json(value)) and reader.follows_database:
        return value
    if dialect == "sqlite" and isinstance(value, bool) and reader.follows_database:
        return value
    if dialect == "sqlite" and (isinstance(value, Decimal) or type(value) is int):
        # SQLite gives a column that is declared as JSON numeric affinity.
        return numbers.sqlite_number(value, column)
    if dialect == "mysql" and column.name == "json":
        check_mysql_json(value)
    return json_text(value).decode()


def check_mysql_json(document: object) -> None:
    """Raise Unfit if MySQL would round a number. MariaDB keeps the text of a document."""
    pending = [document]
    while pending:
        each = pending.pop()
        if isinstance(each, (list, dict)):
            pending += each.values() if isinstance(each, dict) else each
        elif isinstance(each, (int, Decimal)) and not numbers.fits_double(each):
            raise Unfit("has a number with more digits than MySQL keeps in JSON")


def _text_or_json(value: object, _column: ColumnType, reader: Reader) -> object:
    """Bind a string as it is. If the column is JSON, its constraint refuses a string that holds no document."""
    if isinstance(value, str) and _is_json(value):
        problem = "is a string of JSON, and a view or the user's rights hide whether the type is JSON"
        reader.require_database(problem, "a JSON column parses it")
    return as_text(value)


def _boolean(value: object, column: ColumnType, reader: Reader) -> object:
    dialect = reader.session.dialect
    try:
        number = _truth_value(value, dialect)
    except Unfit:
        if dialect != "sqlite":
            raise
        reader.require_database("is not a boolean", "it is stored as it is")
        return numbers.sqlite_number(value, column) if isinstance(value, (int, Decimal)) else as_text(value)
    is_word = isinstance(value, str) and value.strip().isalpha()
    return value if dialect == "sqlite" and is_word and reader.follows_database else number


def _truth_value(value: object, dialect: str) -> object:
    if isinstance(value, str):
        if dialect == "postgresql":
            return value
        value = _BOOLEANS.get(value.strip().lower(), value.strip())
    try:
        # MySQL's BOOLEAN is a small integer, and some tables use it as one.
        number = int(value) if isinstance(value, bool) else numbers.whole(value)
    except Unfit:
        raise Unfit("is not a boolean") from None
    if number.bit_length() >= 64:
        raise Unfit("is not a boolean")
    return str(number) if dialect == "postgresql" else number


def _decoded(value: object) -> bytes | None:
    """Return the bytes of a value that shows its encoding."""
    if isinstance(value, dict) and value.keys() == {"type", "data"} and value["type"] == "Buffer":
        data = value["data"]
        if not isinstance(data, list) or not all(type(each) is int and 0 <= each < 256 for each in data):
            raise Unfit("is a Buffer whose data are not bytes")
        return bytes(data)
    if isinstance(value, str):
        if re.fullmatch(r"\\x(?:[0-9a-fA-F]{2})*+", value):
            return bytes.fromhex(value[2:])
        if encoded := _MYSQL_BYTES.fullmatch(value):
            try:
                return base64.b64decode(encoded[1])
            except ValueError:
                raise Unfit("is not valid base64") from None
    return None


def _binary(value: object, column: ColumnType, reader: Reader) -> object:
    dialect = reader.session.dialect
    if (data := _decoded(value)) is not None:
        return data
    if isinstance(value, str):
        if column.sizes == (16,) and dialect == "mysql" and _UUID.fullmatch(value):
            return uuid.UUID(value).bytes
        if dialect == "postgresql" and _POSTGRESQL_ESCAPES.fullmatch(value):
            return value
    # SQLite keeps any value in a BLOB column as it is.
    if dialect == "sqlite":
        number = Decimal(value) if type(value) is int else value
        return numbers.decimal(number, dialect) if isinstance(number, Decimal) else as_text(value)
    return as_text(value).encode()


def _bit(value: object, column: ColumnType, reader: Reader) -> object:
    dialect = reader.session.dialect
    width = next(iter(column.sizes), 0)
    if isinstance(value, dict) or (isinstance(value, str) and value.startswith("base64:")):
        if (data := _decoded(value)) is None:
            raise Unfit("is not a string of bits")
        value = int.from_bytes(data)
    if dialect == "postgresql":
        is_count = isinstance(value, int) and 0 <= value < 2 ** max(width, 1) and "varying" not in column.name
        return f"{value:0{width}b}" if is_count else as_text(value)
    if isinstance(value, str):
        # Control characters are the bits themselves, as a driver reads them.
        if re.fullmatch(r"[\x00-\x1f]{1,8}", value):
            return int.from_bytes(value.encode())
        if not re.fullmatch(f"[01]{{{width}}}", value):
            raise Unfit("is not a string of as many bits as the column has")
        return int(value, 2)
    if (number := int(value) if isinstance(value, bool) else numbers.whole(value)) < 0:
        raise Unfit("is negative")
    return number


def _label(value: object, column: ColumnType, reader: Reader) -> object:
    """MySQL takes a number for a position in an ENUM or a bit mask of a SET, and so a numeral that is no label."""
    if column.kind == "set" and isinstance(value, list):
        if any("," in as_text(each) for each in value):
            raise Unfit("has an element with a comma")
        value = ",".join(map(as_text, value))
    text = as_text(value)
    labels = _LABEL.findall(column.name)
    if value is True and "true" not in map(str.lower, labels) and labels and _BOOLEANS.get(labels[0].lower()):
        return labels[0]
    if _NUMERAL.fullmatch(text) and text.rstrip() not in labels:
        if any(map(_NUMERAL.fullmatch, labels)) or (column.kind == "enum" and Decimal(text) == 0):
            raise Unfit("is not one of the labels")
        reader.require_database("is a number, and none of the labels", "it is a position or a bit mask")
        return numbers.whole(text.strip())
    return text


def _year(value: object, _column: ColumnType, reader: Reader) -> object:
    year = numbers.whole(value.strip() if isinstance(value, str) else value)
    if 0 <= year < 100:
        # To MySQL, "00" is 2000, while 0 and "0000" are the zero year.
        if value not in (0, "0000"):
            reader.require_database("is a year without its century", "the database chooses one")
        return value
    if not 1901 <= year <= 2155:
        raise Unfit("is not a year from 1901 to 2155")
    return year


def _money(value: object, column: ColumnType, _reader: Reader) -> object:
    """PostgreSQL skips the locale's group separator wherever it stands, so 19.99 or 19,99 could become 1999."""
    text = as_text(value)
    if numbers.NUMBER.fullmatch(text):
        number = Decimal(text)
        return numbers.in_full(number).replace(".", column.point) if column.point else str(numbers.whole(number))
    if not re.search(r"\d", text):
        raise Unfit("is not an amount")
    if set(re.findall(r"([.,])(?=\d)(?!\d{3}(?!\d)|\d\d,\d)", text)) - {column.point}:
        raise Unfit("has another decimal point than the database's locale")
    return text


def _hstore(value: object, _column: ColumnType, _reader: Reader) -> object:
    if not isinstance(value, dict):
        return as_text(value)
    return ",".join(f"{_quoted(key)}=>{'NULL' if each is None else _quoted(each)}" for key, each in value.items())


def array_literal(
    values: list[object], element: ColumnType, convert: Callable[[object], object], depth: int = 1
) -> str:
    """Return PostgreSQL's text for an array. A nested list is a further dimension, except in an array of JSON."""
    if depth > _DIMENSIONS_MAX:
        raise Unfit("has too many dimensions")

    def item(value: object) -> str:
        if isinstance(value, list) and element.kind not in ("json", "array"):
            return array_literal(value, element, convert, depth + 1)
        return "NULL" if value is None else _quoted(convert(value))

    return "{" + ",".join(map(item, values)) + "}"


def with_converted_items(literal: str, convert: Callable[[object], object]) -> str:
    """Convert each time in PostgreSQL's text for a range, a multirange or an array."""

    def item(found: re.Match[str]) -> str:
        return found[0] if found[0].strip().lower() in ("", "null", "empty") else _quoted(convert(found[0].strip('"')))

    dimensions, equals, items = literal.rpartition("=")
    return dimensions + equals + re.sub(r'"[^"]*"|[^][{}(),"]+', item, items)


def _quoted(value: object) -> str:
    text = f"\\x{value.hex()}" if isinstance(value, bytes) else as_text(value)
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


BY_KIND: dict[str, Callable[[object, ColumnType, Reader], object]] = {
    "json": _json,
    "text or json": _text_or_json,
    "boolean": _boolean,
    "binary": _binary,
    "bit": _bit,
    "enum": _label,
    "set": _label,
    "year": _year,
    "money": _money,
    "hstore": _hstore,
}
