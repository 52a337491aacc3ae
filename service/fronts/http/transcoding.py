"""Derives JSON types from the descriptors of proto/admin.proto, and converts between them and protobuf.

Unlike protobuf's own JSON mapping, it writes ids in hex as the CLI does, 64-bit integers as numbers, enums as short
lower-case words, and records in the readable form of the messaging routes. See `json_numbers` for large integers.
"""

import re
from collections.abc import Collection
from functools import cache
from importlib.resources import files
from typing import Annotated, Any, Literal

import msgspec
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from msgspec import UNSET, Meta, Struct, UnsetType

from tallymq.proto import messaging_pb2
from tallymq.proto.json_numbers import STRING_FORMS
from tallymq.service.core.errors import Error, Refused
from tallymq.service.fronts.admin.handlers import snake_case
from tallymq.service.fronts.http.messages import Content, StringForm, body_fields
from tallymq.service.fronts.http.problems import malformed
from tallymq.service.fronts.http.routes import Arguments, UInt32, UInt63

Descriptor = Any
"""A descriptor of a message, field or enum. Each has two classes, depending on protobuf's implementation."""

_REQUEST_SCALARS = {
    FieldDescriptor.CPPTYPE_BOOL: bool,
    FieldDescriptor.CPPTYPE_STRING: str,
    FieldDescriptor.CPPTYPE_UINT32: UInt32,
    FieldDescriptor.CPPTYPE_UINT64: UInt63,
    FieldDescriptor.CPPTYPE_INT64: UInt63,
}
_HEX_TYPES = (FieldDescriptor.TYPE_BYTES, FieldDescriptor.TYPE_FIXED64)
_RECORD = messaging_pb2.Record.DESCRIPTOR
_COMPRESSIONS = {messaging_pb2.COMPRESSION_ZSTD: "zstd", messaging_pb2.COMPRESSION_LZ4: "lz4"}
_GRPC_ONLY = frozenset(
    ("with_topics", "read_topics", "more_message_ids", "selected_ids", "lists_ids", "further_queues", "further_replies")
)
"""The fields with which the command line saves calls. The HTTP API does not have them."""
_DECLARATION = re.compile(r"((?:^ *//.*\n)+)(?:(?:message|enum|service) (\w+)| +rpc (\w+)|.* (\w+) = \d+;)", re.M)


@cache
def comments() -> dict[str, str]:
    """Return the comments of admin.proto, which descriptors lack, by `Message`, `Message.field` or `Admin.Method`."""
    found, owner = {}, ""
    source = files("tallymq.proto").joinpath("admin.proto").read_text(encoding="utf-8")
    for comment, declared, method, member in _DECLARATION.findall(source):
        owner = declared or owner
        found[declared or f"{owner}.{method or member}"] = " ".join(comment.replace("//", "").split())
    return found


@cache
def fields_of(descriptor: Descriptor) -> list[Descriptor]:
    """Return the fields of a message that its JSON form has."""
    return [each for each in descriptor.fields if each.name not in _GRPC_ONLY]


def request_type(name: str, fields: Collection[Descriptor], required: Collection[str] = ()) -> type[Struct]:
    """Return the JSON type that holds these fields of a request."""
    members = [
        (each.name, _described(each, _request_field_type(each)), msgspec.NODEFAULT if each.name in required else UNSET)
        for each in fields
    ]
    members += [(STRING_FORMS[each.name], StringForm, UNSET) for each in fields if each.name in STRING_FORMS]
    return msgspec.defstruct(name, members, bases=(Arguments,), kw_only=True)


@cache
def reply_type(descriptor: Descriptor) -> type[Struct]:
    """Return the JSON type of a message in a reply."""
    if descriptor is _RECORD:
        return Content
    members = [(each.name, _described(each, _reply_field_type(each))) for each in fields_of(descriptor)]
    members += [(STRING_FORMS[each.name], StringForm) for each in descriptor.fields if each.name in STRING_FORMS]
    return msgspec.defstruct(descriptor.name, members, namespace={"__doc__": comments().get(descriptor.name)})


def fill(message: Message, given: Struct) -> None:
    """Set the fields of a request that the caller gave. Raises Refused."""
    for name, value in _values(given).items():
        field: Descriptor = message.DESCRIPTOR.fields_by_name[name]
        if value is UNSET:
            continue
        if field.is_repeated and field.message_type is None:
            getattr(message, name).extend(value)
        elif field.is_repeated:
            for each in value:
                fill(getattr(message, name).add(), each)
        elif field.message_type is not None:
            getattr(message, name).SetInParent()
            fill(getattr(message, name), value)
        elif field.enum_type is not None:
            setattr(message, name, {word: number for number, word in _words(field.enum_type).items()}[value])
        else:
            setattr(message, name, _from_hex(name, value) if field.type == field.TYPE_BYTES else value)


def _values(given: Struct) -> dict[str, Any]:
    """Return the fields of a request, with each string form in the place of its number. Raises Refused."""
    values = msgspec.structs.asdict(given)
    for name, string_form in STRING_FORMS.items():
        if (text := values.pop(string_form, UNSET)) is UNSET:
            continue
        if text.endswith("\n") or int(text) >= 2**63:
            raise malformed(f"{string_form} is not a number below 2^63")
        # A program that sends back a reply with another number may not know the string form.
        if values[name] is UNSET or float(values[name]) == float(text):
            values[name] = int(text)
    return values


def to_json(message: Any) -> object:  # noqa: ANN401 - any protobuf message
    """Return a message as `reply_type` describes it."""
    if message.DESCRIPTOR is _RECORD:
        return Content(**record_fields(message))
    reply: dict[str, object] = {}
    for field in fields_of(message.DESCRIPTOR):
        value = getattr(message, field.name)
        if field.is_repeated:
            reply[field.name] = [_value_to_json(field, each) for each in value]
        else:
            is_absent = field.message_type is not None and not message.HasField(field.name)
            reply[field.name] = None if is_absent else _value_to_json(field, value)
        if field.name in STRING_FORMS:
            reply[STRING_FORMS[field.name]] = str(value)
    return reply


def record_fields(record: messaging_pb2.Record) -> dict[str, Any]:
    """Return a record as the fields of `Content`."""
    return {
        "key": record.key.decode(errors="replace"),
        "tag": record.tag,
        "headers": {header.name: header.value.decode(errors="replace") for header in record.headers},
        "compression": _COMPRESSIONS.get(record.compression, ""),
        **body_fields(record.body),
    }


def _value_to_json(field: Descriptor, value: Any) -> object:  # noqa: ANN401 - depends on the field
    if field.message_type is not None:
        return to_json(value)
    if field.enum_type is not None:
        return _words(field.enum_type)[value]
    if field.type in _HEX_TYPES:
        # A fixed64 is a random number, which a JSON number would round in most languages.
        return value.hex() if isinstance(value, bytes) else f"{value:016x}"
    return value


def _request_field_type(field: Descriptor) -> Any:  # noqa: ANN401 - a type
    if field.is_repeated:
        if field.type in (field.TYPE_STRING, field.TYPE_UINT64):
            return list[_REQUEST_SCALARS[field.cpp_type]]  # type: ignore[valid-type]
        assert field.message_type is not None, "the lists of requests hold strings, offsets or messages"
        return list[_nested_request_type(field.message_type)]  # type: ignore[misc]
    if field.message_type is not None:
        return _nested_request_type(field.message_type) | UnsetType
    if field.enum_type is not None:
        return Literal[tuple(_words(field.enum_type).values())]
    return _REQUEST_SCALARS[field.cpp_type]


@cache
def _nested_request_type(descriptor: Descriptor) -> type[Struct]:
    return request_type(f"New{descriptor.name}", descriptor.fields)


def _reply_field_type(field: Descriptor) -> Any:  # noqa: ANN401 - a type
    kind: Any
    if field.message_type is not None:
        kind = reply_type(field.message_type) if field.is_repeated else reply_type(field.message_type) | None
    elif field.enum_type is not None:
        kind = Literal[tuple(_words(field.enum_type).values())]
    elif field.type in _HEX_TYPES or field.type == field.TYPE_STRING:
        kind = str
    else:
        kind = {field.TYPE_BOOL: bool, field.TYPE_UINT32: UInt32}.get(field.type, int)
    return list[kind] if field.is_repeated else kind


def _described(field: Descriptor, kind: Any) -> Any:  # noqa: ANN401 - a type
    text = comments().get(f"{field.containing_type.name}.{field.name}", "")
    text += " Written in hexadecimal digits." if field.type in _HEX_TYPES else ""
    return Annotated[kind, Meta(description=text.strip())] if text else kind


@cache
def _words(enum: Descriptor) -> dict[int, str]:
    """Return the word for each value of an enum: `in_doubt` for TRANSACTION_STATE_IN_DOUBT."""
    prefix = snake_case(enum.name) + "_"
    return {value.number: value.name.lower().removeprefix(prefix) for value in enum.values}


def _from_hex(name: str, text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError:
        if name.endswith("_id"):
            hint = "Use the 32 hexadecimal digits of an `id` or of `message_ids`."
            raise Refused(Error.ILLEGAL_ID, f"{name} is not hexadecimal", hint=hint) from None
        raise Refused(Error.OUT_OF_RANGE, f"{name} is not the `next` of a page") from None
