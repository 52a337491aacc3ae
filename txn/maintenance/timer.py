"""Timers. They fire through the replicated Expire command, so every replica fires them at the same log position.

A timer rechecks that its work is still due, so firing it again has no effect.
"""

from __future__ import annotations

from msgspec.structs import replace

from tallymq.txn.consumption.in_flight import delete_piece
from tallymq.txn.consumption.retry import LEASE_ENDED, refund, retry_or_bury
from tallymq.txn.messages import coordinator, delayed, frame, hold_queue, transaction
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import Expire
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Expired
from tallymq.txn.model.state import CursorState, GroupState, Mark, PieceState


def expire(draft: Draft, command: Expire) -> Expired:
    """Fire the timers that are due, earliest first."""
    limit = max(command.limit, 1)
    due = draft.range(keys.TIMERS, keys.due_before(keys.TIMERS, draft.stamped_ms), limit, Mark)
    handled = 0
    for key, _ in due:
        if handled >= limit:
            break
        handled += _fire(draft, key, limit - handled)
    return Expired(handled, next_timer_ms(draft))


def next_timer_ms(draft: Draft) -> int:
    """Return when the earliest timer is due, or 0 if there is none."""
    first = draft.range(keys.TIMERS, keys.end_of(keys.TIMERS), 1, Mark)
    return keys.number_at(first[0][0], 1) if first else 0


def _fire(draft: Draft, key: bytes, limit: int) -> int:
    """Fire one timer, and return how much of the limit it used (at least 1)."""
    due_ms, timer, rest = keys.timer_parts(key)
    if timer == keys.Timer.HALF:
        forgotten, complete = transaction.forget(draft, rest, limit)
        if complete:
            draft.delete(key)
        return max(forgotten, 1)
    draft.delete(key)
    if timer == keys.Timer.PIECE:
        return _end_piece(draft, due_ms, rest)
    if timer == keys.Timer.DELAYED:
        delayed.release(draft, due_ms, rest)
    elif timer == keys.Timer.LINE:
        hold_queue.go_on(draft, rest)
    elif timer == keys.Timer.FENCE:
        coordinator.forget_fence(draft, rest)
    elif timer == keys.Timer.FRAME:
        frame.forget(draft, *keys.half_name(rest))
    else:
        raise ValueError(f"unknown timer kind {timer}")
    return 1


def _end_piece(draft: Draft, due_ms: int, rest: bytes) -> int:
    """End an expired lease, or wake the group for a redelivery that is due. Return how much of the limit it used.

    If a lease may hold several messages of one key, each message is looked up and counts separately.
    """
    seat, last_offset = rest[:20], keys.number_at(rest, -8)
    piece = draft.get(keys.piece_key(seat, last_offset), PieceState)
    cursor = draft.get(keys.cursor_key(seat), CursorState)
    if piece is None or cursor is None or piece.due_ms != due_ms:
        return 1
    if piece.lease == 0:
        draft.grew(cursor.topic, keys.seat_queue(seat), cursor.group)
        return 1
    group = draft.get(keys.group_key(cursor.group), GroupState)
    assert group is not None, "a cursor without its group"
    delete_piece(draft, seat, last_offset, piece)
    outstanding = bits.unpack(piece.outstanding)
    if piece.refund_expired:
        cursor = refund(draft, seat, cursor, replace(piece, suspect=True), outstanding)
    else:
        cursor = retry_or_bury(
            draft, group, seat, cursor, piece, outstanding, due_ms=0, reason=LEASE_ENDED, dead_letter=False
        )
    draft.put(keys.cursor_key(seat), cursor)
    return outstanding.bit_count() if cursor.together else 1
