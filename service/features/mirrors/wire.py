"""Converts the structs of mirrors to and from the messages of admin.proto that have the same field names."""

from functools import cache
from typing import Any, get_args

import msgspec
from google.protobuf.message import Message
from msgspec import Struct


def fields_of(value: Struct) -> dict[str, Any]:
    """Return the keyword arguments for a struct's message."""
    return {name: _plain(each) for name, each in msgspec.structs.asdict(value).items()}


def _plain(value: object) -> object:
    if isinstance(value, tuple):
        return list(map(_plain, value))
    return fields_of(value) if isinstance(value, Struct) else value


def struct_of[AnyStruct: Struct](kind: type[AnyStruct], message: Message) -> AnyStruct:
    """Return a message as a struct."""
    return kind(*[_typed(each, getattr(message, name)) for name, each in _types(kind).items()])


def _typed(kind: Any, value: Any) -> object:  # noqa: ANN401 - any field
    if isinstance(value, int | str | bytes):
        return value
    if isinstance(value, Message):
        return struct_of(kind, value)
    return tuple([_typed(get_args(kind)[0], each) for each in value])


@cache
def _types(kind: type[Struct]) -> dict[str, Any]:
    return {field.name: field.type for field in msgspec.structs.fields(kind)}
