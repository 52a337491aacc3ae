"""Queries about a visible message: its offset, and its delivery status for each group."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from tallymq.txn.consumption.in_flight import Spanning, entries_at, overlapping, spanning
from tallymq.txn.consumption.retry import REFUND_DUE_MS
from tallymq.txn.messages.placement import parts_of
from tallymq.txn.messages.queue import offset_at
from tallymq.txn.model import bits, keys
from tallymq.txn.model.answers import GroupDelivery, HalfInfo, MessageDelivery
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.state import (
    CursorState,
    DeadState,
    HalfState,
    KeyHashesState,
    QueueEntry,
    QueueState,
    TimesState,
)
from tallymq.txn.model.types import DeliveryStage, View

ENTRIES_MAX = 4_096
"""The most queue entries to scan, starting at the earliest time that the message could have become visible."""
GROUPS_MAX = 64


def standing(view: View, half: HalfInfo, bit: int) -> MessageDelivery | None:
    """Return a committed message's status, or None if it is not visible, was trimmed, or is beyond the scan limit."""
    decided = next((made for made in half.decisions if made.bits >> bit & 1), None)
    draft = reading(view)
    queue = draft.get(keys.queue_key(half.topic, half.queue), QueueState)
    if decided is None or queue is None or not half.committed >> bit & 1:
        return None
    times = draft.get(keys.times_key(half.index, half.batch), TimesState)
    due_ms = 0 if times is None else int.from_bytes(times.packed[8 * bit : 8 * bit + 8], "big")
    for number, target in _possible_queues(draft, half, queue, bit):
        queue_id = keys.queue_id_of(queue.topic_id, number)
        entry = _find(draft, queue_id, target, max(decided.time_ms, due_ms), half, bit)
        if entry is not None:
            selected = bits.unpack(entry.selected) if entry.selected else bits.full(entry.source.reference.count)
            offset = entry.first_offset + (selected & bits.full(bit)).bit_count()
            moved_to = None if number == half.queue else number
            return MessageDelivery(offset, entry.visible_ms, _groups(draft, queue_id, offset), moved_to)
    return None


def _possible_queues(draft: Draft, half: HalfInfo, queue: QueueState, bit: int) -> Iterator[tuple[int, QueueState]]:
    """Yield the queue that a record would become visible in now, then those that its key was in before."""
    state = draft.get(keys.half_key(half.index, half.batch), HalfState)
    hashes = draft.get(keys.key_hashes_key(half.index, half.batch), KeyHashesState)
    key_hash = b"" if hashes is None else hashes.packed[8 * bit : 8 * bit + 8]
    (number,) = (half.queue,) if state is None else parts_of(queue, half.queue, state.source, 1 << bit, key_hash)
    while number >= 0 and (target := draft.get(keys.queue_key(half.topic, number), QueueState)) is not None:
        yield number, target
        number = -1 if target.split is None else target.split.parent


def _find(
    draft: Draft, queue_id: bytes, queue: QueueState, from_ms: int, half: HalfInfo, bit: int
) -> QueueEntry | None:
    """Return the queue entry that holds a half batch's record. Visibility times rise with offsets, so bisect first."""
    for entry in islice(entries_at(draft, queue_id, offset_at(draft, queue_id, queue, from_ms)), ENTRIES_MAX):
        reference = entry.source.reference
        if (reference.index, reference.batch) == (half.index, half.batch):
            selected = bits.unpack(entry.selected) if entry.selected else bits.full(reference.count)
            if selected >> bit & 1:
                return entry
    return None


def _groups(draft: Draft, queue_id: bytes, offset: int) -> tuple[GroupDelivery, ...]:
    start = keys.CURSORS + queue_id
    cursors = draft.range(start, keys.end_of(start), GROUPS_MAX, CursorState)
    return tuple([_standing(draft, key[1:], cursor, offset) for key, cursor in cursors])


def _standing(draft: Draft, cursor_id: bytes, cursor: CursorState, offset: int) -> GroupDelivery:
    # A message that was sent back may lie above the cursor.
    if offset >= cursor.next_offset and cursor.offsets is None:
        return GroupDelivery(cursor.group, DeliveryStage.NOT_YET)
    in_flight = _holding(overlapping(draft, cursor_id, offset, offset + 1), offset)
    if in_flight is not None:
        if in_flight.attempt == 0:
            # The cursor has passed it but it was never delivered. It has a due time once it holds its key lock.
            stage = DeliveryStage.NOT_YET if in_flight.due_ms else DeliveryStage.BEHIND
            return GroupDelivery(cursor.group, stage)
        stage = DeliveryStage.LEASED if in_flight.lease else DeliveryStage.AWAITS_RETRY
        return GroupDelivery(
            cursor.group, stage, in_flight.attempt, 0 if in_flight.due_ms == REFUND_DUE_MS else in_flight.due_ms
        )
    letter = _holding(spanning(draft, keys.dead_key(cursor_id, offset), offset + 1, DeadState), offset)
    if letter is not None:
        return GroupDelivery(cursor.group, DeliveryStage.DEAD_LETTER, letter.attempts, letter.time_ms, letter.reason)
    is_passed = offset < cursor.next_offset
    return GroupDelivery(cursor.group, DeliveryStage.ACKNOWLEDGED if is_passed else DeliveryStage.NOT_YET)


def _holding(found: Iterator[tuple[int, Spanning]], offset: int) -> Spanning | None:
    """Return the value in `found` whose bit for `offset` is set, if any."""
    return next((one for _, one in found if bits.unpack(one.outstanding) >> (offset - one.first_offset) & 1), None)
