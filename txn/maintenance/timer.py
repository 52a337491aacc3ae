"""Timers. They fire through the replicated Expire command, so every replica fires them at the same log position.

A timer rechecks that its work is still due, so firing it again has no effect.
"""

from msgspec.structs import replace

from tallymq.txn.consumption import offsets, reset
from tallymq.txn.consumption.in_flight import delete_range
from tallymq.txn.consumption.retry import LEASE_ENDED, refund, retry_or_dead_letter
from tallymq.txn.maintenance import time_steps
from tallymq.txn.messages import coordinator, delayed, delayed_index, frame, hold_queue, purged_ids, transaction
from tallymq.txn.model import bits, jumps, keys
from tallymq.txn.model.commands import Expire
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Expired
from tallymq.txn.model.state import CursorState, GroupState, InFlightRange, Mark
from tallymq.txn.model.types import NO_TIMER


def expire(draft: Draft, command: Expire) -> Expired:
    """Fire the timers that are due, earliest first."""
    limit = max(command.limit, 1)
    due = draft.range(keys.TIMERS, keys.due_before(keys.TIMERS, draft.stamped_ms), limit, Mark)
    handled, has_jumps = 0, bool(jumps.state_of(draft).jumps)
    has_restored = False
    for key, _ in due:
        # A restored timer is missing from `due`, and must fire before the later ones.
        is_postponed = keys.timer_parts(key)[1] == keys.Timer.POSTPONED
        if handled >= limit or (has_restored and not is_postponed):
            break
        has_restored = is_postponed
        handled += 1 if has_jumps and time_steps.postpone(draft, key) else _fire(draft, key, limit - handled)
    return Expired(handled, next_timer_ms(draft))


def next_timer_ms(draft: Draft) -> int:
    """Return when the earliest timer is due, or NO_TIMER."""
    first = draft.range(keys.TIMERS, keys.end_of(keys.TIMERS), 1, Mark)
    return keys.first_number(first[0][0]) if first else NO_TIMER


def _fire(draft: Draft, key: bytes, limit: int) -> int:
    """Fire one timer, and return how much of the limit it used (at least 1)."""
    due_ms, timer, rest = keys.timer_parts(key)
    if timer == keys.Timer.HALF:
        forgotten, complete = transaction.forget(draft, rest, limit)
        if complete:
            draft.delete(key)
        return max(forgotten, 1)
    if timer == keys.Timer.ENTRY_FRAMES:
        return frame.forget_listed(draft, key)
    draft.delete(key)
    if timer == keys.Timer.IN_FLIGHT:
        return _end_range(draft, due_ms, rest)
    if timer == keys.Timer.RESET:
        return reset.resume(draft, rest, limit)
    if timer == keys.Timer.FORGET_PURGED_IDS:
        return purged_ids.forget(draft, due_ms, rest, limit)
    if timer == keys.Timer.RESCHEDULE:
        time_steps.reschedule(draft, rest)
        return limit
    _fire_single(draft, due_ms, timer, rest)
    return 1


def _fire_single(draft: Draft, due_ms: int, timer: int, rest: bytes) -> None:
    """Fire a timer that counts once towards the limit."""
    if timer == keys.Timer.DELAYED:
        delayed.release(draft, due_ms, rest)
    elif timer == keys.Timer.HOLD_QUEUE:
        hold_queue.resume(draft, rest)
    elif timer == keys.Timer.FORGET_DELAYED_IDS:
        delayed_index.forget(draft, rest)
    elif timer == keys.Timer.INDEX_DELAYED:
        delayed_index.resume(draft, rest)
    elif timer == keys.Timer.FENCE:
        coordinator.forget_fence(draft, rest)
    elif timer == keys.Timer.FRAME:
        frame.forget(draft, *keys.half_name(rest))
    elif timer == keys.Timer.POSTPONED:
        time_steps.restore(draft, rest)
    else:
        raise ValueError(f"unknown timer kind {timer}")


def _end_range(draft: Draft, due_ms: int, rest: bytes) -> int:
    """End an expired lease, or wake the group for a redelivery that is due. Return how much of the limit it used.

    If a lease may hold several messages of one key, each message is looked up and counts separately.
    """
    cursor_id = rest[keys.CURSOR_ID]
    last_offset = keys.offset_in(rest)
    in_flight = draft.get(keys.in_flight_key(cursor_id, last_offset), InFlightRange)
    cursor = draft.get(keys.cursor_key(cursor_id), CursorState)
    if in_flight is None or cursor is None or in_flight.due_ms != due_ms or cursor.clearing_from:
        return 1
    if cursor.offsets is not None:
        offsets.requeue(draft, cursor_id, cursor, in_flight)
        return 1
    if in_flight.lease == 0:
        draft.grew(cursor.topic, keys.queue_number_of(cursor_id), cursor.group)
        return 1
    group = draft.get(keys.group_key(cursor.group), GroupState)
    assert group is not None, "a cursor without its group"
    delete_range(draft, cursor_id, last_offset, in_flight)
    outstanding = bits.unpack(in_flight.outstanding)
    if in_flight.refund_expired:
        cursor = refund(draft, cursor_id, cursor, replace(in_flight, suspect=True), outstanding)
    else:
        again_ms = draft.stamped_ms if in_flight.no_backoff else 0
        cursor = retry_or_dead_letter(
            draft,
            group,
            cursor_id,
            cursor,
            in_flight,
            outstanding,
            due_ms=again_ms,
            reason=LEASE_ENDED,
            dead_letter=False,
        )
    draft.put(keys.cursor_key(cursor_id), cursor)
    return outstanding.bit_count() if cursor.multi_per_key else 1
