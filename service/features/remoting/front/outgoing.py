"""Encodes stored messages for pulls and checks, whichever API has sent them."""

from __future__ import annotations

import socket
import struct
import zlib
from collections.abc import Iterator
from functools import lru_cache
from typing import NamedTuple

from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.headers import RESERVED_HEADERS
from tallymq.service.core.simple import compression
from tallymq.service.core.simple.model import StoredMessage
from tallymq.service.core.simple.records import message_id, stored_message
from tallymq.service.features.remoting.front.incoming import (
    FLAG,
    GZIP,
    NAME_END,
    POSITION,
    PRIORITY,
    SHARDING_KEY,
    VALUE_END,
    decompressed,
)
from tallymq.service.fronts.rocketmq.messages import BORN_HOST, COMPRESSION, ENCODING, ID, OWN_HEADERS, TRACE

MAGIC = 0xDAA320A7
OFFSET_BITS = 52
PROPERTIES_BYTES_MAX = (1 << 15) - 1
OMITTED = "TALLYMQ_OMITTED_PROPERTIES"
"""Counts the properties that the protocol cannot carry: they contain its separators, or exceed its limit."""

_HIDDEN = OWN_HEADERS | {FLAG}
_FIXED = struct.Struct(">IIIIiQQIq8sq8sIQI")
_SHORT = struct.Struct(">H")


class Where(NamedTuple):
    """Where a client sees a message. `topic` is its name on the wire, and `host` the server, packed."""

    topic: bytes
    host: bytes
    queue: int = 0


def log_offset(queue: int, offset: int) -> int:
    """Return the one number by which a client names a message of a topic."""
    return queue << OFFSET_BITS | offset


def split_log_offset(number: int) -> tuple[int, int]:
    """Return the queue and the offset."""
    return divmod(number, 1 << OFFSET_BITS)


def offset_id(host: bytes, number: int) -> str:
    """Return the id that a client parses into a server and a log offset."""
    return f"{host.hex().upper()}{number:016X}"


@lru_cache(4_096)
def packed_host(host: str, port: int = 0) -> bytes:
    """Return an IPv4 address and a port in eight bytes. Any other host becomes 0.0.0.0."""
    try:
        address = socket.inet_pton(socket.AF_INET, host.removeprefix("::ffff:"))
    except (OSError, ValueError):
        address = bytes(4)
    return address + port.to_bytes(4)


def encode_delivery(delivered: Delivered, where: Where) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the encoding of each message."""
    for number, record in enumerate(messaging_pb2.RecordBatch.FromString(delivered.records).records):
        position = delivered.positions[number] if delivered.positions else delivered.first_position + number
        identifier = message_id(delivered.instance, delivered.sequence, position)
        stored, offset = stored_message(identifier, "", record, RESERVED_HEADERS), delivered.first_offset + number
        own = {POSITION: str(log_offset(where.queue, offset)), PRIORITY: str(record.priority or "")}
        yield offset, encode_message(stored, where, delivered.visible_time_ms, own, offset, delivered.attempt - 1)


def encode_message(
    stored: StoredMessage, where: Where, stored_ms: int, own: dict[str, str], offset: int = 0, retries: int = 0
) -> bytes:
    """Return a message in the format of RocketMQ's log, with `own` among its properties."""
    headers, (body, algorithm) = stored.headers, _plain_body(stored)
    system = {
        "UNIQ_KEY": client_id_of(stored),
        "TAGS": stored.tag,
        "KEYS": " ".join(stored.extras.keys),
        SHARDING_KEY: stored.key,
        "TRACE_CONTEXT": headers.get(TRACE, ""),
        COMPRESSION: algorithm,
        **own,
    }
    user = [pair for pair in headers.items() if pair[0] not in _HIDDEN and not system.get(pair[0])]
    properties, topic = _encode_properties([pair for pair in (*system.items(), *user) if pair[1]]), where.topic
    fixed = _FIXED.pack(
        _FIXED.size + len(body) + 1 + len(topic) + _SHORT.size + len(properties),
        MAGIC,
        zlib.crc32(body) & 0x7FFFFFFF,
        where.queue,
        _flag(headers[FLAG]) if FLAG in headers else 0,
        offset,
        log_offset(where.queue, offset),
        0,
        stored.extras.born_time_ms or stored_ms,
        packed_host(headers.get(BORN_HOST, "")[:64]),
        stored_ms,
        where.host,
        retries,
        0,
        len(body),
    )
    return b"".join((fixed, body, len(topic).to_bytes(1), topic, _SHORT.pack(len(properties)), properties))


def client_id_of(stored: StoredMessage) -> str:
    """Return the id that applications see."""
    return stored.headers.get(ID) or stored.id


def _plain_body(stored: StoredMessage) -> tuple[bytes, str]:
    """Return the body, and the name of its compression if that cannot be removed."""
    if stored.compression:
        body, algorithm = compression.decompressed(stored), stored.compression
    elif stored.headers.get(ENCODING) == "gzip":
        body, algorithm = decompressed(stored.body, GZIP), "gzip"
    else:
        return stored.body, ""
    return (stored.body, algorithm) if body is None else (body, "")


def _encode_properties(pairs: list[tuple[str, str]]) -> bytes:
    texts = [f"{name}{NAME_END}{value}{VALUE_END}" for name, value in pairs]
    whole = "".join(texts).encode()
    if len(whole) <= PROPERTIES_BYTES_MAX and whole.count(1) == whole.count(2) == len(pairs):
        return whole
    kept, left = [], PROPERTIES_BYTES_MAX - len(OMITTED) - 8
    for encoded in map(str.encode, texts):
        if len(encoded) <= left and encoded.count(1) == encoded.count(2) == 1:
            kept.append(encoded)
            left -= len(encoded)
    return b"".join(kept) + f"{OMITTED}{NAME_END}{len(pairs) - len(kept)}{VALUE_END}".encode()


def _flag(text: str) -> int:
    """Any client can set the header, to any text."""
    try:
        flag = int(text[:12])
    except ValueError:
        return 0
    return flag if -(1 << 31) <= flag < 1 << 31 else 0
