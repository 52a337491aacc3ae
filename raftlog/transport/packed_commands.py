"""The commands of an entry of format 2: a MessagePack array, with each struct as an array of its fields in order.

Only the commands of plain message traffic are packed, because protobuf's cost matters only for them. Their tags and the
order of their fields are therefore stored data. A batch's `start` is ignored: the bodies follow in order.
"""

from collections.abc import Sequence
from functools import reduce
from operator import or_
from typing import Annotated, Any, get_args

import msgspec
from google.protobuf.descriptor import FieldDescriptor

from tallymq.proto import replicated_pb2
from tallymq.txn.model import commands

KINDS: frozenset[type[commands.BaseCommand]] = frozenset(
    (commands.Publish, commands.Prepare, commands.Decide, commands.Lease, commands.Acknowledge, commands.Expire)
)

_INTEGERS = {
    FieldDescriptor.CPPTYPE_UINT32: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)],
    FieldDescriptor.CPPTYPE_INT64: Annotated[int, msgspec.Meta(le=(1 << 63) - 1)],
    # MessagePack itself has no larger number.
    FieldDescriptor.CPPTYPE_UINT64: Annotated[int, msgspec.Meta(ge=0)],
    # A bit set, which protobuf stores as bytes.
    FieldDescriptor.CPPTYPE_STRING: Annotated[int, msgspec.Meta(ge=0)],
}


def _with_ranges(struct: type[msgspec.Struct]) -> type[msgspec.Struct]:
    """Return a struct like this one that takes only the integers that fit the fields of its protobuf message."""
    stored = getattr(replicated_pb2, struct.__name__).DESCRIPTOR.fields_by_name
    fields = []
    for field in msgspec.structs.fields(struct):
        kind: Any = (get_args(field.type) or (field.type,))[0]
        if kind is int:
            kind = _INTEGERS[stored[field.name].cpp_type]
        elif issubclass(kind, msgspec.Struct):
            kind = _with_ranges(kind)
        fields.append((field.name, tuple[kind, ...] if get_args(field.type) else kind))
    return msgspec.defstruct(struct.__name__, fields, tag=struct.__struct_config__.tag, array_like=True, gc=False)


def _decoder(structs: Sequence[type[msgspec.Struct]]) -> msgspec.msgpack.Decoder[Any]:
    union: Any = reduce(or_, structs)
    return msgspec.msgpack.Decoder(tuple[union, ...])


_encode = msgspec.msgpack.Encoder().encode
_decode = _decoder(list(KINDS)).decode
_check = _decoder([_with_ranges(struct) for struct in KINDS]).decode


def pack(joined: Sequence[commands.Command]) -> bytes | None:
    """Return the packed commands, or None if one is of another kind or has a value that does not fit."""
    if not KINDS.issuperset(map(type, joined)):
        return None
    try:
        packed = _encode(joined)
        # Unlike protobuf, the encoder takes any value, and an entry that cannot be applied stops every replica.
        _check(packed)
    except ValueError, TypeError, OverflowError:
        return None
    return packed


def unpack(packed: memoryview) -> tuple[commands.Command, ...]:
    """Return new commands, which nothing else refers to. Raises ValueError if they are malformed."""
    unpacked: tuple[commands.Command, ...] = _decode(packed)
    return unpacked
