"""Bounded reads of a group's unfinished messages on a queue.

A *head* is an unfinished message that waits for no other: it is leased, or has a due time. On a key-ordered queue it
holds its key's lock. The first message that was never delivered counts as a head too.
"""

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from tallymq.txn.consumption import growth
from tallymq.txn.consumption.group import backoff_ms, on_topic, present
from tallymq.txn.consumption.in_flight import entries_at, overlapping
from tallymq.txn.consumption.key_lock import key_hashes_at
from tallymq.txn.consumption.retry_now import is_due_later
from tallymq.txn.messages.queue import find_by_id, offset_at
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import CursorState, GroupState, InFlightRange, Mark, QueueEntry, QueueState
from tallymq.txn.model.types import View
from tallymq.txn.queries.stored import bit_of, offset_of, records_of

RANGES_MAX = 512
"""The most in-flight ranges, or locked keys, that one read passes."""
SAMPLED = 16
"""How many of the oldest ranges, and of those that are due soonest, `overdue` looks at first."""
CLOCK_SLACK_MS = 5_000
"""How far a replica's clock may be behind the time of its last entry, when a retry is compared with the backoff."""


class Head(NamedTuple):
    """A head's offset and range. A message that was never delivered has no range."""

    offset: int
    in_flight: InFlightRange | None


class Overdue(NamedTuple):
    """Since when a group has had a message that it could have finished, and the last error of such a message."""

    since_ms: int
    error: str


class Unfinished:
    """A group's state on a queue. It is valid until the view changes."""

    def __init__(
        self, draft: Draft, group: GroupState | None, cursor_id: bytes, cursor: CursorState, queue: QueueState
    ) -> None:
        self._draft = draft
        self._group = group
        self._cursor_id = cursor_id
        self._queue_id = cursor_id[keys.QUEUE_ID]
        self._cursor = cursor
        self._queue = queue
        # Consumers by offsets take no key locks.
        self._has_locks = cursor.ordered_by_key and cursor.offsets is None

    def heads(self, start: int, limit: int) -> tuple[list[Head], int | None]:
        """Return at most `limit` heads from offset `start` on, and the offset to go on from, or None at the end."""
        delivered, resume = self._delivered_heads(start)
        found = list(islice(delivered, limit + 1))
        first_new = self._first_new()
        if first_new is not None and first_new >= start and all(each.offset != first_new for each in found):
            # A consumer by offsets may have retries above its cursor.
            found = sorted([*found, Head(first_new, None)], key=lambda each: each.offset)
        found = [each for each in found if resume is None or each.offset < resume]
        return found[:limit], found[limit].offset if len(found) > limit else resume

    def _delivered_heads(self, start: int) -> tuple[Iterator[Head], int | None]:
        cursor = self._cursor
        if cursor.clearing_from or not (cursor.leased or cursor.waiting):
            return iter(()), None
        # One failing key can have a million blocked ranges, and its lock queue is passed with one seek.
        if self._has_locks and cursor.behind > RANGES_MAX and (holders := self._lock_holders()) is not None:
            return (Head(offset, self._range_at(offset)) for offset in holders if offset >= start), None
        ranges, resume = self._ranges(start, RANGES_MAX)
        return (head for each in ranges for head in self._heads_in(each, start)), resume

    def _ranges(self, start: int, limit: int) -> tuple[list[InFlightRange], int | None]:
        """Return the ranges that end at or after `start`, and the first offset of the next range beyond `limit`."""
        first_key = keys.in_flight_key(self._cursor_id, start)
        page = [each for _, each in self._draft.range(first_key, keys.offsets_end(first_key), limit + 1, InFlightRange)]
        return page[:limit], page[limit].first_offset if len(page) > limit else None

    def _heads_in(self, in_flight: InFlightRange, start: int) -> Iterator[Head]:
        if in_flight.waits_for_key:
            return
        for number in bits.numbers(bits.unpack(in_flight.outstanding)):
            offset = in_flight.first_offset + number
            # A lease may also hold the later messages of a key.
            may_follow = in_flight.lease and self._has_locks and self._cursor.multi_per_key
            if offset >= start and not (may_follow and self._follows_another(offset)):
                yield Head(offset, in_flight)

    def _lock_holders(self) -> list[int] | None:
        """Return the offsets of all messages that hold a key lock, in order, or None if there are too many."""
        prefix = keys.KEY_LOCKS + self._cursor_id
        start = prefix
        found: list[int] = []
        while len(found) <= RANGES_MAX and self._cursor.waiting <= RANGES_MAX:
            first = self._draft.range(start, keys.end_of(prefix), 1, Mark)
            if not first:
                return sorted(found)
            key, _ = first[0]
            found.append(keys.offset_in(key))
            start = keys.offsets_end(key)
        return None

    def _range_at(self, offset: int) -> InFlightRange:
        _, in_flight = next(overlapping(self._draft, self._cursor_id, offset, offset + 1))
        return in_flight

    def _first_new(self) -> int | None:
        """Return the first offset that was never delivered, if there is one."""
        offset = max(self._cursor.next_offset, self._queue.first_offset)
        return offset if offset < self._queue.next_offset else None

    def _key_hash(self, offset: int) -> int:
        ((_, key_hash),) = key_hashes_at(self._draft, self._queue_id, first_offset=offset, outstanding=1)
        return key_hash

    def _follows_another(self, offset: int) -> bool:
        key_hash = self._key_hash(offset)
        start = keys.lock_key(self._cursor_id, key_hash, offset=0)
        return bool(self._draft.range(start, keys.lock_key(self._cursor_id, key_hash, offset), 1, Mark))

    def behind(self, head: Head, limit: int) -> tuple[int, bool]:
        """Return how many messages wait behind a head, and whether the count stopped at `limit`."""
        if head.in_flight is None:
            return self._queue.next_offset - head.offset - 1, False
        if not self._has_locks:
            return 0, False
        if self._cursor.leased + self._cursor.waiting == 1:
            # This is the only locked key.
            return self._cursor.behind, False
        start = keys.lock_key(self._cursor_id, self._key_hash(head.offset), head.offset + 1)
        count = len(self._draft.range(start, keys.offsets_end(start), limit + 1, Mark))
        return min(count, limit), count > limit

    def entry(self, offset: int) -> QueueEntry:
        """Return the queue entry that holds a retained offset."""
        return next(entries_at(self._draft, self._queue_id, offset))

    def is_retained(self, offset: int) -> bool:
        """Return whether an offset that was unfinished a moment ago is still stored."""
        return offset >= self._queue.first_offset

    def offset_at(self, time_ms: int) -> int:
        """Return the first offset that became visible at or after a time."""
        return offset_at(self._draft, self._queue_id, self._queue, time_ms)

    def first_due_later(self, start: int, now_ms: int, wanted_id: bytes) -> tuple[int | None, int | None]:
        """Look for a message from offset `start` on that waits for a later time, and has `wanted_id` if that is given.

        Return its offset, or None and the offset to go on from. Both are None at the end.
        """
        later = keys.due_before(keys.WAITING + self._cursor_id, now_ms)
        if not self._draft.range(later, keys.end_of(keys.WAITING + self._cursor_id), 1, Mark):
            return None, None
        ranges, resume = self._ranges(start, RANGES_MAX)
        for each in ranges:
            if is_due_later(each, now_ms):
                offset = self._offset_in(each, wanted_id) if wanted_id else max(each.first_offset, start)
                if offset is not None and offset >= start:
                    return offset, None
        return None, resume

    def _offset_in(self, in_flight: InFlightRange, wanted_id: bytes) -> int | None:
        outstanding = bits.unpack(in_flight.outstanding)
        for entry in entries_at(self._draft, self._queue_id, in_flight.first_offset):
            if bit := bit_of(entry.source, wanted_id) & records_of(entry):
                number = offset_of(entry, bits.first(bit)) - in_flight.first_offset
                if number >= 0 and outstanding >> number & 1:
                    return in_flight.first_offset + number
            if entry.first_offset + entry.count >= in_flight.first_offset + outstanding.bit_length():
                break
        return None

    def overdue(self, now_ms: int) -> Overdue | None:
        """Return what is overdue, or None if all that is unfinished is in a planned wait, or behind such a message.

        A message is overdue from when it became visible, or from the end of its postponement.
        """
        due = [each for each in self._sample(now_ms) if not self._is_planned(each, now_ms)]
        times = [*map(self._overdue_since_ms, due)]
        first_new = self._first_new()
        # An added queue waits for its ancestors, which answer for themselves.
        is_blocked = self._queue.split and growth.is_blocked(
            self._draft, self._cursor.topic, self._cursor_id, self._queue
        )
        if first_new is not None and not is_blocked:
            times.append(self.entry(first_new).visible_ms)
        error = next((each.reason for each in due if each.reason), "")
        return Overdue(min(times), error) if times else None

    def waits_ms(self, now_ms: int) -> int:
        """Return how long it is at least until every retry and postponed message is due: half of that time, or more."""
        prefix = keys.WAITING + self._cursor_id
        wait_ms = 0
        # A range is read only forwards. Doubling the wait takes a few seeks, however many messages there are.
        while later := self._draft.range(keys.due_before(prefix, now_ms + 2 * wait_ms), keys.end_of(prefix), 1, Mark):
            wait_ms = keys.waiting_due_ms(later[0][0]) - now_ms
        return wait_ms

    def _is_planned(self, in_flight: InFlightRange, now_ms: int) -> bool:
        """Return whether a range waits for a time that its handler has chosen."""
        if in_flight.is_postponed:
            return in_flight.due_ms > now_ms
        if in_flight.lease or self._group is None:
            return False
        # The state does not say who chose a retry's delay. But no backoff ends this late, so it was the handler.
        longest_ms = backoff_ms(on_topic(self._group, self._cursor.topic), in_flight.attempt)
        return in_flight.due_ms > now_ms + longest_ms + CLOCK_SLACK_MS

    def _is_active(self, in_flight: InFlightRange, now_ms: int) -> bool:
        """Return whether a range is neither blocked by key locks, nor postponed, nor in a planned retry."""
        return not in_flight.waits_for_key and not in_flight.is_postponed and not self._is_planned(in_flight, now_ms)

    def _overdue_since_ms(self, in_flight: InFlightRange) -> int:
        if in_flight.is_postponed:
            return in_flight.due_ms
        return max(in_flight.postponed_until_ms, self.entry(in_flight.first_offset).visible_ms)

    def _sample(self, now_ms: int) -> list[InFlightRange]:
        """Return some ranges with heads: the oldest that are active, and those that are due soonest."""
        cursor = self._cursor
        if cursor.clearing_from or not (cursor.leased or cursor.waiting):
            return []
        ranges, resume = self._ranges(0, SAMPLED)
        if resume is not None and not any(self._is_active(each, now_ms) for each in ranges):
            holders = self._lock_holders() if self._has_locks and cursor.behind > RANGES_MAX else None
            ranges = self._ranges(0, RANGES_MAX)[0] if holders is None else [*map(self._range_at, holders)]
        waiting = keys.WAITING + self._cursor_id
        soonest = self._draft.range(waiting, keys.end_of(waiting), SAMPLED, Mark)
        oldest = islice((each for each in ranges if self._is_active(each, now_ms)), SAMPLED)
        return [*oldest, *(self._range_at(keys.offset_in(key)) for key, _ in soonest)]


def unfinished(view: View, group: str, topic: str, topic_id: int, number: int) -> Unfinished | None:
    """Return a group's state on a queue, or None if the queue is gone. Without a position, it has finished nothing."""
    draft = reading(view)
    queue = find_by_id(draft, topic, topic_id, number)
    if isinstance(queue, Rejection):
        return None
    state = present(draft, group)
    no_group = 0
    cursor_id = keys.cursor_id_of(topic_id, number, no_group if isinstance(state, Rejection) else state.number)
    cursor = draft.get(keys.cursor_key(cursor_id), CursorState)
    settings = None if isinstance(state, Rejection) else state
    return Unfinished(draft, settings, cursor_id, cursor or CursorState(group, topic, queue.first_offset), queue)
