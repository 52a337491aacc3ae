"""A bounded scan of a queue for messages with a key. The caller runs it step by step."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from msgspec.structs import replace

from tallymq.proto import admin_pb2, frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.batches import KEY_BYTES_MAX
from tallymq.proto.broker_logic.encoding import delivery_message
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.rocketmq_properties import is_found_by
from tallymq.proto.broker_logic.translation import delivery_of
from tallymq.proto.broker_logic.validation import (
    LIMIT_DEFAULT,
    LIMIT_MAX,
    TIME_MS_MAX,
    check_name,
    check_range,
    check_text,
)
from tallymq.proto.slices import Sliced
from tallymq.txn.model import bits
from tallymq.txn.model.outcomes import LeasedSpan
from tallymq.txn.model.types import Reference, View
from tallymq.txn.queries import lookup, resets

SCANNED_MAX = 100_000
"""Messages per call."""
SCANNED_BYTES_MAX = 32 << 20
READS_MAX = 10_000
"""Batches per call. Messages that were published one by one each need a read."""
FOUND_BYTES_MAX = 3 << 20
"""A reply holds no more, unless its first message is larger."""
STEP = 256
"""Messages per step."""


@dataclass(frozen=True)
class Search:
    """The fields of FindMessagesRequest."""

    topic: str
    queue: int = 0
    key: str = ""
    since_time_ms: int = 0
    offset: int = 0
    records_max: int = 0


@dataclass
class Found:
    """The messages found so far, the first offset that was not scanned, and the end of the queue."""

    deliveries: list[Delivered] = field(default_factory=list)
    next_offset: int = 0
    end_offset: int = 0


def search_of(request: admin_pb2.FindMessagesRequest) -> Search:
    """Decode a request."""
    return Search(request.topic, request.queue, request.key, request.since_time_ms, request.offset, request.records_max)


def check_search(search: Search) -> None:
    """Reject an invalid search."""
    check_name(search.topic, "topic")
    check_text(search.key, 0, KEY_BYTES_MAX, "key")
    check_range(search.since_time_ms, 0, TIME_MS_MAX, "since_time_ms")
    check_range(search.records_max, 1, LIMIT_MAX, "records_max", zero=True)


def scan(view: Callable[[], View], read: Callable[[Reference], bytes], search: Search, found: Found) -> Iterator[None]:
    """Fill `found`, yielding after each step. The state may change between steps. Raises Refused."""
    topic, number = search.topic, search.queue
    queue = lookup.queue(view(), topic, number)
    if queue is None:
        raise Refused(Error.TOPIC_NOT_READY, topic)
    since = resets.offset_at(view(), topic, number, search.since_time_ms) if search.since_time_ms else 0
    found.next_offset, found.end_offset = max(search.offset, queue.first_offset, since), queue.next_offset
    until = min(found.end_offset, found.next_offset + SCANNED_MAX)
    reference, batch, is_candidate = None, Sliced(b""), False
    reads = read_bytes = found_bytes = 0
    while found.next_offset < until and reads < READS_MAX and read_bytes < SCANNED_BYTES_MAX:
        now = lookup.queue(view(), topic, number)
        if now is None or now.topic_id != queue.topic_id or now.dropping:
            raise Refused(Error.UNKNOWN_TOPIC, topic)
        offset = max(found.next_offset, now.first_offset)
        step_end, step_bytes = min(offset + STEP, until), read_bytes + FOUND_BYTES_MAX
        for span in lookup.browse(view(), topic, number, offset, step_end - offset):
            if span.reference != reference:
                if read_bytes >= step_bytes:
                    step_end = span.first_offset
                    break
                reference = span.reference
                body = read(reference)
                batch, reads, read_bytes = Sliced(body), reads + 1, read_bytes + len(body)
                is_candidate = search.key.encode() in body
            for delivered in _matches(span, batch, search.key) if is_candidate else ():
                found_bytes += len(delivered.records)
                is_full = len(found.deliveries) == (search.records_max or LIMIT_DEFAULT)
                if is_full or (found.deliveries and found_bytes > FOUND_BYTES_MAX):
                    found.next_offset = delivered.first_offset
                    return
                found.deliveries.append(delivered)
        found.next_offset = max(step_end, offset)
        yield


def _matches(span: LeasedSpan, batch: Sliced, key: str) -> Iterator[Delivered]:
    records = messaging_pb2.RecordBatch.FromString(batch.cut(span.selected)).records
    for place, (bit, record) in enumerate(zip(bits.numbers(span.selected), records, strict=True)):
        if not key or is_found_by(record, key):
            yield delivery_of(replace(span, first_offset=span.first_offset + place, count=1, selected=1 << bit), batch)


def found_reply(found: Found) -> frames_pb2.FindMessagesReply:
    """Encode the result of a scan."""
    deliveries = map(delivery_message, found.deliveries)
    return frames_pb2.FindMessagesReply(
        deliveries=deliveries, next_offset=found.next_offset, end_offset=found.end_offset
    )
