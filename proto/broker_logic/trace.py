"""TraceTransactions and TraceQueue, for the server and `memory://`: bounded scans for a key or an id.

A message moves from in doubt to delayed, held and visible, and may outlive its queue entry as a dead letter. The scans
go in the same order, so a message that moves on meanwhile is seen twice rather than missed.
"""

import re
import struct
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Literal

from msgspec import Struct, structs

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.batches import KEY_BYTES_MAX
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filters import passes
from tallymq.proto.broker_logic.model import encode_id
from tallymq.proto.broker_logic.reconciliation import keys_of
from tallymq.proto.broker_logic.rocketmq_properties import is_found_by
from tallymq.proto.broker_logic.validation import TIME_MS_MAX, check_name, check_range, check_text
from tallymq.proto.headers import outbox_id
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.proto.sagas import REPLIES_ENDING, belongs_to_saga, key_prefix
from tallymq.txn.consumption.group import present
from tallymq.txn.messages.delayed_index import message_id
from tallymq.txn.model import bits, keys
from tallymq.txn.model.answers import GroupDelivery, HalfInfo, QueueInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import QueueEntry
from tallymq.txn.model.types import DeliveryStage, Reference, View
from tallymq.txn.queries import cross_shard, lookup, purges, resets, stored
from tallymq.txn.queries.group_delivery import Position
from tallymq.txn.queries.stored import Stored

BATCHES_MAX, READ_BYTES_MAX, ROWS_MAX = 10_000, 32 << 20, 500
"""A call ends after so many batches, stored bytes, or messages and groups in its reply."""
STEP_BYTES = 1 << 20
FURTHER_QUEUES_MAX = 256
GROUPS_MAX = 256
"""Groups per message."""

_TOKEN = struct.Struct(">BIQ21p")
"""The section, the next record of a batch, the end of the offsets to search, and the batch's place."""
PLACE_BYTES = _TOKEN.size
_ID = re.compile("[0-9A-Fa-f]{32}")
_STATES = {
    DeliveryStage.NOT_YET: pb.DELIVERY_STATE_WAITING,
    DeliveryStage.BEHIND: pb.DELIVERY_STATE_WAITING,
    DeliveryStage.LEASED: pb.DELIVERY_STATE_IN_FLIGHT,
    DeliveryStage.AWAITS_RETRY: pb.DELIVERY_STATE_RETRYING,
    DeliveryStage.DEAD_LETTER: pb.DELIVERY_STATE_DEAD,
    DeliveryStage.ACKNOWLEDGED: pb.DELIVERY_STATE_ACKNOWLEDGED,
    DeliveryStage.FILTERED: pb.DELIVERY_STATE_FILTERED,
    DeliveryStage.SKIPPED: pb.DELIVERY_STATE_SKIPPED,
    DeliveryStage.PASSED: pb.DELIVERY_STATE_PASSED,
}

Shows = Callable[[Literal["topic", "producer_group", "consumer_group"], str], bool]
"""Tells whether the caller may read a topic, or describe a group."""
_Section = tuple[Callable[[], list[Stored]], Callable[[Stored, int, Record], None]]
"""Returns the next page, and reports a match."""


class Trace(Struct, frozen=True):
    """The fields of TraceTransactionsRequest or TraceQueueRequest."""

    key: str = ""
    topic: str = ""
    shard: int = 0
    queue: int = 0
    group: str = ""
    since_time_ms: int = 0
    until_time_ms: int = 0
    pending_only: bool = False
    id_only: bool = False
    skip_finished: bool = False
    after: bytes = b""
    further_queues: tuple[tuple[str, int], ...] = ()


def trace_of(request: pb.TraceTransactionsRequest | pb.TraceQueueRequest) -> Trace:
    """Decode a request."""
    fields = {field.name: value for field, value in request.ListFields()}
    further = tuple((each.topic, each.queue) for each in fields.pop("further_queues", ()))
    return Trace(**fields, further_queues=further)


def check_trace(trace: Trace) -> None:
    """Reject an invalid request."""
    check_text(trace.key, 0 if trace.pending_only else 1, KEY_BYTES_MAX, "key")
    for name, what in ((trace.topic, "topic"), (trace.group, "group")):
        if name:
            check_name(name, what)
    check_range(trace.since_time_ms, 0, TIME_MS_MAX, "since_time_ms")
    check_range(trace.until_time_ms, 0, TIME_MS_MAX, "until_time_ms")
    check_range(len(trace.further_queues), 0, FURTHER_QUEUES_MAX, "the number of further_queues")
    for name, _queue in trace.further_queues:
        check_name(name, "topic")
    if len(trace.after) not in (0, PLACE_BYTES):
        raise Refused(Error.OUT_OF_RANGE, "after is not from an earlier reply")


class Tracer:
    """One call. Its scans fill `reply`, and yield between steps, when the state may change. They raise Refused."""

    def __init__(
        self, view: Callable[[], View], read: Callable[[Reference], bytes], trace: Trace, shows: Shows
    ) -> None:
        self._view, self._read, self._trace, self._shows = view, read, trace, shows
        self._id = bytes.fromhex(trace.key) if _ID.fullmatch(trace.key) else b""
        self._reply_key_prefix = key_prefix(trace.key).encode()
        self._section, self._record, self._end, self._place = _TOKEN.unpack(trace.after or bytes(PLACE_BYTES))
        self._batches = self._read_bytes = self._rows = self._topic_id = 0
        self._body: tuple[Reference | None, Sequence[Record]] = None, ()
        self._finished_below = 0
        """The visible messages below this offset are searched only if they are dead letters."""
        self.reply = pb.TraceReply()

    def following(self, topic: str, queue: int) -> Tracer:
        """Return a tracer for another queue, which has only the rest of this call's limits."""
        trace = structs.replace(self._trace, topic=topic, queue=queue, after=b"")
        other = Tracer(self._view, self._read, trace, self._shows)
        other._batches = self._batches
        other._read_bytes = self._read_bytes
        other._rows = self._rows
        return other

    def transactions(self) -> Iterator[None]:
        """Search a shard's messages that are in doubt or rolled back, and the ids that it remembers."""
        if self._id and not self._trace.pending_only:
            self._look_up_id()
        if not self.reply.messages and not self._trace.id_only:
            yield from self._scan([(self._uncommitted, self._add_uncommitted)])

    def queue(self, topic_id: int) -> Iterator[None]:
        """Search a queue's messages."""
        self._topic_id = topic_id
        if self._trace.skip_finished:
            watermarks = lookup.group_watermarks(self._view(), self._trace.topic, self._trace.queue)
            wanted = [offset for group, offset in watermarks.items() if self._trace.group in ("", group)]
            self._finished_below = min(wanted, default=self._queue().next_offset)
        purged = purges.of_queue(self._view(), self._trace.topic, self._trace.queue)
        if not self._trace.pending_only and (purged.delayed or self._trace.since_time_ms <= purged.visible_ms):
            self.reply.purge_time_ms = purged.time_ms
        sections: list[_Section] = [
            (partial(self._page, stored.delayed), partial(self._add_pending, pb.MESSAGE_STATE_DELAYED)),
            (partial(self._page, stored.held), partial(self._add_pending, pb.MESSAGE_STATE_HELD)),
        ]
        if not self._trace.pending_only:
            sections += [(self._visible, self._add_visible), (self._dead, self._add_visible)]
        yield from self._scan(sections)

    def _scan(self, sections: Sequence[_Section]) -> Iterator[None]:
        while self._section < len(sections):
            read_page, add = sections[self._section]
            if not (page := read_page()):
                self._section, self._record, self._place = self._section + 1, 0, b""
                continue
            self._step(page, add)
            if self._batches >= BATCHES_MAX or self._read_bytes >= READ_BYTES_MAX or self._rows >= ROWS_MAX:
                self.reply.next = _TOKEN.pack(self._section, self._record, self._end, self._place)
                return
            yield

    def _step(self, page: list[Stored], add: Callable[[Stored, int, Record], None]) -> None:
        """Search up to the next match, or list a page if there is no key.

        Bodies are read at once, because they may be reclaimed after a yield.
        """
        bytes_end = self._read_bytes + STEP_BYTES
        for each in page:
            while match := self._match(each, self._record if each.place == self._place else 0):
                number, record = match
                add(each, number, record)
                self._place = each.place
                self._record = number + 1
                self._rows += 1
                if self._trace.key or self._rows >= ROWS_MAX:
                    return
            self._place, self._record = (int.from_bytes(each.place) + 1).to_bytes(len(each.place)), 0
            self._batches += 1
            self.reply.scanned_count += each.records.bit_count()
            if self._read_bytes >= bytes_end:
                return

    def _match(self, each: Stored, first: int) -> tuple[int, Record] | None:
        key, reference, wanted = self._trace.key, each.source.reference, each.records >> first << first
        named = stored.bit_of(each.source, self._id)
        if not (wanted := wanted & named if self._trace.id_only else wanted):
            return None
        topic = each.half.topic if each.half else self._trace.topic
        if self._body[0] != reference:
            body = self._read(reference)
            self._read_bytes += len(body)
            may_have_reply = topic.endswith(REPLIES_ENDING) and self._reply_key_prefix in body
            may_match = named or key.encode() in body or may_have_reply
            self._body = reference, RecordBatch.FromString(body).records if may_match else ()
        for number in bits.numbers(wanted if self._body[1] else 0):
            record = self._body[1][number]
            has_id = named >> number & 1 or (self._id and outbox_id(topic, record) == key)
            if not key or has_id or is_found_by(record, key) or belongs_to_saga(topic, record, key):
                return number, record
        return None

    def _is_in_period(self, time_ms: int) -> bool:
        return self._trace.since_time_ms <= time_ms <= (self._trace.until_time_ms or TIME_MS_MAX)

    def _searches(self, topic: str) -> bool:
        return self._trace.topic in ("", topic) and self._shows("topic", topic)

    def _look_up_id(self) -> None:
        add = partial(self.reply.messages.add, message_id=self._id)
        if (gone := stored.cancelled(self._view(), self._id)) and self._searches(gone.topic):
            add(state=pb.MESSAGE_STATE_CANCELLED, topic=gone.topic, queue=keys.queue_number_of(gone.queue_id))
        elif (info := lookup.message(self._view(), self._id, with_decisions=False)) and self._searches(info.topic):
            if info.half is None or info.half.committed >> info.record & 1:
                add(state=pb.MESSAGE_STATE_ACCEPTED, topic=info.topic, queue=info.queue)
            else:
                self._add_half(info.half, info.record)

    def _uncommitted(self) -> list[Stored]:
        page = stored.uncommitted(self._view(), self._place, in_doubt_only=self._trace.pending_only)
        return [each._replace(records=self._searchable(each)) if each.records else each for each in page]

    def _searchable(self, each: Stored) -> int:
        if (half := each.half) is None or not self._searches(half.topic):
            return 0
        records = each.records & ~(0 if self._is_in_period(half.prepared_ms) else bits.unpack(half.rolled_back))
        if records and not self._shows("producer_group", half.producer_group):
            self.reply.has_hidden = True
            return 0
        return records

    def _add_uncommitted(self, each: Stored, number: int, record: Record) -> None:
        reference = each.source.reference
        if half := lookup.half(self._view(), reference.index, reference.batch, with_decisions=False):
            self._add_half(half, number, self._listed_keys(record))

    def _listed_keys(self, record: Record) -> list[bytes]:
        return [] if self._trace.key else keys_of(record)

    def _add_half(self, half: HalfInfo, number: int, listed_keys: Sequence[bytes] = ()) -> None:
        decider, record = cross_shard.decided_by(self._view(), half, number)
        first, position = (
            (decider.coordinator, 0) if decider.coordinator else (decider, decider.first_position + record)
        )
        self.reply.messages.add(
            message_id=encode_id(half.instance, half.sequence, half.first_position + number),
            state=pb.MESSAGE_STATE_IN_DOUBT if half.in_doubt >> number & 1 else pb.MESSAGE_STATE_ROLLED_BACK,
            topic=half.topic,
            queue=half.queue,
            time_ms=half.prepared_ms,
            producer_group=half.producer_group,
            transaction_id=encode_id(first.instance, first.sequence, position),
            keys=listed_keys,
        )

    def _queue(self) -> QueueInfo:
        queue = lookup.queue(self._view(), self._trace.topic, self._trace.queue)
        if queue is None or queue.topic_id != self._topic_id or queue.dropping:
            raise Refused(Error.TOPIC_NOT_READY, self._trace.topic)
        return queue

    def _page(self, read: Callable[[View, bytes, bytes], list[Stored]]) -> list[Stored]:
        return read(self._view(), keys.queue_id_of(self._queue().topic_id, self._trace.queue), self._place)

    def _visible(self) -> list[Stored]:
        """Return the entries of the period, and after it those that were redriven."""
        trace, queue, view = self._trace, self._queue(), self._view()
        if not self._place:
            offset_at = partial(resets.offset_at, view, trace.topic, trace.queue)
            self._place = keys.number_part(offset_at(trace.since_time_ms))
            self._end = offset_at(trace.until_time_ms + 1) if trace.until_time_ms else queue.next_offset
        if queue.first_offset and self._place <= keys.number_part(queue.first_offset):
            self.reply.is_trimmed = True
        self._place = max(self._place, keys.number_part(self._finished_below))
        stop = max(self._end, lookup.redriven_until(view, trace.topic, trace.queue))
        return [
            each if each.group_number or each.entry.first_offset < self._end else each._replace(records=0)
            for each in self._page(stored.visible)
            if each.entry and each.entry.first_offset < stop
        ]

    def _dead(self) -> list[Stored]:
        """Return the dead letters whose offsets retention has removed, or the search has skipped."""
        first = max(self._queue().first_offset, self._finished_below)

        def is_wanted(entry: QueueEntry) -> bool:
            return entry.first_offset < first and (entry.redrive is not None or self._is_in_period(entry.visible_ms))

        page = self._page(stored.dead) if first else []
        return [each if each.entry and is_wanted(each.entry) else each._replace(records=0) for each in page]

    def _add_pending(self, state: pb.MessageState, each: Stored, number: int, record: Record) -> None:
        self._add(state, each, number, record).time_ms = each.due_ms

    def _add(self, state: pb.MessageState, each: Stored, number: int, record: Record) -> pb.TracedMessage:
        return self.reply.messages.add(
            message_id=message_id(each.source, number),
            state=state,
            topic=self._trace.topic,
            queue=self._trace.queue,
            key=record.key,
            keys=self._listed_keys(record),
            outbox_id=bytes.fromhex(outbox_id(self._trace.topic, record)),
        )

    def _add_visible(self, each: Stored, number: int, record: Record) -> None:
        entry, trace = each.entry, self._trace
        assert entry is not None, "a visible message has an entry"
        offset = stored.offset_of(entry, number)
        position = Position(reading(self._view()), trace.topic, trace.queue, entry, offset, partial(passes, record))
        groups, is_trimmed = self._groups(position, each.group_number), offset < self._queue().first_offset
        if is_trimmed and not any(group.stage is DeliveryStage.DEAD_LETTER for group in groups):
            return
        found = self._add(pb.MESSAGE_STATE_EXPIRED if is_trimmed else pb.MESSAGE_STATE_VISIBLE, each, number, record)
        found.offset, found.time_ms, found.redriven = offset, entry.visible_ms, entry.redrive is not None
        found.may_be_redriven = any(position.redriven_ranges())
        found.groups.extend(_delivery(group, redriven=found.redriven) for group in groups)

    def _groups(self, position: Position, only: int) -> list[GroupDelivery]:
        if self._trace.group:
            named = present(reading(self._view()), self._trace.group)
            if isinstance(named, Rejection) or only not in (0, named.number):
                return []
            only = named.number
        found = position.groups(GROUPS_MAX + 1, only)
        shown = [each for each in found[:GROUPS_MAX] if self._shows("consumer_group", each.group)]
        self.reply.has_hidden |= len(shown) < len(found)
        self._rows += len(found)
        return shown


def _delivery(found: GroupDelivery, *, redriven: bool) -> pb.TracedDelivery:
    return pb.TracedDelivery(
        group=found.group,
        state=_STATES[found.stage],
        attempts=found.attempts,
        time_ms=found.time_ms,
        error=found.reason,
        detail=found.detail,
        paused=found.paused,
        redriven=redriven,
        replay_epoch=found.replay_epoch,
        behind_key=found.stage is DeliveryStage.BEHIND,
    )
