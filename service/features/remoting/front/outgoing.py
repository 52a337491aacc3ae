"""Encodes stored messages for pulls and checks, whichever API has sent them."""

import socket
import struct
import zlib
from collections.abc import Iterator
from functools import lru_cache
from typing import NamedTuple

from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.rocketmq_properties import DEAD_ATTEMPTS, HEADERS, ID, KEPT, TYPE
from tallymq.proto.headers import RESERVED_HEADERS
from tallymq.proto.messaging_pb2 import Header, Record, RecordBatch
from tallymq.service.core.simple import compression
from tallymq.service.core.simple.model import StoredMessage
from tallymq.service.core.simple.records import message_id, stored_message
from tallymq.service.features.remoting.front.incoming import FLAG, GZIP, POSITION, PRIORITY, SHARDING_KEY, decompressed
from tallymq.service.features.remoting.model import DELAY_LEVELS_S, FIRST_RETRY_LEVEL
from tallymq.service.fronts.rocketmq.messages import BORN_HOST, COMPRESSION, DELIVERY_TIME, ENCODING, OWN_HEADERS, TRACE

MAGIC = 0xDAA320A7
OFFSET_BITS = 52
MARK_MASK = (1 << OFFSET_BITS) - (1 << 40)
COMMITTED = 8
"""The system flag of a transaction's message."""
PROPERTIES_BYTES_MAX = (1 << 15) - 1
OMITTED = "TALLYMQ_OMITTED_PROPERTIES"
"""Counts the properties that the protocol cannot carry: they contain its separators, or exceed its limit."""

_RARE = frozenset((*OWN_HEADERS, *RESERVED_HEADERS, FLAG))
_PROPERTIES = {header: name for name, header in HEADERS.items()} | {TRACE: "TRACE_CONTEXT"}
_PRODUCER_GROUP = KEPT["PGROUP"]
_FIXED = struct.Struct(">IIIIiQQIq8sq8sIQI")
_SHORT = struct.Struct(">H")


class Where(NamedTuple):
    """Where a client sees a message. `topic` is its name on the wire, and `host` the server, packed."""

    topic: bytes
    host: bytes
    queue: int = 0
    cluster: str = ""
    mark: int = 0
    """Added to log offsets; see `topic_mark`."""


def log_offset(queue: int, offset: int) -> int:
    """Return the one number by which a client names a message of a topic."""
    return queue << OFFSET_BITS | offset


def split_log_offset(number: int) -> tuple[int, int]:
    """Return the queue and the offset."""
    return divmod(number, 1 << OFFSET_BITS)


def topic_mark(topic: str) -> int:
    """Return a hash in the highest bits of an offset, for the C++ client, which sends a message back by that alone."""
    return zlib.crc32(topic.encode()) << 40 & MARK_MASK


def offset_id(host: bytes, number: int) -> str:
    """Return the id that a client parses into a server and a log offset."""
    return f"{host.hex().upper()}{number:016X}"


def packed_host(host: str, port: int = 0) -> bytes:
    """Return an IPv4 address and a port in eight bytes. Any other host becomes 0.0.0.0."""
    try:
        address = socket.inet_pton(socket.AF_INET, host.removeprefix("::ffff:"))
    except OSError, ValueError:
        address = bytes(4)
    return address + port.to_bytes(4)


def encode_delivery(delivered: Delivered, where: Where, shown: Iterator[int] | None = None) -> Iterator[bytes]:
    """Yield each message. Their offsets are consecutive, unless the client is to see others, from `shown`."""
    for number, record in enumerate(RecordBatch.FromString(delivered.records).records):
        position = delivered.positions[number] if delivered.positions else delivered.first_position + number
        identifier, offset = (
            message_id(delivered.instance, delivered.sequence, position),
            delivered.first_offset + number,
        )
        offsets = offset if shown is None else next(shown), log_offset(where.queue, offset) | where.mark
        own, retries = {POSITION: b"%d" % offsets[1]}, max(delivered.attempt - 1, 0)
        yield _encode(record, identifier, where, delivered.visible_time_ms, own, offsets, retries)


def encode_half(stored: StoredMessage, where: Where, stored_ms: int, own: dict[str, str]) -> bytes:
    """Return a remoting producer's half message, with `own` among its properties."""
    record = Record(
        key=stored.key.encode(),
        tag=stored.tag,
        keys=stored.extras.keys,
        headers=[Header(name=name, value=value.encode()) for name, value in stored.headers.items()],
        body=stored.body,
        born_time_ms=stored.extras.born_time_ms,
    )
    return _encode(
        record, stored.id, where, stored_ms, {name: value.encode() for name, value in own.items()}, (0, 0), 0
    )


def _encode(
    record: Record,
    identifier: str,
    where: Where,
    stored_ms: int,
    own: dict[str, bytes],
    offsets: tuple[int, int],
    retries: int,
) -> bytes:
    """Return a message in the format of RocketMQ's log. This runs for every delivery, so it works on bytes."""
    headers, body = {each.name: each.value for each in record.headers}, record.body
    own["UNIQ_KEY"] = headers.pop(ID, b"") or identifier.encode()
    born_host, flag = _packed_born_host(headers.pop(BORN_HOST, b"")[:64]), 0
    if is_transaction := headers.pop(TYPE, None) == b"TRANSACTION":
        # The client then takes the message's id for the transaction's.
        own["TRAN_MSG"] = b"true"
        own.setdefault("__transactionId__", own["UNIQ_KEY"])
    # With PGROUP, a consumed message that its producer group sends on would look like a new half message.
    headers.pop(_PRODUCER_GROUP, None)
    if tag := record.tag:
        own["TAGS"] = tag.encode()
    if keys := record.keys:
        own["KEYS"] = " ".join(keys).encode()
    if key := record.key:
        own[SHARDING_KEY] = key
    if record.compression or record.priority or not _RARE.isdisjoint(headers):
        retries = retries or max(_int32(headers.get(DEAD_ATTEMPTS, b"0")), 0)
        body, flag = _take_rare(record, where, headers, own)
    if retries:
        _mark_retry(where, retries, own)
    properties, topic = _encode_properties(_defaults(where.cluster), own, headers), where.topic
    fixed = _FIXED.pack(
        _FIXED.size + len(body) + 1 + len(topic) + _SHORT.size + len(properties),
        MAGIC,
        zlib.crc32(body) & 0x7FFFFFFF,
        where.queue,
        flag,
        *offsets,
        COMMITTED if is_transaction and POSITION in own else 0,
        record.born_time_ms or stored_ms,
        born_host,
        stored_ms,
        where.host,
        retries,
        0,
        len(body),
    )
    return b"".join((fixed, body, len(topic).to_bytes(1), topic, _SHORT.pack(len(properties)), properties))


def _mark_retry(where: Where, retries: int, own: dict[str, bytes]) -> None:
    """Add the properties of a retry, or of a dead letter, which names its topic already."""
    level = 0 if "RETRY_TOPIC" in own else min(FIRST_RETRY_LEVEL + retries - 1, len(DELAY_LEVELS_S))
    own.setdefault("RETRY_TOPIC", where.topic)
    own.update(ORIGIN_MESSAGE_ID=own["UNIQ_KEY"], DELAY=b"%d" % level, WAIT=b"false")


def _take_rare(record: Record, where: Where, headers: dict[str, bytes], own: dict[str, bytes]) -> tuple[bytes, int]:
    """Move what few messages have from `headers` to `own`, and return the plain body and the user flag."""
    rare = {name: headers.pop(name) for name in _RARE.intersection(headers)}
    own.update([(_PROPERTIES[name], value) for name, value in rare.items() if name in _PROPERTIES])
    if DELIVERY_TIME in rare:
        own.update(REAL_TOPIC=where.topic, REAL_QID=b"%d" % where.queue)
    if record.priority:
        own[PRIORITY] = b"%d" % record.priority
    body: bytes | None = record.body
    algorithm = "gzip" if rare.get(ENCODING) == b"gzip" else ""
    if record.compression:
        stored = stored_message("", "", record)
        body, algorithm = compression.decompressed(stored), stored.compression
    elif algorithm:
        body = decompressed(record.body, GZIP)
    if body is None:
        body, own[COMPRESSION] = record.body, algorithm.encode()
    return body, _int32(rare.get(FLAG, b"0"))


@lru_cache(4_096)
def _packed_born_host(host: bytes) -> bytes:
    return packed_host(host.decode(errors="replace"))


@lru_cache(16)
def _defaults(cluster: str) -> bytes:
    """Return the properties that every message has. A later one of the same name replaces them in the client."""
    return b"WAIT\1true\2MSG_REGION\1DefaultRegion\2TRACE_ON\1false\2CLUSTER\1%b\2" % cluster.encode()


def _encode_properties(defaults: bytes, own: dict[str, bytes], headers: dict[str, bytes]) -> bytes:
    """The server's own come first, so that they fit, and replace headers of the same name."""
    parts = [
        b"%b\1%b\2" % (name.encode(), value) for name, value in ({**own, **headers, **own} if headers else own).items()
    ]
    whole = b"".join(parts)
    if len(whole) <= PROPERTIES_BYTES_MAX and whole.count(1) == whole.count(2) == len(parts):
        return defaults + whole if len(defaults) + len(whole) <= PROPERTIES_BYTES_MAX else whole
    kept, left = [], PROPERTIES_BYTES_MAX - len(OMITTED) - 8
    for part in parts:
        if len(part) <= left and part.count(1) == part.count(2) == 1:
            kept.append(part)
            left -= len(part)
    return b"%b%b\1%d\2" % (b"".join(kept), OMITTED.encode(), len(parts) - len(kept))


def _int32(text: bytes) -> int:
    """Any client can set a header, to any text."""
    try:
        number = int(text[:12])
    except ValueError:
        return 0
    return number if -(1 << 31) <= number < 1 << 31 else 0
