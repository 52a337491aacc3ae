"""What each group has done with one offset, as far as the state proves it.

A redrive gives a message another offset, and its earlier one then looks acknowledged. Callers must look for that.
"""

from collections.abc import Callable, Iterator
from itertools import islice

from msgspec.structs import replace

from tallymq.txn.consumption import growth, unhandled
from tallymq.txn.consumption.group import present
from tallymq.txn.consumption.group_options import filter_on, has_consumers_filter, is_paused
from tallymq.txn.consumption.in_flight import has_in_flight, overlapping, spanning
from tallymq.txn.consumption.offsets import attempts_before
from tallymq.txn.consumption.replay_epoch import delivery_epoch
from tallymq.txn.consumption.retry import REFUND_DUE_MS
from tallymq.txn.model import bits, keys
from tallymq.txn.model.answers import GroupDelivery
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import CursorState, DeadState, GroupState, InFlightRange, Mark, QueueEntry, QueueState
from tallymq.txn.model.types import DeliveryStage

_POSTPONED = "postponed by its handler"
_BEHIND = "waits for another message of its key"

Matches = Callable[[str, str], bool | None]
"""Tells whether the message passes a filter's tags and condition; None if that is not known."""


class Position:
    """An offset of a queue entry. It is valid until the view changes."""

    def __init__(self, draft: Draft, topic: str, number: int, entry: QueueEntry, offset: int, matches: Matches) -> None:
        queue = draft.get(keys.queue_key(topic, number), QueueState)
        assert queue is not None, "an entry without its queue"
        self._draft, self._topic, self._number, self._queue = draft, topic, number, queue
        self._entry, self._offset, self._matches = entry, offset, matches

    def groups(self, limit: int, only: int = 0) -> list[GroupDelivery]:
        """Return the status for the groups with a position on the queue, or only for the one with that number."""
        start = keys.CURSORS + keys.queue_id_of(self._queue.topic_id, self._number)
        start += keys.number_part(only) if only else b""
        cursors, found = self._draft.range(start, keys.end_of(start), limit, CursorState), []
        if only and not cursors:
            cursors = [(start, CursorState(name, self._topic, 0)) for name in islice(self._names_of(only), 1)]
        for key, cursor in cursors:
            if not isinstance(group := present(self._draft, cursor.group), Rejection):
                epoch = delivery_epoch(cursor, self._offset, self._entry.redrive)
                status = self._status(key[keys.AFTER_PREFIX], cursor, group)
                found.append(replace(status, replay_epoch=epoch, paused=is_paused(group, self._topic)))
        return found

    def redriven_ranges(self) -> Iterator[tuple[int, int, int]]:
        """Yield the queue, first offset and end of each range to which the message may have been redriven."""
        if self._queue.redriven_until > self._offset + 1:
            yield self._number, self._offset + 1, self._queue.redriven_until
        for number, queue in self._added_queues():
            yield number, queue.first_offset, queue.redriven_until

    def _names_of(self, group_number: int) -> Iterator[str]:
        """Yield a group's name from earlier queues: a redrive may reach an added queue before the group does."""
        step = self._queue.queue_count
        for number in range(self._number % step, self._number, step):
            cursor_id = keys.cursor_id_of(self._queue.topic_id, number, group_number)
            if cursor := self._draft.get(keys.cursor_key(cursor_id), CursorState):
                yield cursor.group

    def _added_queues(self) -> Iterator[tuple[int, QueueState]]:
        """Yield the queues with redriven messages that may have taken over the message's key."""
        split, step = self._queue.split, self._queue.queue_count
        if split is not None and split.offsets and self._offset < split.offsets[-1]:
            for number in range(self._number + step, split.queue_count, step):
                queue = self._draft.get(keys.queue_key(self._topic, number), QueueState)
                if queue is not None and queue.redriven_until:
                    yield number, queue

    def _status(self, cursor_id: bytes, cursor: CursorState, group: GroupState) -> GroupDelivery:
        draft, offset = self._draft, self._offset
        # A message that was sent back may lie above the cursor.
        if offset < cursor.next_offset or (cursor.offsets is not None and not cursor.clearing_from):
            if has_in_flight(cursor) and (held := self._holding(overlapping(draft, cursor_id, offset, offset + 1))):
                return _in_flight(cursor.group, held)
            letters = spanning(draft, keys.dead_key(cursor_id, offset), offset + 1, DeadState)
            if cursor.dead_letters and (dead := self._holding(letters)):
                return GroupDelivery(cursor.group, DeliveryStage.DEAD_LETTER, dead.attempts, dead.time_ms, dead.reason)
        if offset < cursor.next_offset:
            stage, detail = self._finished(cursor, group)
        elif self._is_key_locked(cursor_id, cursor) and self._passes_filter(group):
            stage, detail = DeliveryStage.BEHIND, _BEHIND
        elif attempts := attempts_before(self._entry):
            return GroupDelivery(cursor.group, DeliveryStage.AWAITS_RETRY, attempts)
        else:
            stage, detail = DeliveryStage.NOT_YET, self._why_waiting(cursor_id, cursor, group)
        was_reached = cursor.reset_ms and (cursor.reached_offset is None or offset < cursor.reached_offset)
        if was_reached and stage in (DeliveryStage.NOT_YET, DeliveryStage.FILTERED):
            detail = f"{detail}; it may have been handled before a reset".removeprefix("; ")
        return GroupDelivery(cursor.group, stage, detail=detail)

    def _is_key_locked(self, cursor_id: bytes, cursor: CursorState) -> bool:
        if not self._entry.key_hashes or not has_in_flight(cursor):
            return False
        key_hash = keys.packed_number(self._entry.key_hashes, self._offset - self._entry.first_offset)
        start, end = (keys.lock_key(cursor_id, key_hash, offset) for offset in (0, self._offset))
        return bool(self._draft.range(start, end, 1, Mark))

    def _why_waiting(self, cursor_id: bytes, cursor: CursorState, group: GroupState) -> str:
        if cursor.offsets is not None:
            return "the group has not committed its offset; a consumer may have read it"
        if self._passes_filter(group) is False:
            return "the group's filter does not match it"
        if growth.is_blocked(self._draft, self._topic, cursor_id, self._queue):
            return "the group must first finish what was stored before this queue was added"
        return ""

    def _finished(self, cursor: CursorState, group: GroupState) -> tuple[DeliveryStage, str]:
        if cursor.offsets is not None:
            return DeliveryStage.PASSED, "the group's offset is past it; its consumers acknowledge no single messages"
        # A redriven message was delivered before, and a mirrored one perhaps at its own site.
        is_first = self._entry.redrive is None and not self._queue.mirrored
        if is_first and unhandled.contains(cursor.skipped, self._offset):
            return DeliveryStage.SKIPPED, "the group started after it, or was reset past it"
        if unhandled.contains(unhandled.under_filter(cursor, group).unhandled, self._offset):
            causes = "its start, a reset, an earlier filter or the deletion of a dead letter"
            return DeliveryStage.PASSED, f"the group acknowledged it, or passed it by {causes}"
        if self._offset < cursor.followed_until:
            return DeliveryStage.PASSED, "the group finished it here or at another site, where it may be a dead letter"
        if (passes := self._passes_filter(group)) is None:
            return DeliveryStage.PASSED, "the group acknowledged or filtered it"
        if not passes and has_consumers_filter(group, self._topic):
            return DeliveryStage.PASSED, "a consumer's filter does not match it, but one without it may have got it"
        if not passes:
            return DeliveryStage.FILTERED, "the group's filter does not match it"
        if any(queue.first_offset for _, queue in self._added_queues()):
            return DeliveryStage.PASSED, "the group acknowledged it, or retention has removed its redrive"
        return DeliveryStage.ACKNOWLEDGED, ""

    def _passes_filter(self, group: GroupState) -> bool | None:
        tags, where = filter_on(group, self._topic)
        return self._entry.redrive is not None or not (tags or where) or self._matches(tags, where)

    def _holding[Spanning: (InFlightRange, DeadState)](self, found: Iterator[tuple[int, Spanning]]) -> Spanning | None:
        offset = self._offset
        return next((one for _, one in found if bits.unpack(one.outstanding) >> (offset - one.first_offset) & 1), None)


def _in_flight(group: str, held: InFlightRange) -> GroupDelivery:
    if held.is_postponed:
        return GroupDelivery(group, DeliveryStage.NOT_YET, held.attempt, held.due_ms, detail=_POSTPONED)
    if held.attempt == 0:
        # The cursor has passed it but it was never delivered. It has a due time once it holds its key lock.
        if not held.waits_for_key:
            return GroupDelivery(group, DeliveryStage.NOT_YET)
        return GroupDelivery(group, DeliveryStage.BEHIND, detail=_BEHIND)
    stage = DeliveryStage.LEASED if held.lease else DeliveryStage.AWAITS_RETRY
    return GroupDelivery(group, stage, held.attempt, 0 if held.due_ms == REFUND_DUE_MS else held.due_ms, held.reason)
