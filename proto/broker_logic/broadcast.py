"""Broadcast reads: a consumer reads a topic by offset and carries its own position, so the broker stores nothing."""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterable, Iterator
from typing import Annotated

import msgspec
import xxhash
from msgspec import Meta, Struct, field
from msgspec.structs import replace

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.encoding import delivery_message
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filters import Filter, Matcher, filter_of
from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.scanning import SCAN_BYTES_MAX, STEP_RECORDS_MAX, Batches, Read, start_offset
from tallymq.proto.broker_logic.translation import delivery_of
from tallymq.proto.broker_logic.validation import (
    FETCH_BYTES_MAX,
    RECORDS_DEFAULT,
    RECORDS_MAX,
    TIME_MS_MAX,
    WAIT_MS_MAX,
    check_name,
    check_range,
)
from tallymq.txn.consumption import growth
from tallymq.txn.model import bits
from tallymq.txn.model.answers import QueueInfo, TopicInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import LeasedSpan
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup

CURSOR_LENGTH_MAX = 16_384
CHECKSUM_BYTES = 8
SCANNED_MAX = 16_384
"""The most offsets that one read of a shard passes."""

_Number = Annotated[int, Meta(ge=0, le=1 << 62)]


class ReadOptions(Struct, frozen=True):
    """One broadcast read. Without a `cursor` it starts at the end of the topic, unless `start_at_earliest`."""

    topic: str
    cursor: str = ""
    start_at_earliest: bool = False
    filter: Filter | None = None
    records_max: int = RECORDS_DEFAULT
    record_bytes_max: int = FETCH_BYTES_MAX
    wait_ms: int = 0
    start_at_ms: int = 0
    """If set, it starts at the first message visible since this time instead."""
    may_skip: bool = False
    """Whether the caller may drop messages of the page. Retention then counts none of them as read."""


class Page(Struct):
    """What a broadcast read found."""

    deliveries: list[Delivered] = field(default_factory=list)
    cursor: str = ""
    missed: int = 0
    """How many messages after the previous cursor were deleted by retention, or are damaged, matching or not."""
    more: bool = False
    """Whether stored messages remain after `cursor`."""


class ShardPage(Page):
    """What a read of one shard found, and the next offset on each of its queues."""

    offsets: dict[int, int] = field(default_factory=dict)


class Position(Struct, array_like=True):
    """The content of a cursor: the next offset on each queue. `turn` rotates the queue that is read first."""

    topic_id: _Number
    offsets: list[_Number]
    turn: _Number = 0
    epoch: _Number = 0

    def cursor(self, cluster: str, topic: str) -> str:
        """Return the position as URL-safe text. Its checksum detects damage and mix-ups; it is not a credential."""
        return _sealed(msgspec.msgpack.encode(self), cluster, topic)

    def on(self, topic: TopicInfo) -> Position:
        """Return the position on the topic as it is now. Added queues and a recreated topic start at offset 0."""
        known = self.offsets if self.topic_id == topic.topic_id else []
        return Position(topic.topic_id, known + [0] * (len(topic.queue_shards) - len(known)), self.turn, self.epoch)

    def is_newer_than(self, topic: TopicInfo) -> bool:
        """Return whether the cursor comes from a node that knows a later state of the topic."""
        return (self.topic_id, len(self.offsets)) > (topic.topic_id, len(topic.queue_shards))

    def carried_into(self, start: Position) -> Position:
        """Return the position in the later epoch that began at `start`, which reuses the offsets of lost messages."""
        known = self.offsets if self.topic_id == start.topic_id else []
        return replace(start, offsets=[min(pair) for pair in zip(known, start.offsets, strict=False)])

    def by_shard(self, topic: TopicInfo) -> dict[int, dict[int, int]]:
        """Return the offsets by shard and queue, in the order in which to read them."""
        found: dict[int, dict[int, int]] = {}
        for step in range(len(topic.queue_shards)):
            queue = (self.turn + step) % len(topic.queue_shards)
            found.setdefault(topic.queue_shards[queue], {})[queue] = self.offsets[queue]
        return found

    def advance(self, page: ShardPage) -> None:
        """Move past what a shard has returned."""
        for queue, offset in page.offsets.items():
            self.offsets[queue] = offset


def position_of(cursor: str, cluster: str, topic: str) -> Position:
    """Decode a cursor. Raises Refused ILLEGAL_CURSOR."""
    cursor = cursor.strip()
    try:
        if len(cursor) <= CURSOR_LENGTH_MAX and cursor.isascii():
            content = urlsafe_b64decode(cursor + "==")[:-CHECKSUM_BYTES]
            if _sealed(content, cluster, topic) == cursor:
                return msgspec.msgpack.decode(content, type=Position)
    except binascii.Error, msgspec.DecodeError:
        pass
    raise Refused(Error.ILLEGAL_CURSOR)


def _sealed(content: bytes, cluster: str, topic: str) -> str:
    checksum = xxhash.xxh64_digest(f"{cluster} {topic} ".encode() + content)
    return urlsafe_b64encode(content + checksum).rstrip(b"=").decode()


def check_read(options: ReadOptions) -> None:
    """Reject invalid options."""
    check_name(options.topic, "topic")
    check_range(options.records_max, 1, RECORDS_MAX, "records_max")
    check_range(options.record_bytes_max, 1, FETCH_BYTES_MAX, "record_bytes_max")
    check_range(options.wait_ms, 0, WAIT_MS_MAX, "wait_ms")
    check_range(options.start_at_ms, 0, TIME_MS_MAX, "start_at_time_ms")


def read_options_of(request: messaging_pb2.ReadRequest) -> ReadOptions:
    """Return the options of a Read request. Raises Refused."""
    return ReadOptions(
        request.topic,
        request.cursor,
        request.start_at_earliest,
        filter_of(request.tags, request.where),
        request.records_max or RECORDS_DEFAULT,
        request.record_bytes_max or FETCH_BYTES_MAX,
        request.wait_ms,
        request.start_at_time_ms,
    )


def read_reply(page: Page) -> frames_pb2.ReadReply:
    """Encode a page."""
    deliveries = map(delivery_message, page.deliveries)
    return frames_pb2.ReadReply(deliveries=deliveries, cursor=page.cursor, missed=page.missed, more=page.more)


def find_queue(view: View, topic: str, topic_id: int, queue: int) -> QueueInfo:
    """Return a queue. Raises Refused if the shard does not have it, or no longer."""
    info = lookup.queue(view, topic, queue)
    if info is None or info.topic_id != topic_id or info.dropping:
        raise Refused(Error.TOPIC_NOT_READY, topic)
    return info


def start_offsets(view: View, options: ReadOptions, topic_id: int, queues: Iterable[int]) -> list[int]:
    """Return where a read without a cursor starts on each of these queues. Raises Refused."""
    found = (find_queue(view, options.topic, topic_id, queue) for queue in queues)
    return [start_offset(view, queue, not options.start_at_earliest, options.start_at_ms) for queue in found]


class ShardReader:
    """Reads queues of one shard into `page`, within the limits of `options`. The first record always fits.

    With a `group_number`, it also reads what was redriven for that group. It skips the spans that `wants` rejects.
    """

    def __init__(
        self,
        view: View,
        read: Read,
        options: ReadOptions,
        topic_id: int,
        matcher: Matcher | None,
        group_number: int = 0,
        wants: Callable[[LeasedSpan], bool] | None = None,
    ) -> None:
        self._wants = wants
        self._group_number = group_number
        self.page = ShardPage()
        self._view = view
        self._batches = Batches(read)
        self._topic, self._topic_id = options.topic, topic_id
        self._matcher = matcher
        self._records_left, self._bytes_left = options.records_max, options.record_bytes_max
        self._offsets_left = SCANNED_MAX

    def read(self, offsets: dict[int, int]) -> Iterator[None]:
        """Read each queue from its offset, yielding between small steps. Raises Refused."""
        self.page.offsets.update(offsets)
        for queue in offsets:
            yield from self._read_queue(queue)

    def _waits_for_parent(self, info: QueueInfo) -> bool:
        """Return whether this is an added queue whose keys have earlier messages that were not read yet."""
        ends = growth.preceding(reading(self._view), info.topic, info.queue) if info.split_count else {}
        return any(self.page.offsets.get(queue, end) < end for queue, end in ends.items())

    def _read_queue(self, queue: int) -> Iterator[None]:
        page = self.page
        while True:
            info = find_queue(self._view, self._topic, self._topic_id, queue)
            first, end = info.first_offset, info.next_offset
            page.missed += max(first - page.offsets[queue], 0)
            start = page.offsets[queue] = max(first, page.offsets[queue])
            if start >= end:
                return
            count = min(end - start, self._offsets_left, STEP_RECORDS_MAX)
            count = min(count, self._records_left) if self._matcher is None else count
            if self._is_full() or self._waits_for_parent(info):
                page.more = True
                return
            self._offsets_left -= count
            for span in lookup.browse(self._view, self._topic, queue, start, count, self._group_number):
                page.offsets[queue] = span.first_offset + (passed := self._take(span))
                if passed < span.count or self._batches.bytes_read >= SCAN_BYTES_MAX:
                    break
                yield
            else:
                page.offsets[queue] = start + count

    def _is_full(self) -> bool:
        left = (self._records_left, self._bytes_left, self._offsets_left, SCAN_BYTES_MAX - self._batches.bytes_read)
        return min(left) <= 0

    def _take(self, span: LeasedSpan) -> int:
        """Add the matching messages of a span while they fit, and return how many of its offsets are passed."""
        if self._wants is not None and not self._wants(span):
            return span.count
        try:
            matching = self._batches.matching(span, self._matcher)
        except Exception:  # noqa: BLE001 - the batch is damaged, or was trimmed between two steps
            self.page.missed += span.count
            return span.count
        for first, count in bits.spans(matching):
            if (taken := self._take_part(span, first, count)) < count:
                self._records_left = 0
                return first + taken
        return span.count

    def _take_part(self, span: LeasedSpan, first: int, count: int) -> int:
        count = min(count, self._records_left)
        while count:
            selected = bits.pick(span.selected, first, count)
            offset, attempt = span.first_offset + first, span.attempt + 1
            part = replace(span, first_offset=offset, count=count, selected=selected, attempt=attempt)
            delivered = delivery_of(part, self._batches.sliced)
            if len(delivered.records) <= self._bytes_left or (count == 1 and not self.page.deliveries):
                self.page.deliveries.append(delivered)
                self._records_left -= count
                self._bytes_left -= len(delivered.records)
                break
            count //= 2
        return count
