"""Validates and encodes each message before it is batched.

Any record that the broker would reject is rejected here, with the same error, so that one caller's bad record cannot
fail a frame that it shares with others.
"""

import re
import secrets
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Never

import xxhash

from tallymq._base.compression import compress, plain_body
from tallymq._base.encoding import encode_body
from tallymq.exceptions import ConfigurationError, refusal_error
from tallymq.proto import messaging_pb2
from tallymq.proto.headers import RELAYED_HEADER, RESERVED_HEADERS, content_hash, header_of
from tallymq.proto.refusals import Error
from tallymq.proto.request_ids import REQUEST_ID_BYTES_MAX, fingerprint
from tallymq.types import CONTENT_TYPE, Body, Encoder, Headers, MessageOptions, Receipt, utc_time

KEY_BYTES_MAX = 1_024
TAG_BYTES_MAX = 255
SEARCH_KEYS_MAX = 16
HEADERS_MAX = 128
NAME_BYTES_MAX = 255
HEADER_BYTES_MAX = 32 * 1024
PRIORITY_MAX = 9
RECORD_BYTES_MAX = 4_128_768 - 8
"""The size limit of a batch, less the protobuf tag and length prefix of its only record."""
DELIVERY_AHEAD_MAX = timedelta(days=366)
_NAME = re.compile(r"[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)?")


@dataclass(frozen=True, slots=True)
class Outgoing:
    """A validated message, ready for batching. `record` is an encoded tallymq.v1.Record."""

    topic: str
    key: bytes
    record: bytes
    delivery_time_ms: int = 0
    request_id: str = ""
    fingerprint: bytes = b""


def check_name(name: str, what: str) -> str:
    """Return the name, or raise IllegalName."""
    if len(name) > NAME_BYTES_MAX or _NAME.fullmatch(name) is None:
        raise refusal_error(Error.ILLEGAL_NAME, f"{what} {name!r} is not a legal name.")
    return name


def published(arguments: tuple[Any, ...], options: Mapping[str, object], *, immediate: bool) -> tuple[Any, str, Any]:
    """Split the positional arguments of publish() into session (or None), topic and body. Raises TypeError."""
    *session, topic, body = arguments if len(arguments) in {2, 3} else (None, None)
    # Reject a session of None: the message would be sent at once instead of with a commit.
    is_valid = isinstance(topic, str) and not any(each is None or isinstance(each, str) for each in session)
    if not is_valid or not options.keys().isdisjoint({"session", "topic", "body"}):
        raise TypeError(
            "publish() takes (topic, body) or (db, topic, body) by position, and everything else by "
            'keyword: publish("transfers", body, key="it").'
        )
    if immediate and session:
        raise TypeError("publish(db, topic, body) waits for the commit: leave out db or immediate=True.")
    return session[0] if session else None, topic, body


def _text(value: object, what: str) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{what} is a string, not {type(value).__name__}: write str(...).")
    return value


def _as_bytes(value: object, what: str) -> bytes:
    """Convert a string or bytes to bytes. Raises TypeError for anything else: bytes(3) would give three zeros."""
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if not isinstance(value, str):
        raise TypeError(f"{what} is a string or bytes, not {type(value).__name__}: write str(...).")
    return value.encode("utf-8")


def outgoing(
    topic: str,
    body: Body,
    compression: str | None = None,
    encoder: Encoder | None = None,
    /,
    *,
    key: str | bytes = b"",
    tag: str = "",
    keys: Sequence[str] = (),
    headers: Headers | None = None,
    priority: int = 0,
    deliver_at: datetime | None = None,
    delay: timedelta | None = None,
    **unknown: Never,
) -> Outgoing:
    """Validate and encode one message. Raises TypeError, or the error that the broker would return."""
    if unknown:
        valid = ", ".join(MessageOptions.__annotations__)
        raise TypeError(f"Unknown argument {min(unknown)!r}. Beside the call's own, a message takes {valid}.")
    check_name(topic, "Topic")
    payload, content_type = encode_body(body, encoder)
    key_bytes = _as_bytes(key, "A key")
    if len(key_bytes) > KEY_BYTES_MAX:
        raise refusal_error(Error.KEY_TOO_LONG)
    if len(_text(tag, "A tag").encode("utf-8")) > TAG_BYTES_MAX:
        raise refusal_error(Error.TAG_TOO_LONG)
    if isinstance(keys, str | bytes):
        raise TypeError(f"keys are several strings: write keys=[{keys!r}].")
    if len(keys) > SEARCH_KEYS_MAX or any(
        not 1 <= len(_text(each, "Each of keys").encode("utf-8")) <= NAME_BYTES_MAX for each in keys
    ):
        raise refusal_error(Error.ILLEGAL_SEARCH_KEYS)
    if not 0 <= priority <= PRIORITY_MAX:
        raise refusal_error(Error.ILLEGAL_RECORD, f"Priority is 0 to {PRIORITY_MAX}, not {priority}.")
    record = messaging_pb2.Record(
        key=key_bytes,
        tag=tag,
        keys=keys,
        headers=_headers(headers, content_type),
        body=payload,
        priority=priority,
        born_time_ms=time.time_ns() // 1_000_000,
    )
    if compression:
        compress(record, compression)
    encoded = record.SerializeToString()
    if len(encoded) > RECORD_BYTES_MAX:
        raise refusal_error(Error.BATCH_TOO_LARGE, f"The message is {len(encoded)} bytes; at most {RECORD_BYTES_MAX}.")
    return Outgoing(topic, key_bytes, encoded, _delivery_time_ms(deliver_at, delay))


def with_request_id(message: Outgoing, request_id: str, session: object) -> Outgoing:
    """Return the message with a request id and the hash of its content. Raises like `outgoing`."""
    if session is not None:
        raise TypeError("request_id is for publish(topic, body): a transaction's messages are stored with its commit.")
    if not _text(request_id, "request_id").isprintable() or not 1 <= len(request_id.encode()) <= REQUEST_ID_BYTES_MAX:
        raise ConfigurationError(f"request_id is 1 to {REQUEST_ID_BYTES_MAX} bytes of printable characters.")
    record = messaging_pb2.Record.FromString(message.record)
    record.body = plain_body(record)
    return replace(message, request_id=request_id, fingerprint=fingerprint("", [(message.topic, record)]))


def _headers(headers: Headers | None, content_type: bytes) -> list[messaging_pb2.Header]:
    if not headers:
        return [messaging_pb2.Header(name=CONTENT_TYPE, value=content_type)] if content_type else []
    values = {_text(name, "A header's name"): _as_bytes(value, f"Header {name!r}") for name, value in headers.items()}
    if content_type:
        values.setdefault(CONTENT_TYPE, content_type)
    if len(values) > HEADERS_MAX:
        raise refusal_error(Error.TOO_MANY_HEADERS)
    sizes = [len(name.encode("utf-8")) for name in values]
    if any(not 1 <= size <= NAME_BYTES_MAX for size in sizes):
        raise refusal_error(Error.ILLEGAL_HEADER_NAME)
    if sum(sizes) + sum(map(len, values.values())) > HEADER_BYTES_MAX:
        raise refusal_error(Error.HEADERS_TOO_LARGE)
    return [messaging_pb2.Header(name=name, value=value) for name, value in values.items()]


def _delivery_time_ms(deliver_at: datetime | None, delay: timedelta | None) -> int:
    if delay is not None:
        if deliver_at is not None:
            raise TypeError("Give either delay or deliver_at, not both.")
        if not isinstance(delay, timedelta):
            raise TypeError(f"delay is a timedelta, not {type(delay).__name__}: write delay=timedelta(seconds=...).")
        if delay > DELIVERY_AHEAD_MAX:
            raise refusal_error(Error.DELIVERY_TIME_TOO_FAR)
        deliver_at = datetime.now(UTC) + delay if delay > timedelta(0) else None
    if deliver_at is None:
        return 0
    if not isinstance(deliver_at, datetime):
        raise TypeError(f"deliver_at is a datetime, not {type(deliver_at).__name__}; a timedelta goes in delay=.")
    if deliver_at.tzinfo is None:
        raise ValueError("deliver_at is an aware time; give it a time zone, for example datetime.now(UTC) + ...")
    if deliver_at - datetime.now(UTC) > DELIVERY_AHEAD_MAX:
        raise refusal_error(Error.DELIVERY_TIME_TOO_FAR)
    return max(1, round(deliver_at.timestamp() * 1000))


def queue_of_key(key: bytes, queue_count: int) -> int:
    """Return the queue of a routing key: XXH64(key, seed 0) modulo the queue count."""
    return xxhash.xxh64_intdigest(key, 0) % queue_count


def message_id(instance: int, sequence: int, position: int) -> str:
    """Return the 32 hexadecimal digits of a message's or transaction's id."""
    return f"{instance:016x}{sequence:08x}{position:08x}"


def message_id_bytes(identity: str) -> bytes:
    """Return the 16 bytes of an id."""
    return bytes.fromhex(identity)


def checked_id(identity: str | Receipt) -> bytes:
    """Return the 16 bytes of an id that the application gave. Raises IllegalId, TypeError."""
    if isinstance(identity, Receipt):
        raise TypeError("An id is a string, not a Receipt: write receipt.id.")
    if re.fullmatch(r"[0-9A-Fa-f]{32}", _text(identity, "An id").strip()) is None:
        raise refusal_error(Error.ILLEGAL_ID, f"{identity!r} is not an id, which has 32 hexadecimal digits.")
    return bytes.fromhex(identity.strip())


def bit_positions(bits: bytes) -> list[int]:
    """Return the positions of the set bits, in ascending order."""
    number = int.from_bytes(bits, "little")
    positions = []
    while number:
        lowest = number & -number
        positions.append(lowest.bit_length() - 1)
        number ^= lowest
    return positions


def bits_of(number: int) -> bytes:
    """Encode a bit set in its wire format."""
    return number.to_bytes((number.bit_length() + 7) // 8, "little")


def with_header(message: Outgoing, name: str, value: str) -> Outgoing:
    """Return a copy of the message with a header added."""
    record = messaging_pb2.Record.FromString(message.record)
    record.headers.add(name=name, value=value.encode("utf-8"))
    return replace(message, record=record.SerializeToString())


def with_outbox_header(message: Outgoing) -> Outgoing:
    """Add the outbox header, which tells checks that only the marker row may decide this half message.

    A message that has no room for the header is returned unchanged.
    """
    return _with_reserved_header(message, messaging_pb2.Record.FromString(message.record), "1")


def numbered(message: Outgoing, number: str = "") -> Outgoing:
    """Add the outbox header with an outbox id: the 16 digits of `number`, or random digits, and a content hash."""
    record = messaging_pb2.Record.FromString(message.record)
    value = (number or secrets.token_hex(8)) + content_hash(message.topic, record)
    return _with_reserved_header(message, record, value)


def _with_reserved_header(message: Outgoing, record: messaging_pb2.Record, value: str) -> Outgoing:
    if RELAYED_HEADER.encode() in message.record and header_of(record, RELAYED_HEADER):
        return message
    headers = record.headers
    headers.add(name=RELAYED_HEADER, value=value.encode())
    encoded = record.SerializeToString()
    size = sum(len(each.name.encode()) + len(each.value) for each in headers) if len(encoded) > HEADER_BYTES_MAX else 0
    if len(headers) > HEADERS_MAX or size > HEADER_BYTES_MAX or len(encoded) > RECORD_BYTES_MAX:
        return message
    return Outgoing(message.topic, message.key, encoded, message.delivery_time_ms)


def readable(record: messaging_pb2.Record) -> dict[str, object]:
    """Return the fields of Message and HalfMessage that come from the record. The body may still be compressed.

    A repeated header has its last value.
    """
    return {
        "key": record.key.decode("utf-8", "replace"),
        "key_bytes": record.key,
        "tag": record.tag,
        "keys": tuple(record.keys),
        "headers": {header.name: header.value for header in record.headers if header.name not in RESERVED_HEADERS},
        "body": record.body,
        "priority": record.priority,
        "born_time": utc_time(record.born_time_ms) if record.born_time_ms else None,
    }
