"""Reads a protobuf message into a result class, by the names and types of its fields.

| the field's type | is read from |
| --- | --- |
| `datetime`, `timedelta` | the field whose name has `_ms` appended |
| `str` | a string, or bytes as hexadecimal digits |
| `Literal` | an enum, by the last part of the value's name in lower case |
| `X | None` | as X; None if the field is absent or, where protobuf cannot tell, empty or zero |
| `tuple[X, ...]`, a result class | a repeated field, a message |
"""

from __future__ import annotations

import functools
from collections.abc import Iterable
from datetime import datetime, timedelta
from types import NoneType
from typing import Any, TypeVar, cast, get_args, get_origin, get_type_hints

from google.protobuf.message import Message as Protobuf

from tallymq.types import utc_time

Result = TypeVar("Result")

_WIRE_NAMES = {"ack_offset": "floor_offset", "commit_index": "majority_index", "size_bytes": "record_bytes"}


def read(kind: type[Result], message: Protobuf, /, **given: object) -> Result:
    """Return a result with the `given` fields, and the others from the message."""
    hints = _hints(cast("type", kind))
    return kind(**given, **{name: _field(message, name, hint) for name, hint in hints if name not in given})


def read_all(kind: type[Result], messages: Iterable[Protobuf]) -> list[Result]:
    """Return a result for each message."""
    return [read(kind, each) for each in messages]


@functools.cache
def _hints(kind: type) -> Iterable[tuple[str, Any]]:
    return get_type_hints(kind).items()


def _field(message: Protobuf, name: str, hint: Any) -> object:  # noqa: ANN401 - an annotation
    is_optional = NoneType in get_args(hint)
    kind = get_args(hint)[0] if is_optional else hint
    name = f"{name}_ms" if kind in (datetime, timedelta) else _WIRE_NAMES.get(name, name)
    field, value = message.DESCRIPTOR.fields_by_name[name], getattr(message, name)
    if is_optional and not (message.HasField(name) if field.has_presence else value):
        return None
    if field.enum_type is not None:
        found = field.enum_type.values_by_number.get(value)
        # The value names begin with the words of the enum's name.
        word = found.name.lower().split("_", sum(map(str.isupper, field.enum_type.name)))[-1] if found else ""
        return word if word in get_args(kind) else "unknown"
    if get_origin(kind) is tuple:
        return tuple(_value(each, get_args(kind)[0]) for each in value)
    return _value(value, kind)


def _value(value: Any, kind: type) -> object:  # noqa: ANN401 - of any field
    if kind is datetime:
        return utc_time(value)
    if kind is timedelta:
        return timedelta(milliseconds=min(value, timedelta.max // timedelta(milliseconds=1)))
    if isinstance(value, Protobuf):
        return read(kind, value)
    return value.hex() if kind is str and isinstance(value, bytes) else value
