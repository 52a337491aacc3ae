"""Moving a group to another offset of a queue, while its consumers run.

The command moves the cursor and ends every lease at once. Messages below the new offset count as finished, and messages
at or above it count as never delivered. The old in-flight ranges and key locks, and the dead letters from that offset
on, are then removed in chunks by a timer. The group cannot lease on the queue until they are gone.
"""

from typing import NamedTuple

from msgspec.structs import replace

from tallymq.txn.consumption import (
    dead_letter,
    departure,
    growth,
    key_lock,
    provisional,
    removal,
    reruns,
    skip_horizon,
    unhandled,
)
from tallymq.txn.consumption.group import predates, present
from tallymq.txn.consumption.in_flight import has_in_flight, watermark_of
from tallymq.txn.consumption.replay_epoch import with_bounded_epoch, with_epoch, with_kept_epochs
from tallymq.txn.messages.queue import find_by_id
from tallymq.txn.model import bits, jumps, keys
from tallymq.txn.model.commands import CopyPosition, ReapplyRange, ResetQueue
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import CursorState, DeadState, QueueState


class Move(NamedTuple):
    """The queue on which a group is to be moved, and its cursor so far, which is an empty one if it has no position."""

    queue: QueueState
    cursor_id: bytes
    old: CursorState


def find_move(draft: Draft, command: ResetQueue | CopyPosition | ReapplyRange) -> Move | Done | Rejection:
    """Return what a command moves, or Done if the command is a repeat or out of date."""
    group = present(draft, command.group)
    if isinstance(group, Rejection):
        return group
    earlier_deletion, later_deletion = sorted((group.deletion, command.deletion))
    if predates(draft, earlier_deletion, later_deletion):
        # The reset is for an older or a newer group of the same name.
        return Rejection.UNKNOWN_GROUP
    queue = find_by_id(draft, command.topic, command.topic_id, command.queue)
    if isinstance(queue, Rejection):
        return queue
    if command.reset_ms <= departure.left_ms(group.options, command.topic):
        # The group has left the topic since this reset began, and must not get a cursor back from it.
        return Done()
    cursor_id = keys.cursor_id_of(queue.topic_id, command.queue, group.number)
    old = provisional.position(draft, cursor_id)
    if old is None:
        old = CursorState(command.group, command.topic, 0, ordered_by_key=queue.ordered_by_key)
        old = with_kept_epochs(draft, cursor_id, old)
    if old.is_departing:
        return Rejection.GROUP_DELETING
    if old.reset_ms >= command.reset_ms:
        return Done()
    return Move(queue, cursor_id, old)


def reset_queue(draft: Draft, command: ResetQueue) -> Done | Rejection:
    """Move a group's cursor, or create it. An offset outside the queue is moved to its nearest end."""
    move = find_move(draft, command)
    if not isinstance(move, Move):
        return move
    queue, cursor_id, old = move
    offset = min(max(command.offset, queue.first_offset), queue.next_offset)
    if command.reapply:
        old = _with_new_epoch(old, queue, offset, command)
    watermark = watermark_of(draft, cursor_id, old)
    if offset > max(watermark, queue.first_offset):
        old = skip_horizon.raised(draft, cursor_id, old, offset)
    token = max(old.lease_last, key_lock.first_token(jumps.rising_ms(draft)))
    if has_in_flight(old) or old.clearing_from:
        clearing_from = keys.in_flight_key(cursor_id, 0)
    elif old.dead_letters:
        clearing_from = keys.dead_key(cursor_id, offset)
    else:
        # There is nothing to remove, and the scans would only step over the store's tombstones.
        clearing_from = b""
    cursor = replace(
        unhandled.with_skipped(old, offset, queue.next_offset),
        next_offset=offset,
        lease_last=token,
        leased=0,
        waiting=0,
        behind=0,
        reset_ms=command.reset_ms,
        lease_at_reset=token,
        clearing_from=clearing_from,
        unhandled=unhandled.after_reset(old.unhandled, watermark, offset),
        reruns=reruns.after_reset(draft, old, offset),
    )
    _clear(draft, cursor_id, cursor, max(command.limit, 1))
    growth.wake_descendants(draft, cursor_id, cursor, queue, from_offset=0)
    return Done()


def _with_new_epoch(cursor: CursorState, queue: QueueState, offset: int, command: ResetQueue) -> CursorState:
    if command.spares_unread:
        # The group may have gone on since the plan. An inbox would skip those messages, after applying older ones.
        return with_epoch(cursor, queue, offset, max(command.until_offset, cursor.next_offset), command.reset_ms)
    if command.until_offset:
        # Stored data: a reset that moves the cursor, and reapplies only a range.
        return with_bounded_epoch(cursor, queue, offset, command.until_offset, command.reset_ms)
    return with_epoch(cursor, queue, offset, queue.next_offset, command.reset_ms)


def resume(draft: Draft, cursor_id: bytes, limit: int) -> int:
    """Remove at most `limit` more keys of the state from before a reset. Return the part of the limit that was used."""
    cursor = draft.get(keys.cursor_key(cursor_id), CursorState)
    if cursor is None or not cursor.clearing_from:
        return 1
    return max(limit - _clear(draft, cursor_id, cursor, limit), 1)


def _clear(draft: Draft, cursor_id: bytes, cursor: CursorState, limit: int) -> int:
    """Remove a chunk and store the cursor. Return the unused part of the limit."""
    dropped: list[int] = []
    first_dropped = 0 if cursor.is_departing else cursor.next_offset

    def drop_replayed(draft: Draft, key: bytes, dead: DeadState) -> None:
        letters = bits.unpack(dead.outstanding)
        kept = letters & bits.full(max(first_dropped - dead.first_offset, 0))
        dropped.append((letters ^ kept).bit_count())
        dead_letter.reduce(draft, key, dead, kept)

    resume_key = cursor.clearing_from
    if resume_key:
        kinds = (removal.IN_FLIGHT, removal.KEY_LOCKS, removal.Kind(keys.DEAD_LETTERS, DeadState, drop_replayed))
        first_dead = keys.dead_key(cursor_id, first_dropped)
        resume_key, limit = removal.remove(draft, cursor_id, kinds, resume_key, limit, first_dead)
    dead_letters = cursor.dead_letters - sum(dropped)
    draft.put(keys.cursor_key(cursor_id), replace(cursor, clearing_from=resume_key, dead_letters=dead_letters))
    if resume_key:
        draft.put_timer(draft.stamped_ms, keys.Timer.RESET, cursor_id)
    elif cursor.is_departing:
        departure.remove_cursor(draft, cursor_id, cursor)
    else:
        draft.grew(cursor.topic, keys.queue_number_of(cursor_id), cursor.group)
    return limit
