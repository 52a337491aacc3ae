"""Evaluates filters on stored messages, outside the state machine.

A scan is a generator that yields between small steps, so that the server can run it in time slices.
"""

from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import asdict, replace

from tallymq.proto.broker_logic.filters import Filter, Matcher, matcher_of
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.proto.slices import Sliced
from tallymq.txn.consumption.group_options import filter_on
from tallymq.txn.consumption.in_flight import SPAN_MAX
from tallymq.txn.model import bits
from tallymq.txn.model.answers import GroupInfo, QueueInfo
from tallymq.txn.model.commands import FilteredLease, Lease, UpdateGroup
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import LeasedSpan
from tallymq.txn.model.types import SKIP_HORIZONS_VERSION, GroupOptions, Reference, View
from tallymq.txn.queries import lookup, resets

STEP_RECORDS_MAX = 256
SCAN_BYTES_MAX = 32 << 20
"""The stored bytes after which a scan returns what it has."""
ARRIVED_RECORDS_MAX = 32
ARRIVED_BYTES_MAX = 64 << 10
"""More new messages than these limits allow are left to a scan, which can run in time slices."""

Read = Callable[[Reference], bytes]


class Batches:
    """Reads stored batches for one scan, and keeps the latest one."""

    def __init__(self, read: Read) -> None:
        self._read = read
        self._reference: Reference | None = None
        self._raw = b""
        self._records: Sequence[Record] | None = None
        self.sliced = Sliced(b"")
        self.bytes_read = 0

    def load(self, reference: Reference) -> None:
        """Make a batch the current one. Raises what `read` raises."""
        if reference != self._reference:
            self._raw = self._read(reference)
            self._reference, self._records, self.sliced = reference, None, Sliced(self._raw)
            self.bytes_read += reference.length

    def matching(self, span: LeasedSpan, matcher: Matcher | None) -> int:
        """Load a span's batch and return the bits of the matching messages, counted from the span's first offset."""
        self.load(span.reference)
        if matcher is None:
            return bits.full(span.count)
        if self._records is None:
            self._records = RecordBatch.FromString(self._raw).records
        found = 0
        for number, position in enumerate(bits.numbers(span.selected)):
            if matcher(self._records[position]):
                found |= 1 << number
        return found


class Arrivals:
    """A few new messages at the end of a queue, read once for all groups that filter them."""

    def __init__(self, view: View, read: Read, topic: str, queue: int) -> None:
        self._view = view
        self._read = read
        self._topic = topic
        self._queue = queue
        self._found: dict[tuple[int, int], list[Record]] = {}

    def since(self, topic_id: int, offset: int) -> list[Record]:
        """Return all messages from an offset on, or none if they are too many, redriven or unreadable."""
        if (topic_id, offset) not in self._found:
            self._found[topic_id, offset] = self._load(topic_id, offset)
        return self._found[topic_id, offset]

    def _load(self, topic_id: int, offset: int) -> list[Record]:
        queue = lookup.queue(self._view, self._topic, self._queue)
        if queue is None or queue.topic_id != topic_id or queue.next_offset - offset > ARRIVED_RECORDS_MAX:
            return []
        spans = lookup.browse(self._view, self._topic, self._queue, offset, ARRIVED_RECORDS_MAX)
        # Redriven and trimmed messages leave a gap.
        is_complete = sum([span.count for span in spans]) == queue.next_offset - offset
        if not is_complete or sum([span.reference.length for span in spans]) > ARRIVED_BYTES_MAX:
            return []
        found: list[Record] = []
        for span in spans:
            try:
                records = RecordBatch.FromString(self._read(span.reference)).records
                found += [records[position] for position in bits.numbers(span.selected)]
            except Exception:  # noqa: BLE001 - an unreadable message is leased, and its delivery reports it
                return []
        return found


def start_offset(view: View, queue: QueueInfo, at_latest: bool, time_ms: int) -> int:
    """Return where a reader without a position starts: at a time if one is given, otherwise at an end."""
    if time_ms:
        return resets.offset_at(view, queue.topic, queue.queue, time_ms)
    return queue.next_offset if at_latest else queue.first_offset


def group_filter(info: GroupInfo | None, topic: str) -> Filter:
    """Return a group's filter on a topic."""
    return Filter() if info is None else Filter(*filter_on(info, topic))


def filter_update(group: str, topic: str, wanted: Filter) -> UpdateGroup:
    """Return the command that sets a group's filter on a topic."""
    return UpdateGroup(group, GroupOptions(topic, tags=wanted.tags, where=wanted.where), Filter.__struct_fields__)


def filter_after(info: GroupInfo | None, update: UpdateGroup) -> Filter:
    """Return the filter that an update leaves on its topic."""
    changes = {name: getattr(update.options, name) for name in Filter.__struct_fields__ if name in update.changed}
    return replace(group_filter(info, update.options.topic), **changes)


class GroupScan:
    """The verdicts of one version of a group's filter on the offsets ahead of its cursor on one queue.

    With `skips_nothing`, every message matches, for a consumer that does not inherit the filter.
    """

    def __init__(self, info: GroupInfo, topic: str, topic_id: int, *, skips_nothing: bool = False) -> None:
        self._version, self._filter, self._topic = info.options_version, group_filter(info, topic), topic
        self.skips_nothing = skips_nothing
        self._matcher = None if skips_nothing else matcher_of(self._filter)
        self._topic_id = topic_id
        self._start = self._size = self._skipped = 0

    def is_for(self, info: GroupInfo | None) -> bool:
        """Return whether the group still has this version of the filter."""
        if info is None:
            return False
        return (info.options_version, group_filter(info, self._topic)) == (self._version, self._filter)

    def advance(self, view: View, read: Read, plain: Lease) -> Iterator[None]:
        """Evaluate from the cursor on, until enough messages match for a lease, or the queue or a limit is reached."""
        queue = lookup.queue(view, plain.topic, plain.queue)
        position = lookup.group_queue(view, plain.group, plain.topic, plain.queue)
        if queue is None or queue.topic_id != self._topic_id:
            self._size = self._skipped = 0
            return
        if position is None or not lookup.has_position(view, plain.group, queue.topic_id, plain.queue):
            self._move_to(start_offset(view, queue, plain.start_at_latest, plain.start_at_ms))
        else:
            self._move_to(max(position.next_offset, queue.first_offset))
        size_max, batches = min(queue.next_offset - self._start, SPAN_MAX), Batches(read)
        while self._size < size_max and self._size - self._skipped.bit_count() < plain.records_max:
            step_end = min(self._size + STEP_RECORDS_MAX, size_max)
            now = lookup.queue(view, plain.topic, plain.queue)
            if now is None or now.topic_id != self._topic_id or now.dropping or now.first_offset > self._start:
                return
            for span in lookup.browse(view, plain.topic, plain.queue, self._start + self._size, step_end - self._size):
                self._evaluate(batches, span)
                if batches.bytes_read >= SCAN_BYTES_MAX:
                    return
                yield
            self._size = step_end

    @property
    def skips_all(self) -> bool:
        """Whether there are verdicts, and no message matches."""
        return 0 < self._size == self._skipped.bit_count()

    def skip(self, arrivals: Arrivals) -> bool:
        """Add the verdicts on the rest of the queue if none of its messages matches. Return whether that was done."""
        records = arrivals.since(self._topic_id, self._start + self._size)
        if not records or self._matcher is None or self._size + len(records) > SPAN_MAX:
            return False
        try:
            if any(map(self._matcher, records)):
                return False
        except Exception:  # noqa: BLE001 - as in `_evaluate`, such a message may match
            return False
        self._skipped |= bits.full(len(records)) << self._size
        self._size += len(records)
        return True

    def command(self, view: View, plain: Lease) -> FilteredLease:
        """Return `plain` with the verdicts."""
        return FilteredLease(
            **asdict(plain),
            topic_id=self._topic_id,
            filter_version=self._version,
            first_offset=self._start,
            count=self._size,
            skipped=bits.pack(self._skipped),
            skips_nothing=self.skips_nothing and reading(view).machine_version() >= SKIP_HORIZONS_VERSION,
        )

    def _move_to(self, start: int) -> None:
        passed = start - self._start
        self._start = start
        if 0 <= passed <= self._size:
            self._size, self._skipped = self._size - passed, self._skipped >> passed
        else:
            self._size = self._skipped = 0

    def _evaluate(self, batches: Batches, span: LeasedSpan) -> None:
        try:
            skipped = bits.full(span.count) ^ batches.matching(span, self._matcher)
        except Exception:  # noqa: BLE001 - an unreadable message may match, so it is leased, and its delivery reports it
            skipped = 0
        self._skipped |= skipped << span.first_offset - self._start
        self._size = span.first_offset + span.count - self._start
