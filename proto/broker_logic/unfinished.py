"""ListUnfinishedMessages, for the server and `memory://`: each shard fills a page, and the pages are merged."""

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import asdict

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.validation import check_name, check_optional_name, check_range
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.txn.consumption.dead_letter import record_at
from tallymq.txn.consumption.retry import REFUND_DUE_MS
from tallymq.txn.messages.delayed_index import message_id
from tallymq.txn.model.state import InFlightRange
from tallymq.txn.model.types import Reference, View
from tallymq.txn.queries.unfinished import Head, Unfinished, unfinished

PAGE_DEFAULT = 20
PAGE_MAX = 100
BEHIND_MAX = 5_000
"""The most messages that are counted behind one message."""
PLACE = struct.Struct(">QQIQ")


class Place(NamedTuple):
    """A message's position in the list."""

    visible_ms: int
    topic_id: int
    queue: int
    offset: int


class QueueName(NamedTuple):
    """A queue to list."""

    topic: str
    topic_id: int
    queue: int


class Row(Struct, frozen=True, array_like=True):
    """A place, and the other fields of UnfinishedMessage."""

    place: Place
    message_id: bytes
    topic: str
    key: bytes
    state: int
    attempts: int
    next_attempt_time_ms: int
    error: str
    behind: int
    has_more_behind: bool


class Page(Struct, array_like=True):
    """Rows in order. They are complete up to `next`, or to the end if that is None."""

    rows: list[Row] = []
    next: Place | None = None
    missing_shards: list[int] = []
    has_hidden: bool = False


def check_listing(group: str, topic: str, after: bytes, limit: int) -> tuple[Place, int]:
    """Validate a request for a page, and return where the page starts and its size. Raises Refused."""
    check_name(group, "group")
    check_optional_name(topic, "topic")
    check_range(limit, 1, PAGE_MAX, "limit", zero=True)
    after = after or bytes(PLACE.size)
    if len(after) != PLACE.size or max(PLACE.unpack(after)) >= 1 << 63:
        raise Refused(Error.OUT_OF_RANGE, "after is not the `next` of a page")
    return Place(*PLACE.unpack(after)), limit or PAGE_DEFAULT


class Lister:
    """Fills `page` from one shard. `run` yields between steps, when the state may change."""

    def __init__(
        self, view: Callable[[], View], read: Callable[[Reference], bytes], group: str, first: Place, limit: int
    ) -> None:
        self._view = view
        self._read = read
        self._group = group
        self._first = first
        self._limit = min(limit, PAGE_MAX)
        self._chosen: list[tuple[Place, QueueName, Head]] = []
        self._body: tuple[Reference | None, Sequence[Record]] = None, ()
        self.page = Page()

    def run(self, queues: Iterable[QueueName]) -> Iterator[None]:
        """Choose the oldest messages, and only then read their keys and count what waits behind them."""
        for name in queues:
            if state := unfinished(self._view(), self._group, *name):
                self._choose(name, state)
            yield
        for place, name, head in self._chosen:
            state = unfinished(self._view(), self._group, *name)
            if state and state.is_retained(head.offset) and self._is_on_page(place):
                self.page.rows.append(self._row(place, name, state, head))
            yield

    def _choose(self, name: QueueName, state: Unfinished) -> None:
        def place_of(offset: int) -> Place:
            return Place(state.entry(offset).visible_ms, name.topic_id, name.queue, offset)

        heads, resume = state.heads(self._start_in(name, state), self._limit)
        for head in heads:
            if not self._is_on_page(place := place_of(head.offset)):
                break
            self._chosen.append((place, name, head))
        self._chosen.sort(key=lambda each: each[0])
        if resume is not None:
            self._end_at(place_of(resume))
        if len(self._chosen) > self._limit:
            first_left_out, _, _ = self._chosen[self._limit]
            self._end_at(first_left_out)
            del self._chosen[self._limit :]

    def _start_in(self, name: QueueName, state: Unfinished) -> int:
        first = self._first
        own = name.topic_id, name.queue
        if own == (first.topic_id, first.queue):
            return first.offset
        if not first.visible_ms:
            return 0
        # The queues that sort earlier have had their messages of that millisecond listed.
        return state.offset_at(first.visible_ms + 1 if own < (first.topic_id, first.queue) else first.visible_ms)

    def _is_on_page(self, place: Place) -> bool:
        return self.page.next is None or place < self.page.next

    def _end_at(self, place: Place) -> None:
        # After the shard's time has stepped back, a later offset may have an earlier place. Paging must still end.
        if place > self._first and self._is_on_page(place):
            self.page.next = place

    def _row(self, place: Place, name: QueueName, state: Unfinished, head: Head) -> Row:
        entry = state.entry(head.offset)
        record = record_at(entry, head.offset)
        reference = entry.source.reference
        if self._body[0] != reference:
            self._body = reference, RecordBatch.FromString(self._read(reference)).records
        _, records = self._body
        behind, has_more_behind = state.behind(head, BEHIND_MAX)
        in_flight = head.in_flight
        kind = _state_of(in_flight)
        waits_for_time = kind in (pb.UNFINISHED_STATE_RETRYING, pb.UNFINISHED_STATE_POSTPONED)
        return Row(
            place=place,
            message_id=message_id(entry.source, record),
            topic=name.topic,
            key=records[record].key if records else b"",
            state=kind,
            attempts=in_flight.attempt if in_flight else 0,
            next_attempt_time_ms=in_flight.due_ms if in_flight and waits_for_time else 0,
            error=in_flight.reason if in_flight else "",
            behind=behind,
            has_more_behind=has_more_behind,
        )


def _state_of(in_flight: InFlightRange | None) -> int:
    if in_flight is None:
        return pb.UNFINISHED_STATE_WAITING
    if in_flight.lease:
        return pb.UNFINISHED_STATE_RUNNING
    if in_flight.is_postponed:
        return pb.UNFINISHED_STATE_POSTPONED
    has_failed = in_flight.attempt > 0 and in_flight.due_ms != REFUND_DUE_MS
    return pb.UNFINISHED_STATE_RETRYING if has_failed else pb.UNFINISHED_STATE_WAITING


def merged(pages: Sequence[Page], limit: int) -> Page:
    """Return the first `limit` rows of several shards, as far as all of their pages are complete."""
    rows = sorted((row for page in pages for row in page.rows), key=lambda row: row.place)
    ends = [page.next for page in pages if page.next] + [row.place for row in rows[limit : limit + 1]]
    end = min(ends, default=None)
    return Page([row for row in rows if end is None or row.place < end], end)


def page_message(page: Page) -> pb.ListUnfinishedMessagesReply:
    """Encode a page."""
    return pb.ListUnfinishedMessagesReply(
        messages=map(_row_message, page.rows),
        next=PLACE.pack(*page.next) if page.next else b"",
        missing_shards=page.missing_shards,
        has_hidden=page.has_hidden,
    )


def _row_message(row: Row) -> pb.UnfinishedMessage:
    fields = asdict(row)
    place = fields.pop("place")
    return pb.UnfinishedMessage(**fields, visible_time_ms=place.visible_ms, queue=place.queue, offset=place.offset)
