"""Queries about a visible message: its offset, and its delivery status for each group."""

from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from tallymq.txn.consumption.in_flight import entries_at
from tallymq.txn.messages.delayed_index import message_id
from tallymq.txn.messages.placement import parts_of
from tallymq.txn.messages.queue import offset_at
from tallymq.txn.model import bits, keys
from tallymq.txn.model.answers import GroupDelivery, HalfInfo, MessageDelivery
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.state import (
    HalfState,
    KeyHashesState,
    QueueEntry,
    QueueState,
    TimesState,
)
from tallymq.txn.model.types import DeliveryStage, View
from tallymq.txn.queries.group_delivery import Matches, Position
from tallymq.txn.queries.stored import bit_of, offset_of, records_of

ENTRIES_MAX = 4_096
"""The most queue entries to scan, starting at the earliest time that the message could have become visible."""
GROUPS_MAX = 64
_FINISHED = (DeliveryStage.ACKNOWLEDGED, DeliveryStage.FILTERED, DeliveryStage.SKIPPED, DeliveryStage.PASSED)
_UNTRACED = "the group acknowledged it, or it was redriven; `tallymq message trace` tells which"


def standing(view: View, half: HalfInfo, bit: int, matches: Matches = lambda *_: None) -> MessageDelivery | None:
    """Return a committed message's status, or None if it is not visible, was trimmed, or is beyond the scan limit."""
    decided = next((made for made in half.decisions if made.bits >> bit & 1), None)
    draft = reading(view)
    queue = draft.get(keys.queue_key(half.topic, half.queue), QueueState)
    if decided is None or queue is None or not half.committed >> bit & 1:
        return None
    times = draft.get(keys.times_key(half.index, half.batch), TimesState)
    due_ms = 0 if times is None else int.from_bytes(keys.packed_part(times.packed, bit), "big")
    for number, target in _possible_queues(draft, half, queue, bit):
        queue_id = keys.queue_id_of(queue.topic_id, number)
        entry = _find(draft, queue_id, target, max(decided.time_ms, due_ms), half, bit)
        if entry is not None:
            groups = _groups(draft, half.topic, queue_id, entry, bit, matches)
            moved_to = None if number == half.queue else number
            return MessageDelivery(offset_of(entry, bit), entry.visible_ms, groups, moved_to)
    return None


def _possible_queues(draft: Draft, half: HalfInfo, queue: QueueState, bit: int) -> Iterator[tuple[int, QueueState]]:
    """Yield the queue that a record would become visible in now, then those that its key was in before."""
    state = draft.get(keys.half_key(half.index, half.batch), HalfState)
    hashes = draft.get(keys.key_hashes_key(half.index, half.batch), KeyHashesState)
    key_hash = b"" if hashes is None else keys.packed_part(hashes.packed, bit)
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
        if (reference.index, reference.batch) == (half.index, half.batch) and records_of(entry) >> bit & 1:
            return entry
    return None


def _groups(
    draft: Draft, topic: str, queue_id: bytes, entry: QueueEntry, bit: int, matches: Matches
) -> tuple[GroupDelivery, ...]:
    """Return each group's status at the first offset of the message that it has not finished, or else the last."""
    position = Position(draft, topic, keys.queue_number_of(queue_id), entry, offset_of(entry, bit), matches)
    only = entry.redrive.group_number if entry.redrive else 0
    found, wanted = {each.group: each for each in position.groups(GROUPS_MAX, only)}, message_id(entry.source, bit)
    later = _later_entries(draft, keys.topic_id_of(queue_id), position)
    for number, copy in islice(later, ENTRIES_MAX):
        if copy.redrive is not None and (own := bit_of(copy.source, wanted) & records_of(copy)):
            again = Position(draft, topic, number, copy, offset_of(copy, bits.first(own)), matches)
            for each in again.groups(1, copy.redrive.group_number):
                if each.group in found and found[each.group].stage in _FINISHED:
                    found[each.group] = each
    if next(later, None) is not None:
        for name, each in found.items():
            if each.stage is DeliveryStage.ACKNOWLEDGED:
                found[name] = replace(each, stage=DeliveryStage.PASSED, detail=_UNTRACED)
    return tuple(found.values())


def _later_entries(draft: Draft, topic_id: int, position: Position) -> Iterator[tuple[int, QueueEntry]]:
    for number, first, end in position.redriven_ranges():
        for entry in entries_at(draft, keys.queue_id_of(topic_id, number), first):
            if entry.first_offset >= end:
                break
            yield number, entry
