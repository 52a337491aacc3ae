"""Makes result classes, and reads a protobuf message into one by the names and types of its fields.

| the field's type | is read from |
| --- | --- |
| `datetime`, `timedelta` | the field whose name has `_ms` appended |
| `str` | a string, or bytes as hexadecimal digits |
| `Literal` | an enum, by the last part of the value's name in lower case |
| `X | None` | as X; None if the field is absent or, where protobuf cannot tell, empty or zero |
| `tuple[X, ...]`, a result class | a repeated field, a message |
"""

import dataclasses
import functools
from collections.abc import Iterable
from datetime import datetime, timedelta
from types import NoneType
from typing import TYPE_CHECKING, Any, cast, dataclass_transform, get_args, get_origin, get_type_hints

from google.protobuf.message import Message as Protobuf

from tallymq.types import utc_time

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


_WIRE_NAMES = {"ack_offset": "floor_offset", "commit_index": "majority_index", "size_bytes": "record_bytes"}
_WIRE_NAMES |= {"backoff_min": "backoff_ms_min", "backoff_max": "backoff_ms_max", "time_to_drain": "drain_ms"}


@dataclass_transform(kw_only_default=True, frozen_default=True, field_specifiers=(dataclasses.field,))
def result[Result](kind: type[Result]) -> type[Result]:
    """Make a frozen dataclass. All share their comparison and repr: generating those would slow the CLI's start."""
    for name, method in (("__eq__", _equals), ("__hash__", _hash), ("__repr__", _repr)):
        setattr(kind, name, method)
    return dataclasses.dataclass(frozen=True, slots=True, kw_only=True, eq=False, repr=False)(kind)


def _values(self: DataclassInstance) -> tuple[object, ...]:
    return tuple(getattr(self, each.name) for each in dataclasses.fields(self) if each.compare)


def _equals(self: DataclassInstance, other: DataclassInstance) -> object:
    return _values(self) == _values(other) if type(other) is type(self) else NotImplemented


def _hash(self: DataclassInstance) -> int:
    return hash(_values(self))


def _repr(self: DataclassInstance) -> str:
    shown = (f"{each.name}={getattr(self, each.name)!r}" for each in dataclasses.fields(self) if each.repr)
    return f"{type(self).__name__}({', '.join(shown)})"


def read[Result](kind: type[Result], message: Protobuf, /, **given: object) -> Result:
    """Return a result with the `given` fields, and the others from the message."""
    hints = _hints(cast("type", kind))
    return kind(**given, **{name: _field(message, name, hint) for name, hint in hints if name not in given})


def read_all[Result](kind: type[Result], messages: Iterable[Protobuf]) -> list[Result]:
    """Return a result for each message."""
    return [read(kind, each) for each in messages]


@functools.cache
def _hints(kind: type) -> Iterable[tuple[str, Any]]:
    return get_type_hints(kind).items()


def _field(message: Protobuf, name: str, hint: Any) -> object:  # noqa: ANN401 - an annotation
    is_optional = NoneType in get_args(hint)
    kind = get_args(hint)[0] if is_optional else hint
    name = _WIRE_NAMES.get(name, f"{name}_ms" if kind in (datetime, timedelta) else name)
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
