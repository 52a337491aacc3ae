"""Starting a group where another one stands, as when a handler moves to a new service.

The start is logged and carried out like a reset (`reset_log`). One command copies all of the other group's state on a
queue, so no consumer sees half of it, and the other group may leave right afterwards. The proposer keeps that command
small: see `COPIED_MAX`.

The other group is not changed. Messages that were redriven for it stay in their place in the queue, and the new cursor
inherits them (`in_flight.is_for`).
"""

from msgspec.structs import replace

from tallymq.txn.consumption import growth, key_lock, removal, skip_horizon, unhandled
from tallymq.txn.consumption.group import find_cursor
from tallymq.txn.consumption.in_flight import has_in_flight, put_range
from tallymq.txn.consumption.reset import Move, find_move
from tallymq.txn.messages import usage
from tallymq.txn.model import bits, jumps, keys
from tallymq.txn.model.commands import CopyPosition
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import MARK, CursorState, DeadState, InFlightRange, OffsetState, QueueState

COPIED_MAX = 16_384
"""The most messages in flight and dead letters that the other group may have on one queue when the start is planned."""


def copy_position(draft: Draft, command: CopyPosition) -> Done | Rejection:
    """Give a group the state of another on a queue, in place of its own."""
    move = find_move(draft, command)
    if not isinstance(move, Move):
        return move
    queue, cursor_id, old = move
    source_id, source = _source(draft, command, queue)
    if source.clearing_from:
        # A reset is still removing its ranges and dead letters.
        return Rejection.RESET_IN_PROGRESS
    if has_in_flight(old) or old.dead_letters or old.clearing_from:
        # A consumer has come before this command. The copies must not overlap its ranges.
        _remove_state(draft, cursor_id)
    _copy_in_flight(draft, source_id, source, cursor_id)
    _copy_dead_letters(draft, source_id, source, cursor_id)
    token = max(old.lease_last, source.lease_last, key_lock.first_token(jumps.rising_ms(draft)))
    cursor = replace(
        unhandled.with_skipped(source, source.next_offset, queue.next_offset),
        group=command.group,
        lease_last=token,
        lease_at_reset=token,
        reset_ms=command.reset_ms,
        epochs=source.epochs or old.epochs,
        bounded_epochs=source.bounded_epochs or old.bounded_epochs,
        # The group's inbox has no rows for what the other group has handled, and a repair must not bring them.
        unhandled=unhandled.added((), [(0, source.next_offset)]),
        offsets=source.offsets and OffsetState(has_offset=True, reset_ms=command.reset_ms),
        inherited=_inherited(source_id, source, queue),
    )
    draft.put(keys.cursor_key(cursor_id), skip_horizon.raised(draft, cursor_id, cursor, cursor.next_offset))
    draft.grew(command.topic, command.queue, command.group)
    growth.wake_descendants(draft, cursor_id, cursor, queue, from_offset=0)
    return Done()


def _source(draft: Draft, command: CopyPosition, queue: QueueState) -> tuple[bytes, CursorState]:
    """Return the other group's cursor id, if the group exists, and its cursor, or else one at the planned offset."""
    offset = min(max(command.offset, queue.first_offset), queue.next_offset)
    planned = CursorState(command.like, command.topic, offset, ordered_by_key=queue.ordered_by_key)
    found = find_cursor(draft, command.like, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return b"", planned
    if found.cursor is None or found.cursor.is_departing:
        # The id still matters, because a redrive may reach an added queue before its group does.
        return found.cursor_id, planned
    return found.cursor_id, found.cursor


def _remove_state(draft: Draft, cursor_id: bytes) -> None:
    resume_key, _ = removal.remove(draft, cursor_id, removal.OF_GROUP, b"", COPIED_MAX)
    while resume_key:
        resume_key, _ = removal.remove(draft, cursor_id, removal.OF_GROUP, resume_key, COPIED_MAX)


def _copy_in_flight(draft: Draft, source_id: bytes, source: CursorState, cursor_id: bytes) -> None:
    """Copy the ranges with their key locks. A copied lease has no consumer, and expires."""
    if not has_in_flight(source):
        return
    has_locks = source.ordered_by_key and source.offsets is None
    start = keys.in_flight_key(source_id, 0)
    for _, in_flight in list(draft.scan(start, keys.offsets_end(start), InFlightRange)):
        outstanding = bits.unpack(in_flight.outstanding)
        put_range(draft, cursor_id, outstanding, in_flight)
        if has_locks:
            queue_id = cursor_id[keys.QUEUE_ID]
            for offset, key_hash in key_lock.key_hashes_at(draft, queue_id, in_flight.first_offset, outstanding):
                draft.put(keys.lock_key(cursor_id, key_hash, offset), MARK)


def _copy_dead_letters(draft: Draft, source_id: bytes, source: CursorState, cursor_id: bytes) -> None:
    if not source.dead_letters:
        return
    start = keys.dead_key(source_id, 0)
    for key, dead in list(draft.scan(start, keys.offsets_end(start), DeadState)):
        usage.put(draft, keys.dead_key(cursor_id, keys.offset_in(key)), None, dead)
        draft.need_body(dead.entry.source.reference.index)


def _inherited(source_id: bytes, source: CursorState, queue: QueueState) -> tuple[tuple[int, int], ...]:
    """Return the groups whose redriven messages the new cursor gets, except those whose messages are all trimmed."""
    if not source_id:
        return ()
    pairs = (*source.inherited, (keys.group_number_of(source_id), queue.redriven_until))
    return tuple((number, end) for number, end in pairs if end > queue.first_offset)
