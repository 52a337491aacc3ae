"""Decodes protobuf requests, rejecting oversized ones and those that repeat a singular field.

The wire format allows a singular field to occur twice, and parsers then disagree. The cheap test comes first: without
repetition, a request is exactly as long as its re-encoding. It is walked field by field only if the lengths differ.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message

from tallymq.proto import frames_pb2
from tallymq.proto.broker_logic.batches import BATCHES_MAX
from tallymq.proto.broker_logic.validation import FEWER_MESSAGES, REASON_BYTES_MAX
from tallymq.service.core.errors import Error, Refused, clipped
from tallymq.service.core.simple.model import MESSAGES_MAX

RECEIVE_BYTES_MAX = 8 << 20
"""Twice the frame limit, so that a slightly oversized frame gets our error instead of the library's."""
REQUEST_BYTES_MAX = 1 << 20
"""For requests without records: three times the largest, which has 1,024 ranges with the longest names."""
WAITING_REQUEST_BYTES_MAX = 4 << 10
"""For requests that may wait. Thousands stay in memory, including any unknown fields that clients added."""
READ_REQUEST_BYTES_MAX = 24 << 10
"""The same for a broadcast read, which also carries a cursor."""

FIELDS_MAX = 1 << 16
"""Fields walked per request. The largest valid one has under two thirds of this: a frame with unpacked lists of lengths
and delivery times for 16,384 records."""

ITEMS_MAX = 2_048
"""Fields of a request and of its singular submessages. The largest valid request has under two thirds of this: a frame
of 256 batches with 1,024 participants."""
PRECOUNT_BYTES = 1 << 16
"""The items of larger requests are counted before parsing, because parsing millions would take a second."""

_REASON_PATHS = {
    "NackRequest": ("reason",),
    "NegativeAcknowledgeRequest": ("reason",),
    "SubscribeRequest": ("negative_acknowledge", "reason"),
    "DecideTransactionRequest": ("reason",),
}
"""The fields that only describe a failure, by request. Neither their size nor their encoding may fail a request."""

_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5
_VARINT_BITS_MAX = 70


def no_singles(_message: Message) -> int:
    """Return 0, for message types without packed lists."""
    return 0


def decode[AnyMessage: Message](
    message_type: type[AnyMessage],
    raw: bytes,
    singles: Callable[[AnyMessage], int] = no_singles,
    bytes_max: int = REQUEST_BYTES_MAX,
) -> AnyMessage:
    """Parse `raw`. Raises Refused MALFORMED_REQUEST or REPEATED_FIELD.

    `singles` counts the packed lists with one item. Such a list may validly be encoded one byte shorter than canonical,
    and a repeated field adds at least two bytes, so two such lists could defeat the length test.
    """
    if len(raw) > bytes_max and len(raw := _with_clean_reason(message_type.DESCRIPTOR, raw)) > bytes_max:
        raise Refused(Error.MALFORMED_REQUEST, f"{len(raw)} bytes, at most {bytes_max} are allowed")
    if len(raw) > PRECOUNT_BYTES:
        _check_item_count(message_type.DESCRIPTOR, raw)
    try:
        message = message_type.FromString(raw)
    except DecodeError:
        if (cleaned := _with_clean_reason(message_type.DESCRIPTOR, raw)) != raw:
            return decode(message_type, cleaned, singles, bytes_max)
        raise Refused(Error.MALFORMED_REQUEST, f"not a {message_type.DESCRIPTOR.name}") from None
    if message.ByteSize() != len(raw) or singles(message) > 1:
        refuse_repeated(message_type.DESCRIPTOR, raw)
    return message


def _with_clean_reason(descriptor: Any, raw: bytes) -> bytes:  # noqa: ANN401 - two classes
    """Return a request with its reason clipped and made valid UTF-8, or unchanged if no reason is found in it."""
    path = _REASON_PATHS.get(descriptor.name)
    try:
        return raw if path is None else _clean_field(descriptor, raw, path)
    except IndexError, Refused:
        return raw


def _clean_field(descriptor: Any, raw: bytes, path: Sequence[str]) -> bytes:  # noqa: ANN401 - two classes
    field, previous_end = descriptor.fields_by_name[path[0]], 0
    for number, wire_type, start, end in islice(_walk(raw), ITEMS_MAX):
        if number == field.number and wire_type == _BYTES and end <= len(raw):
            if path[1:]:
                value = _clean_field(field.message_type, raw[start:end], path[1:])
            else:
                text = raw[start : min(end, start + 2 * REASON_BYTES_MAX)].decode(errors="replace")
                value = clipped(text, REASON_BYTES_MAX).encode()
            head = _encode_varint(number << 3 | _BYTES) + _encode_varint(len(value))
            return raw[:previous_end] + head + value + raw[end:]
        previous_end = end
    return raw


def singles_of_frame(request: frames_pb2.PublishRequest | frames_pb2.PrepareRequest) -> int:
    """Return how many packed lists of a frame have one item."""
    return _singles(request.batches or _nested(request))


def singles_of_produce(request: frames_pb2.ProduceRequest) -> int:
    """Return how many packed lists of a frame on a stream have one item."""
    kind = request.WhichOneof("request")
    if kind is None or kind == "decide":
        return 0
    frame = getattr(request, kind)
    return _singles(frame.batches or _nested(frame))


def _nested(request: frames_pb2.PublishRequest | frames_pb2.PrepareRequest) -> Sequence[frames_pb2.Batch]:
    if isinstance(request, frames_pb2.PrepareRequest):
        return []
    return request.shipment.batches or [request.idempotent.batch]


def _singles(batches: Sequence[frames_pb2.Batch]) -> int:
    # A frame with more batches is rejected anyway, and may have millions.
    headers = [batch.header for batch in batches[:BATCHES_MAX]]
    return sum((len(each.record_lengths) == 1) + (len(each.delivery_times_ms) == 1) for each in headers)


def _check_item_count(descriptor: Any, raw: bytes) -> None:  # noqa: ANN401 - two classes
    try:
        _count_items(descriptor, memoryview(raw), ITEMS_MAX)
    except IndexError:
        raise Refused(Error.MALFORMED_REQUEST, f"not a {descriptor.name}") from None
    except Refused as error:
        if descriptor.name != "PrepareTransactionRequest":
            raise
        hint = f"A transaction has at most {MESSAGES_MAX:,} messages. Nothing was stored. {FEWER_MESSAGES}"
        raise error.amended(hint=hint) from None


def _count_items(descriptor: Any, raw: memoryview, left: int) -> int:  # noqa: ANN401 - two classes
    """Count the items of `raw` against the budget `left` and return the rest. Raises Refused if it runs out."""
    for number, wire_type, start, end in _walk(raw):
        if left == 0:
            raise Refused(Error.MALFORMED_REQUEST, f"more than {ITEMS_MAX} items")
        left -= 1
        field = descriptor.fields_by_number.get(number)
        is_one = field is not None and field.message_type is not None and not field.is_repeated
        if is_one and wire_type == _BYTES:
            left = _count_items(field.message_type, raw[start:end], left)
    return left


def refuse_repeated(descriptor: Any, raw: bytes) -> None:  # noqa: ANN401 - two classes
    """Raise Refused REPEATED_FIELD if a singular field occurs twice in `raw` or in a nested message.

    Raises Refused MALFORMED_REQUEST if there are more than `FIELDS_MAX` fields.
    """
    _find_repeated(descriptor, raw, FIELDS_MAX)


def _find_repeated(descriptor: Any, raw: bytes, left: int) -> int:  # noqa: ANN401 - two classes
    """Look for repeated singular fields within a budget of `left` fields. Return the rest of the budget."""
    seen: set[str] = set()
    for number, wire_type, start, end in _walk(raw):
        if left == 0:
            raise Refused(Error.MALFORMED_REQUEST, f"more than {FIELDS_MAX} fields")
        left -= 1
        field = descriptor.fields_by_number.get(number)
        if field is None:
            continue
        if not field.is_repeated:
            _note(field, seen)
        if field.message_type is not None and wire_type == _BYTES and not _holds_records(field):
            left = _find_repeated(field.message_type, raw[start:end], left)
    return left


def _note(field: FieldDescriptor, seen: set[str]) -> None:
    """Record a field as seen. The members of a oneof count as one field."""
    slot = "oneof " + field.containing_oneof.name if field.containing_oneof is not None else field.name
    if slot in seen:
        raise Refused(Error.REPEATED_FIELD, field.name)
    seen.add(slot)


def _holds_records(field: FieldDescriptor) -> bool:
    return field.message_type is not None and field.message_type.name == "RecordBatch"


def _walk(raw: bytes | memoryview) -> Iterator[tuple[int, int, int, int]]:
    """Yield the number, the wire type, and the start and end of the value of each field.

    For a malformed message it may yield some fields and then raise Refused MALFORMED_REQUEST or IndexError.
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
            raise Refused(Error.MALFORMED_REQUEST, "protobuf groups are not supported")
        yield tag >> 3, wire_type, start, position


def _encode_varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + _encode_varint(value >> 7)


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
            raise Refused(Error.MALFORMED_REQUEST, "unterminated varint")
