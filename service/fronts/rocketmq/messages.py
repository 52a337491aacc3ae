"""Converts between RocketMQ's messages and the core's.

The message group is the key, and user properties are headers. What a record has no field for goes into the headers
that `OWN_HEADERS` lists, which other consumers see too.
"""

import hashlib
import re
from collections.abc import Sequence

from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.proto.broker_logic.batches import (
    HEADERS_MAX,
    PRIORITY_MAX,
    RECORD_BYTES_MAX,
    SEARCH_KEY_BYTES_MAX,
    SEARCH_KEYS_MAX,
    TAG_BYTES_MAX,
)
from tallymq.proto.broker_logic.rocketmq_properties import ALL_KEYS, DEAD_ATTEMPTS, HEADERS, ID, LONG_TAG, TYPE
from tallymq.service.core.simple.compression import decompressed
from tallymq.service.core.simple.model import Message, Received, StoredMessage
from tallymq.service.fronts.rocketmq.names import resource_of
from tallymq.service.fronts.rocketmq.status import Rejected

BORN_HOST = "rocketmq-born-host"
ENCODING, DELIVERY_TIME, TRACE = "rocketmq-body-encoding", "rocketmq-delivery-time-ms", "rocketmq-trace-context"
OWN_HEADERS = frozenset((TYPE, BORN_HOST, ENCODING, DELIVERY_TIME, TRACE, DEAD_ATTEMPTS, *HEADERS.values()))
COMPRESSION = "tallymq-compression"
"""The property of a message whose body the Python SDK compressed, and that is delivered as it is stored."""
PROPERTIES_MAX = HEADERS_MAX - 6
"""It leaves room for the headers that `decoded` usually adds."""
KEYS_MAX = 4_096
BODY_BYTES_MAX = RECORD_BYTES_MAX - (64 << 10)
"""It leaves room for the largest properties and keys."""
TIME_MS_MAX = 253_402_300_799_999
"""The end of the year 9999, and of protobuf's timestamps."""

CHECK_MARK = ":check"
"""Ends the transaction id in a check, because some clients do not say whether a decision answers one."""
MESSAGE_ID = re.compile(r"[!-~]{1,128}")
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_TYPES = {each: pb.MessageType.Name(each) for each in (pb.FIFO, pb.DELAY, pb.TRANSACTION, pb.PRIORITY)}
_TYPES_BY_NAME = {name: each for each, name in _TYPES.items()}


def milliseconds(given: Duration | Timestamp) -> int:
    """Return a duration or a Unix time in milliseconds. Unlike protobuf's own method, it accepts any values."""
    return given.seconds * 1_000 + given.nanos // 1_000_000


def duration(ms: int) -> Duration:
    """Return milliseconds as a duration."""
    return Duration(seconds=ms // 1_000, nanos=ms % 1_000 * 1_000_000)


def timestamp(ms: int) -> Timestamp:
    """Return Unix milliseconds as a timestamp."""
    return Timestamp(seconds=ms // 1_000, nanos=ms % 1_000 * 1_000_000)


def decoded(given: pb.Message, topic: str) -> Message:
    """Return the message to store. Raises Rejected; the core checks its own limits later."""
    system = given.system_properties
    _check_content(given)
    _check_type(system)
    headers = dict(given.user_properties)
    if not OWN_HEADERS.isdisjoint(headers):
        raise Rejected(pb.ILLEGAL_MESSAGE_PROPERTY_KEY, f"The property {min(OWN_HEADERS & {*headers})} is reserved.")
    delivery_ms = milliseconds(system.delivery_timestamp) if system.HasField("delivery_timestamp") else 0
    if not 0 <= delivery_ms <= TIME_MS_MAX:
        raise Rejected(pb.ILLEGAL_DELIVERY_TIME, "The delivery time must be between 1970 and a year from now.")
    own = (
        (ID, system.message_id),
        (TYPE, _TYPES.get(system.message_type)),
        (BORN_HOST, system.born_host),
        (ENCODING, "gzip" if system.body_encoding == pb.GZIP else ""),
        (DELIVERY_TIME, str(delivery_ms or "")),
        (TRACE, system.trace_context),
    )
    headers.update([(name, value) for name, value in own if value])
    priority, born_ms = min(system.priority, PRIORITY_MAX), _time_or(milliseconds(system.born_timestamp), 0)
    tag, keys = fitted(system.tag, system.keys, headers)
    return Message(topic, given.body, system.message_group, tag, headers, delivery_ms, priority, keys, born_ms)


def fitted(tag: str, keys: Sequence[str], headers: dict[str, str]) -> tuple[str, Sequence[str]]:
    """Return the tag and the search keys for a record, and add to `headers` what does not fit there."""
    if len(tag.encode()) > TAG_BYTES_MAX:
        tag, headers[LONG_TAG] = "", tag
    fitting = [each for each in keys[:SEARCH_KEYS_MAX] if len(each.encode()) <= SEARCH_KEY_BYTES_MAX]
    if len(fitting) < len(keys):
        headers[ALL_KEYS] = " ".join(keys)
    return tag, fitting


def _check_content(given: pb.Message) -> None:
    system, size = given.system_properties, len(given.body)
    if not size:
        raise Rejected(pb.MESSAGE_BODY_EMPTY, "The body is empty.")
    if size > BODY_BYTES_MAX:
        raise Rejected(pb.MESSAGE_BODY_TOO_LARGE, f"The body has {size} bytes; at most {BODY_BYTES_MAX} are allowed.")
    if len(given.user_properties) > PROPERTIES_MAX:
        raise Rejected(pb.MESSAGE_PROPERTIES_TOO_LARGE, f"A message has at most {PROPERTIES_MAX} properties.")
    if not MESSAGE_ID.fullmatch(system.message_id):
        raise Rejected(pb.ILLEGAL_MESSAGE_ID, "The message id must have 1 to 128 ASCII characters, without spaces.")
    if system.tag and (_is_illegal(system.tag) or "|" in system.tag):
        raise Rejected(pb.ILLEGAL_MESSAGE_TAG, "A tag must not be blank, or contain | or a control character.")
    if len(system.keys) > KEYS_MAX:
        raise Rejected(pb.ILLEGAL_MESSAGE_KEY, f"A message has at most {KEYS_MAX} keys.")
    if any(map(_is_illegal, system.keys[:HEADERS_MAX])):
        raise Rejected(pb.ILLEGAL_MESSAGE_KEY, "A key must not be blank, or contain a control character.")
    if system.message_group and _is_illegal(system.message_group):
        raise Rejected(pb.ILLEGAL_MESSAGE_GROUP, "A message group must not be blank, or contain a control character.")
    if system.priority < 0 or system.body_encoding not in (pb.ENCODING_UNSPECIFIED, pb.IDENTITY, pb.GZIP):
        raise Rejected(pb.BAD_REQUEST, "The priority is negative, or the body encoding is unknown.")


def _check_type(system: pb.SystemProperties) -> None:
    kind = system.message_type
    if kind == pb.LITE or system.lite_topic:
        raise Rejected(pb.NOT_IMPLEMENTED, "TallyMQ has no lite topics.")
    if kind not in _TYPES and kind not in (pb.MESSAGE_TYPE_UNSPECIFIED, pb.NORMAL):
        raise Rejected(pb.BAD_REQUEST, f"The message type {kind} is unknown.")
    if kind == pb.FIFO and not system.message_group:
        raise Rejected(pb.ILLEGAL_MESSAGE_GROUP, "A FIFO message needs a message group.")
    if kind == pb.DELAY and not system.HasField("delivery_timestamp"):
        raise Rejected(pb.ILLEGAL_DELIVERY_TIME, "A delayed message needs a delivery time.")


def _is_illegal(text: str) -> bool:
    return not text.strip() or _CONTROL.search(text) is not None


def _time_or(ms: int, default_ms: int) -> int:
    return ms if 0 < ms <= TIME_MS_MAX else default_ms


def encoded(stored: StoredMessage, stored_ms: int) -> pb.Message:
    """Return a stored message, whichever API has sent it."""
    headers = stored.headers
    properties = {name: value for name, value in headers.items() if name not in OWN_HEADERS}
    body = decompressed(stored) if stored.compression else stored.body
    if body is None:
        body, properties[COMPRESSION] = stored.body, stored.compression
    delivery = headers.get(DELIVERY_TIME, "")
    delivery_ms = _time_or(int(delivery), 0) if re.fullmatch(r"[0-9]{1,15}", delivery) else 0
    system = pb.SystemProperties(
        tag=stored.tag or headers.get(LONG_TAG),
        keys=headers[ALL_KEYS].split(" ") if ALL_KEYS in headers else stored.extras.keys,
        message_id=headers.get(ID) or stored.id,
        body_digest=pb.Digest(type=pb.MD5, checksum=hashlib.md5(body, usedforsecurity=False).hexdigest().upper()),
        body_encoding=pb.GZIP if headers.get(ENCODING) == "gzip" else pb.IDENTITY,
        message_type=_TYPES_BY_NAME.get(headers.get(TYPE, ""), pb.NORMAL),
        born_timestamp=timestamp(_time_or(stored.extras.born_time_ms, stored_ms)),
        born_host=headers.get(BORN_HOST),
        store_timestamp=timestamp(stored_ms),
        delivery_timestamp=timestamp(delivery_ms) if delivery_ms else None,
        message_group=stored.key or None,
        trace_context=headers.get(TRACE),
    )
    return pb.Message(topic=resource_of(stored.topic), user_properties=properties, system_properties=system, body=body)


def delivered(received: Received, handle: str) -> pb.Message:
    """Return a leased message with this receipt handle."""
    message = encoded(received, received.visible_time_ms)
    system = message.system_properties
    system.receipt_handle, system.delivery_attempt = handle, received.attempt
    system.queue_id, system.queue_offset = received.queue, received.offset
    if received.priority or system.message_type == pb.PRIORITY:
        system.priority = received.priority
    if received.key_hash and system.message_type == pb.NORMAL:
        system.message_type = pb.FIFO
    return message
