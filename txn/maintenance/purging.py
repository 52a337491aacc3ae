"""Purging: remove a queue's oldest messages, or its delayed ones, whether or not the groups have finished them.

A purge of visible messages first moves every group past them, which ends their leases and passes their key locks on,
and then trims the queue. Each command does a bounded part of that and leaves a consistent state, so a purge may be
abandoned or repeated. Half messages, held messages and dead letters refer to their bodies themselves, and stay.
"""

from typing import NamedTuple

from msgspec.structs import replace

from tallymq.txn.consumption import growth, key_lock, reset, skip_horizon, unhandled
from tallymq.txn.consumption.group import present
from tallymq.txn.consumption.in_flight import (
    delete_range,
    entries_at,
    has_in_flight,
    overlapping,
    put_range,
    watermark_of,
    within,
)
from tallymq.txn.maintenance import trimming
from tallymq.txn.messages import cancellation
from tallymq.txn.messages.queue import find_by_id, load
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import bits, jumps, keys
from tallymq.txn.model.commands import PurgeDelayed, PurgeQueue, TrimQueue
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Purged, QueueTrimmed, Rejection
from tallymq.txn.model.state import NO_PURGES, CursorState, DelayedState, InFlightRange, QueueState


class DelayedPage(NamedTuple):
    """The delayed records that a command selects. `undated` counts those that its times can neither select nor exclude.

    `next_start` is the `start` of the next command, or empty at the end of the queue.
    """

    selected: list[tuple[bytes, DelayedState]]
    messages: int
    undated: int
    next_start: bytes


def purge_queue(draft: Draft, command: PurgeQueue) -> Purged | Rejection:
    """Carry out a part of a purge of visible messages."""
    append_visible(draft)
    queue = find_by_id(draft, command.topic, command.topic_id, command.queue)
    if isinstance(queue, Rejection):
        return queue
    end = min(command.end_offset, queue.next_offset)
    if end <= queue.first_offset:
        return Purged(0, complete=True)
    queue_id = keys.queue_id_of(queue.topic_id, command.queue)
    draft.put(keys.queue_key(command.topic, command.queue), _with_purge(draft, queue_id, queue, end))
    left = max(command.limit, 1)
    for cursor_id, cursor in trimming.cursors(draft, queue_id):
        left -= _move_past(draft, cursor_id, cursor, queue, end, left)
        if left <= 0:
            return Purged(0, complete=False)
    trimmed = trimming.trim(draft, TrimQueue(command.topic, command.topic_id, command.queue, end, left))
    assert isinstance(trimmed, QueueTrimmed), "the queue was just found"
    is_complete = trimmed.held_offset >= end and trimmed.removed < left
    copies = queue.redriven - load(draft, command.topic, command.queue).redriven
    return Purged(trimmed.first_offset - queue.first_offset - copies, is_complete)


def _with_purge(draft: Draft, queue_id: bytes, queue: QueueState, end: int) -> QueueState:
    """Return the queue with a record of the purge of the offsets below `end`."""
    known = queue.purges or NO_PURGES
    if end <= known.end_offset:
        return queue
    last = next(entries_at(draft, queue_id, end - 1))
    origin_ms = 0 if last.source.origin is None else last.source.origin.visible_time_ms
    visible_ms = max(known.visible_ms, last.visible_ms, origin_ms)
    return replace(queue, purges=replace(known, time_ms=draft.stamped_ms, end_offset=end, visible_ms=visible_ms))


def _move_past(draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState, end: int, limit: int) -> int:
    """Move a group's ack watermark towards `end`. Return the part of the limit that was used."""
    if isinstance(present(draft, cursor.group), Rejection):
        # The group is being deleted, and its state is partly gone. The purge waits for the rest to go.
        return 0
    watermark = watermark_of(draft, cursor_id, cursor)
    if watermark >= end:
        return 0
    if cursor.clearing_from:
        return reset.resume(draft, cursor_id, limit)
    cursor = skip_horizon.raised(draft, cursor_id, cursor, end)
    cursor, used = _drop_in_flight(draft, cursor_id, cursor, watermark, end, limit)
    passed = unhandled.added(cursor.unhandled, [(watermark, end)])
    cursor = replace(cursor, next_offset=max(cursor.next_offset, end), unhandled=passed)
    draft.put(keys.cursor_key(cursor_id), cursor)
    growth.wake_descendants(draft, cursor_id, cursor, queue, watermark)
    return used + 1


def _drop_in_flight(
    draft: Draft, cursor_id: bytes, cursor: CursorState, start: int, end: int, limit: int
) -> tuple[CursorState, int]:
    """Drop a group's lowest in-flight messages in [start, end). Return the cursor and the used part of the limit."""
    used = 0
    unlocked: dict[int, None] = {}
    for last_offset, in_flight in overlapping(draft, cursor_id, start, end) if has_in_flight(cursor) else ():
        dropped = within(in_flight, start, end)
        delete_range(draft, cursor_id, last_offset, in_flight)
        put_range(draft, cursor_id, bits.unpack(in_flight.outstanding) ^ dropped, in_flight)
        cursor = _without(cursor, in_flight, dropped.bit_count())
        if cursor.ordered_by_key:
            unlocked |= key_lock.unlock(draft, cursor_id, in_flight.first_offset, dropped)
        used += dropped.bit_count() if cursor.ordered_by_key else 1
        if used >= limit:
            break
    return key_lock.pass_on(draft, cursor_id, cursor, unlocked), used


def _without(cursor: CursorState, in_flight: InFlightRange, count: int) -> CursorState:
    if in_flight.lease:
        return replace(cursor, leased=cursor.leased - count)
    if not in_flight.waits_for_key:
        return replace(cursor, waiting=cursor.waiting - count)
    return replace(cursor, behind=cursor.behind - count)


def purge_delayed(draft: Draft, command: PurgeDelayed) -> Purged | Rejection:
    """Cancel the selected messages among a page of a queue's delayed messages."""
    queue = find_by_id(draft, command.topic, command.topic_id, command.queue)
    if isinstance(queue, Rejection):
        return queue
    page = delayed_page(draft, command)
    if page.selected:
        for key, state in page.selected:
            queue = cancellation.purge(draft, queue, key, state)
        known = queue.purges or NO_PURGES
        newest_ms = max(known.published_ms, *[state.published_ms or draft.stamped_ms for _, state in page.selected])
        purges = replace(known, time_ms=draft.stamped_ms, delayed=known.delayed + page.messages, published_ms=newest_ms)
        draft.put(keys.queue_key(command.topic, command.queue), replace(queue, purges=purges))
    return Purged(page.messages, not page.next_start, page.next_start)


def delayed_page(draft: Draft, command: PurgeDelayed) -> DelayedPage:
    """Return what a command would remove. This changes nothing."""
    prefix = keys.DELAYED + keys.queue_id_of(command.topic_id, command.queue)
    selected: list[tuple[bytes, DelayedState]] = []
    messages = undated = examined = 0
    for key, state in draft.scan(prefix + command.start, keys.end_of(prefix), DelayedState):
        if examined >= max(command.limit, 1):
            return DelayedPage(selected, messages, undated, key.removeprefix(prefix))
        count = bits.unpack(state.selected).bit_count()
        examined += count
        if (state.added_index or state.source.reference.index) > command.last_index:
            continue
        if _is_undated(draft, command, state):
            undated += count
        elif command.since_ms <= state.published_ms < (command.before_ms or keys.NUMBER_MAX):
            selected.append((key, state))
            messages += count
    return DelayedPage(selected, messages, undated, b"")


def _is_undated(draft: Draft, command: PurgeDelayed, state: DelayedState) -> bool:
    """Return whether records lack a time, or may pass `since_ms` only because the shard's time was ahead."""
    if not state.published_ms:
        return bool(command.since_ms or command.before_ms)
    clock = jumps.state_of(draft)
    return state.source.reference.index < clock.back_index and clock.lowest_ms < command.since_ms <= state.published_ms
