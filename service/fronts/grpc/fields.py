"""Whether a request is one of ours: no larger than these are, and saying each thing once.

The wire format lets a singular field stand twice, and readers then differ. The cheap test comes first: a message that
repeats nothing is exactly as long as the parsed message encoded again. Only when lengths differ is the request walked
field by field.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message

from tallymq.proto import frames_pb2
from tallymq.service.core.errors import Refused
from tallymq.service.core.produce.batches import BATCHES_MAX

_Message = TypeVar("_Message", bound=Message)

RECEIVE_BYTES_MAX = 8 << 20
"""Twice what a frame may have, so that a frame somewhat too large is refused by name instead of by the library."""
REQUEST_BYTES_MAX = 1 << 20
"""Of a request without records, three times what the largest takes: 1,024 ranges with the longest names."""
WAITING_REQUEST_BYTES_MAX = 4 << 10
"""Of a request that may wait for something to come: thousands lie in memory, with all that a client put into them."""

FIELDS_MAX = 1 << 16
"""Looked at in one request. No request of ours has two thirds of it: the most has a frame with a length and a delivery
time for each of 16,384 records, in lists that are not packed."""

ITEMS_MAX = 2_048
"""Fields of a request itself, and of what it has once. No request of ours has two thirds of it: the most has a frame
of 256 batches with 1,024 participants."""
CROWDED_BYTES = 1 << 16
"""Requests of more are looked at for their items before they are parsed: for millions that alone takes a second."""

_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5
_VARINT_BITS_MAX = 70


def no_singles(_message: Message) -> int:
    """Return 0: for types without packed lists."""
    return 0


def decode(
    message_type: type[_Message],
    raw: bytes,
    singles: Callable[[_Message], int] = no_singles,
    bytes_max: int = REQUEST_BYTES_MAX,
) -> _Message:
    """Return `raw` parsed; raises Refused MALFORMED_REQUEST or REPEATED_FIELD.

    `singles` counts the packed lists of one item. Such a list may legally be written a byte shorter than canonical,
    and a repetition takes two bytes or more: with two such lists the test of lengths could be deceived.
    """
    if len(raw) > bytes_max:
        raise Refused("MALFORMED_REQUEST", f"{len(raw)} bytes, at most {bytes_max} are allowed")
    if len(raw) > CROWDED_BYTES:
        _refuse_crowd(message_type.DESCRIPTOR, raw)
    try:
        message = message_type.FromString(raw)
    except DecodeError:
        raise Refused("MALFORMED_REQUEST", f"not a {message_type.DESCRIPTOR.name}") from None
    if message.ByteSize() != len(raw) or singles(message) > 1:
        refuse_repeated(message_type.DESCRIPTOR, raw)
    return message


def singles_of_frame(request: frames_pb2.PublishRequest | frames_pb2.PrepareRequest) -> int:
    """Return how many packed lists of a frame have one item."""
    return _singles(request.batches)


def singles_of_produce(request: frames_pb2.ProduceRequest) -> int:
    """Return how many packed lists of a frame on a stream have one item."""
    kind = request.WhichOneof("request")
    return 0 if kind is None or kind == "decide" else _singles(getattr(request, kind).batches)


def _singles(batches: Sequence[frames_pb2.Batch]) -> int:
    # A frame of more is refused whatever they are, and may have millions.
    headers = [batch.header for batch in batches[:BATCHES_MAX]]
    return sum((len(each.record_lengths) == 1) + (len(each.delivery_times_ms) == 1) for each in headers)


def _refuse_crowd(descriptor: Any, raw: bytes) -> None:  # noqa: ANN401 - two classes
    try:
        _count_items(descriptor, memoryview(raw), ITEMS_MAX)
    except IndexError:
        raise Refused("MALFORMED_REQUEST", f"not a {descriptor.name}") from None


def _count_items(descriptor: Any, raw: memoryview, left: int) -> int:  # noqa: ANN401 - two classes
    """Return how many more there may be after those of `raw`; raises Refused if these are too many already."""
    for number, wire_type, start, end in _walk(raw):
        if left == 0:
            raise Refused("MALFORMED_REQUEST", f"more than {ITEMS_MAX} items")
        left -= 1
        field = descriptor.fields_by_number.get(number)
        is_one = field is not None and field.message_type is not None and not field.is_repeated
        if is_one and wire_type == _BYTES:
            left = _count_items(field.message_type, raw[start:end], left)
    return left


def refuse_repeated(descriptor: Any, raw: bytes) -> None:  # noqa: ANN401 - two classes
    """Raise Refused REPEATED_FIELD if a singular field of `raw`, or of a message within it, stands twice.

    Raises Refused MALFORMED_REQUEST if there are more fields than any request has.
    """
    _look_through(descriptor, raw, FIELDS_MAX)


def _look_through(descriptor: Any, raw: bytes, left: int) -> int:  # noqa: ANN401 - two classes
    """Look for what stands twice in at most `left` fields; return how many may be looked at after these."""
    seen: set[str] = set()
    for number, wire_type, start, end in _walk(raw):
        if left == 0:
            raise Refused("MALFORMED_REQUEST", f"more than {FIELDS_MAX} fields")
        left -= 1
        field = descriptor.fields_by_number.get(number)
        if field is None:
            continue
        if not field.is_repeated:
            _note(field, seen)
        if field.message_type is not None and wire_type == _BYTES and not _holds_records(field):
            left = _look_through(field.message_type, raw[start:end], left)
    return left


def _note(field: FieldDescriptor, seen: set[str]) -> None:
    """Count members of one oneof as one field."""
    slot = "oneof " + field.containing_oneof.name if field.containing_oneof is not None else field.name
    if slot in seen:
        raise Refused("REPEATED_FIELD", field.name)
    seen.add(slot)


def _holds_records(field: FieldDescriptor) -> bool:
    return field.message_type is not None and field.message_type.name == "RecordBatch"


def _walk(raw: bytes | memoryview) -> Iterator[tuple[int, int, int, int]]:
    """Yield number, wire type, and where the value lies, of each field of a message.

    Of one that cannot be parsed, some: then it may raise Refused MALFORMED_REQUEST or IndexError.
    """
    position = 0
    while position < len(raw):
        tag, position = _varint(raw, position)
        wire_type = tag & 7
        start = position
        if wire_type == _VARINT:
            _, position = _varint(raw, position)
        elif wire_type == _FIXED64:
            position += 8
        elif wire_type == _BYTES:
            length, start = _varint(raw, position)
            position = start + length
        elif wire_type == _FIXED32:
            position += 4
        else:
            raise Refused("MALFORMED_REQUEST", "groups are not used here")
        yield tag >> 3, wire_type, start, position


def _varint(raw: bytes | memoryview, position: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = raw[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
        shift += 7
        if shift == _VARINT_BITS_MAX:
            raise Refused("MALFORMED_REQUEST", "a number without an end")
