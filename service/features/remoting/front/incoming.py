"""Converts what a producer sends to the core's messages, with the headers that the gRPC front uses too.

Bodies are stored decompressed, so that the clients of every protocol can read them.
"""

import struct
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from functools import lru_cache
from itertools import count
from typing import Any, NamedTuple

import lz4.frame  # type: ignore[import-untyped]

from tallymq.proto.broker_logic.batches import HEADERS_MAX, PRIORITY_MAX, RECORD_BYTES_MAX
from tallymq.proto.broker_logic.rocketmq_properties import ID, KEPT, TYPE
from tallymq.proto.broker_logic.validation import RECORDS_MAX
from tallymq.service.core.simple.model import Message
from tallymq.service.core.simple.placement import queue_of_key
from tallymq.service.features.remoting.front.codes import Rejected, Reply
from tallymq.service.features.remoting.model import delay_ms
from tallymq.service.fronts.rocketmq.messages import BORN_HOST, DELIVERY_TIME, OWN_HEADERS, TIME_MS_MAX, TRACE, fitted
from tallymq.txn.model.answers import TopicInfo

FLAG = "rocketmq-flag"
"""The header for a message's user flag."""
POSITION = "TALLYMQ_POSITION"
"""The property with a delivered message's log offset. It returns in the copy that a consumer sends to %RETRY%."""
SHARDING_KEY, PRIORITY = "__SHARDINGKEY", "_SYS_MSG_PRIORITY_"
NAME_END, VALUE_END = "\x01", "\x02"
COMPRESSED = 1
LZ4, ZSTD, ZLIB = 1, 2, 3
GZIP = 8
"""Not a number of the protocol: a gRPC producer's compression."""

CONSUMED = frozenset(("MIN_OFFSET", "MAX_OFFSET", "CONSUME_START_TIME", "MSG_REGION", POSITION))
"""Each of these shows that an application sends on a message that it has consumed, here or from RocketMQ."""

_NOT_STORED = frozenset(
    {
        *("WAIT", "TRAN_MSG", "__transactionId__", "UNIQ_KEY", "TAGS", "KEYS", "SHARDING_KEY", "TRACE_CONTEXT"),
        *("CLUSTER", "TRACE_ON", "RETRY_TOPIC", "REAL_TOPIC", "REAL_QID", "TRANSACTION_CHECK_TIMES"),
        *(SHARDING_KEY, PRIORITY, *KEPT, *CONSUMED),
    }
)
_BATCHED, _SHORT = struct.Struct(">I8xiI"), struct.Struct(">H")


class Sent(NamedTuple):
    """One message as a producer sent it."""

    properties: dict[str, str]
    body: bytes
    flag: int


class Origin(NamedTuple):
    """What the messages of one request have in common."""

    topic: TopicInfo
    queue: int
    host: str
    born_ms: int
    now_ms: int


def properties_of(text: str) -> dict[str, str]:
    """Return the properties in a request. Raises Rejected."""
    if text.count(VALUE_END) > 2 * HEADERS_MAX:
        raise Rejected(Reply.ILLEGAL_MESSAGE, f"A message has at most {HEADERS_MAX} properties.")
    pairs = [each.partition(NAME_END) for each in text.split(VALUE_END)]
    return {name: value for name, _, value in pairs if name and value}


def number_of(text: str, name: str) -> int:
    """Return a signed 64-bit number. Raises Rejected."""
    digits = text.removeprefix("-")
    if not (digits.isascii() and digits.isdigit() and len(digits) <= 19 and int(digits) < 1 << 63):
        raise Rejected(Reply.ILLEGAL_MESSAGE, f"{name} is missing or is not a number.")
    return int(text)


def unbatched(body: bytes) -> Iterator[Sent]:
    """Yield the messages of a batch. Raises Rejected."""
    at = 0
    try:
        for _ in range(RECORDS_MAX):
            size, flag, body_bytes = _BATCHED.unpack_from(body, at)
            body_end, end = at + _BATCHED.size + body_bytes, at + size
            if body_end + _SHORT.size + _SHORT.unpack_from(body, body_end)[0] != end or end > len(body):
                break
            properties = properties_of(body[body_end + _SHORT.size : end].decode())
            yield Sent(properties, body[at + _BATCHED.size : body_end], flag)
            if (at := end) == len(body):
                return
    except struct.error, UnicodeDecodeError:
        pass
    raise Rejected(Reply.ILLEGAL_MESSAGE, f"The batch is malformed, or has more than {RECORDS_MAX} messages.")


_ZSTD_OPTIONS: dict[int, int] = {zstd.DecompressionParameter.window_log_max: 23}
"""A frame may ask for a window of at most 8 MiB."""
_DECOMPRESSORS: dict[int, Callable[[], Any]] = {
    ZSTD: lambda: zstd.ZstdDecompressor(options=_ZSTD_OPTIONS),
    LZ4: lz4.frame.LZ4FrameDecompressor,
    ZLIB: zlib.decompressobj,
    GZIP: lambda: zlib.decompressobj(zlib.MAX_WBITS + 16),
}


def plain(body: bytes, system_flag: int) -> bytes:
    """Return a request's body without its compression. Raises Rejected."""
    if not system_flag & COMPRESSED:
        return body
    if (found := decompressed(body, system_flag >> 8 & 7 or ZLIB)) is None:
        raise Rejected(Reply.ILLEGAL_MESSAGE, f"The body does not decompress to at most {RECORD_BYTES_MAX} bytes.")
    return found


def decompressed(body: bytes, algorithm: int) -> bytes | None:
    """Return the original of a body, or None if it is damaged or too large."""
    if algorithm not in _DECOMPRESSORS:
        return None
    stream = _DECOMPRESSORS[algorithm]()
    try:
        found: bytes = stream.decompress(body, RECORD_BYTES_MAX + 1)
    except zlib.error, zstd.ZstdError, RuntimeError:
        return None
    # A decompressor stops after one frame, so a second frame would be lost.
    is_whole = stream.eof and not stream.unused_data
    return found if is_whole and len(found) <= RECORD_BYTES_MAX else None


def message_of(sent: Sent, origin: Origin, *, is_half: bool = False) -> Message:
    """Return the message to store. Raises Rejected; the core checks its own limits later."""
    properties, topic = sent.properties, origin.topic
    headers = {name: value for name, value in properties.items() if name not in _NOT_STORED}
    if FLAG in headers or not OWN_HEADERS.isdisjoint(headers):
        raise Rejected(Reply.ILLEGAL_MESSAGE, f"The property {min({FLAG, *OWN_HEADERS} & {*headers})} is reserved.")
    if "REPLY_TO_CLIENT" in headers and "CORRELATION_ID" in headers:
        raise Rejected(Reply.NOT_SUPPORTED, "Request and reply is not supported. The request was not stored.")
    delivery_ms = _delivery_ms(properties, origin.now_ms)
    headers.update([(KEPT[name], properties[name]) for name in KEPT.keys() & properties])
    own = (
        (ID, properties.get("UNIQ_KEY")),
        (TYPE, "TRANSACTION" if is_half else "DELAY" if delivery_ms else ""),
        (BORN_HOST, origin.host),
        (DELIVERY_TIME, delivery_ms),
        (TRACE, properties.get("TRACE_CONTEXT")),
        (FLAG, sent.flag),
    )
    headers.update([(name, str(value)) for name, value in own if value])
    key = properties.get(SHARDING_KEY) or properties.get("SHARDING_KEY", "")
    if topic.ordered_by_key and not key:
        key = key_of_queue(origin.queue % len(topic.queue_shards), len(topic.queue_shards))
    priority = min(max(number_of(properties[PRIORITY], PRIORITY), 0), PRIORITY_MAX) if PRIORITY in properties else 0
    tag, keys = fitted(properties.get("TAGS", ""), [*filter(None, properties.get("KEYS", "").split(" "))], headers)
    born_ms = origin.born_ms if 0 < origin.born_ms <= TIME_MS_MAX else 0
    return Message(topic.name, sent.body, key, tag, headers, delivery_ms, priority, keys, born_ms)


@lru_cache(4_096)
def key_of_queue(queue: int, queue_count: int) -> str:
    """Return a key that belongs to a queue. Java sends the queue that its selector chose, but not the key."""
    return next(key for key in (f"queue-{queue}.{nth}" for nth in count()) if queue_of_key(key, queue_count) == queue)


def _delivery_ms(properties: dict[str, str], now_ms: int) -> int:
    """Return the delivery time, or 0 for at once."""
    if "DELAY" in properties and (level := number_of(properties["DELAY"], "DELAY")) > 0:
        return now_ms + delay_ms(level)
    for name, unit_ms, since_ms in (
        ("TIMER_DELAY_SEC", 1_000, now_ms),
        ("TIMER_DELAY_MS", 1, now_ms),
        ("TIMER_DELIVER_MS", 1, 0),
    ):
        if name in properties:
            due_ms = since_ms + unit_ms * number_of(properties[name], name)
            return due_ms if due_ms > now_ms else 0
    return 0
