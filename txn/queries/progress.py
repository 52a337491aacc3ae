"""Queries about what has become of each offset of a queue for one group."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from tallymq.txn.consumption import unhandled
from tallymq.txn.consumption.group import present
from tallymq.txn.consumption.group_options import filter_on, has_consumers_filter
from tallymq.txn.consumption.in_flight import entries_at, is_for, spanning, unfinished_bits, watermark_of
from tallymq.txn.consumption.redrive import dead_bits
from tallymq.txn.consumption.replay_epoch import delivery_epoch
from tallymq.txn.messages.queue import find_by_id
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import CursorState, DeadState, GroupState, QueueEntry, QueueState
from tallymq.txn.model.types import View


class Fates(NamedTuple):
    """Bit sets over a range of offsets. An offset in none of them is acknowledged, or the filter has skipped it."""

    unfinished: int
    dead: int
    unhandled: int


class Progress:
    """A group's state on a queue. It is valid until the view changes."""

    def __init__(self, view: View, group: GroupState, topic: str, number: int, queue: QueueState) -> None:
        self._draft = reading(view)
        self._cursor_id = keys.cursor_id_of(queue.topic_id, number, group.number)
        cursor = self._draft.get(keys.cursor_key(self._cursor_id), CursorState) if group.number else None
        self.cursor = unhandled.under_filter(cursor or CursorState("", topic, 0), group)
        self.queue = queue
        self.filter = filter_on(group, topic)
        self.has_consumers_filter = has_consumers_filter(group, topic)

    @property
    def watermark(self) -> int:
        """The group's first unfinished offset."""
        return max(watermark_of(self._draft, self._cursor_id, self.cursor), self.queue.first_offset)

    def fates(self, start: int, end: int) -> Fates:
        """Return the fates of the offsets [start, end), counted from `start`."""
        return Fates(
            unfinished_bits(self._draft, self._cursor_id, self.cursor, start, end),
            dead_bits(self._draft, self._cursor_id, self.cursor, start, end),
            _bits_of(self.cursor.unhandled, start, end),
        )

    def has_unhandled_from(self, offset: int) -> bool:
        """Return whether the group may have left a message from this offset on unhandled, and handled a later one."""
        cursor = self.cursor
        has_skipped_all = any(first <= offset and end >= cursor.next_offset for first, end in cursor.skipped)
        # After a split, the later message may be in an added queue.
        if offset >= self.queue.next_offset or (has_skipped_all and self.queue.split is None):
            return False
        if any(end > offset for _, end in cursor.unhandled):
            return True
        letters = spanning(self._draft, keys.dead_key(self._cursor_id, offset), self.queue.next_offset, DeadState)
        return next(letters, None) is not None

    def entries(self, start: int, end: int) -> Iterator[QueueEntry]:
        """Yield the queue entries that hold those offsets, except what was redriven for other groups."""
        for entry in entries_at(self._draft, self._cursor_id[keys.QUEUE_ID], start):
            if is_for(self._draft, self._cursor_id, entry):
                yield entry
            if entry.first_offset + entry.count >= end:
                return

    def epoch(self, entry: QueueEntry, offset: int) -> int:
        """Return the replay epoch with which an offset is delivered."""
        return delivery_epoch(self.cursor, offset, entry.redrive)


def progress(view: View, group: str, topic: str, topic_id: int, number: int) -> Progress | Rejection:
    """Return a group's state on a queue. A group that the shard does not know has finished nothing."""
    draft = reading(view)
    queue, state = find_by_id(draft, topic, topic_id, number), present(draft, group)
    if isinstance(queue, Rejection):
        return queue
    return Progress(view, GroupState(0, 0, 0, 0, 0) if isinstance(state, Rejection) else state, topic, number, queue)


def _bits_of(ranges: Iterable[tuple[int, int]], start: int, end: int) -> int:
    clipped = ((max(first, start), min(last, end)) for first, last in ranges)
    return sum(bits.full(last - first) << first - start for first, last in clipped if first < last)
