"""Consuming by offsets: the consumer reads a queue by itself, and commits the lowest offset that it has not finished.

Nothing is leased. A message that the consumer sends back becomes a dead letter or a waiting range, whose offset may lie
at or above the cursor. When a waiting range is due, its message is appended to the queue again for its group only, like
a redriven one. So a committed offset covers retries too.

A group consumes a queue by offsets or by leases. It can switch once the consumers of the previous kind have no
unfinished messages on that queue.

Leases and offsets on one cursor would contradict each other, so each offset command reserves the cursor for 45 s. After
a reset, commits are ignored until the consumer pulls from the new offset, because the protocol cannot tell old commits
from new ones.
"""

from typing import NamedTuple

from msgspec.structs import replace

from tallymq.txn.consumption import growth, unhandled
from tallymq.txn.consumption.dead_letter import record_at
from tallymq.txn.consumption.group import find_cursor
from tallymq.txn.consumption.in_flight import (
    delete_range,
    entries_at,
    has_in_flight,
    is_for,
    overlapping,
    put_range,
    spanning,
)
from tallymq.txn.consumption.key_lock import first_token
from tallymq.txn.consumption.replay_epoch import with_kept_epochs
from tallymq.txn.consumption.retry import store_dead_letters
from tallymq.txn.messages import usage
from tallymq.txn.messages.queue import append, load
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import bits, jumps, keys
from tallymq.txn.model.commands import CommitOffset, LockQueue, SendBack
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import CursorState, DeadState, InFlightRange, OffsetState, QueueEntry, QueueState, Redrive

RESERVATION_MS = 45_000
"""Each command of a consumer by offsets reserves the queue for this long. Meanwhile the group cannot lease from it."""
SENT_BACK = "sent back by its consumer"
"""The reason stored with a dead letter."""
_ONE_MESSAGE = 0b1
"""The bits of a range that holds only its first offset."""
_MATCHES_NO_RESET = -1
"""As `OffsetState.reset_ms`, this differs from every cursor's `reset_ms`, so that `awaits_reset` is true."""


class _Reserved(NamedTuple):
    queue: QueueState
    cursor_id: bytes
    cursor: CursorState
    state: OffsetState


def commit(draft: Draft, command: CommitOffset) -> Done | Rejection:
    """Move a group's cursor to a committed offset.

    After a reset, the consumer's offsets are stale. Its commits are then ignored until it reads from the offset of the
    reset.
    """
    reserved = _reserve(draft, command)
    if isinstance(reserved, Rejection):
        return reserved
    queue, cursor_id, cursor, state = reserved
    before = cursor.next_offset
    offset = max(command.offset, queue.first_offset)
    if awaits_reset(cursor):
        if command.is_read and offset == max(before, queue.first_offset):
            state = replace(state, reset_ms=cursor.reset_ms, has_offset=True)
    elif offset <= queue.next_offset:
        # A read sets only the group's first offset. After that, only commits move the cursor.
        is_valid_commit = not command.is_read and (offset > before or command.may_rewind)
        if is_valid_commit or not state.has_offset:
            cursor = replace(cursor, next_offset=offset)
            state = replace(state, has_offset=True)
    draft.put(keys.cursor_key(cursor_id), replace(cursor, offsets=state))
    growth.wake_descendants(draft, cursor_id, cursor, queue, before)
    return Done()


def lock(draft: Draft, command: LockQueue) -> Done | Rejection:
    """Take, renew or release a group's lock on a queue. The lock is advisory: it only keeps others from taking it."""
    reserved = _reserve(draft, command)
    if isinstance(reserved, Rejection):
        return reserved
    _, cursor_id, cursor, state = reserved
    if is_locked_by_other(state, command.holder, draft.stamped_ms):
        return Rejection.LEASE_LOST
    state = replace(state, holder=command.holder, locked_until_ms=draft.stamped_ms + command.lock_ms)
    draft.put(keys.cursor_key(cursor_id), replace(cursor, offsets=state))
    return Done()


def send_back(draft: Draft, command: SendBack) -> Done | Rejection:
    """Schedule a message's retry, or make the message a dead letter.

    Nothing happens if the message is already waiting, is already a dead letter, or has been trimmed.
    """
    reserved = _reserve(draft, command)
    if isinstance(reserved, Rejection):
        return reserved
    queue, cursor_id, cursor, _ = reserved
    offset = command.offset
    entry = entry_for(draft, cursor_id, queue, offset)
    # After a reset the request is stale, because the reset has redefined which messages are finished.
    if entry is not None and not cursor.clearing_from and not awaits_reset(cursor):
        failed = InFlightRange(
            first_offset=offset,
            outstanding=b"",
            attempt=attempts_before(entry) + 1,
            lease=0,
            due_ms=draft.stamped_ms + command.delay_ms,
            consumer=0,
        )
        cursor = _fail(draft, cursor_id, cursor, failed, command.dead_letter)
    draft.put(keys.cursor_key(cursor_id), cursor)
    return Done()


def _fail(draft: Draft, cursor_id: bytes, cursor: CursorState, failed: InFlightRange, dead_letter: bool) -> CursorState:
    offset = failed.first_offset
    if cursor.waiting and any(overlapping(draft, cursor_id, offset, offset + 1)):
        return cursor
    around = spanning(draft, keys.dead_key(cursor_id, offset), offset + 1, DeadState) if cursor.dead_letters else ()
    for last_offset, dead in list(around):
        letters = bits.unpack(dead.outstanding)
        bit = 1 << (offset - dead.first_offset)
        if letters & bit:
            return cursor
        if dead_letter:
            # The spans of stored dead letters must not overlap, so add this offset to the value that surrounds it.
            joined = replace(dead, outstanding=bits.pack(letters | bit))
            usage.put(draft, keys.dead_key(cursor_id, last_offset), dead, joined)
            return replace(cursor, dead_letters=cursor.dead_letters + 1)
    if dead_letter:
        store_dead_letters(draft, cursor_id, failed, _ONE_MESSAGE, SENT_BACK)
        return replace(cursor, dead_letters=cursor.dead_letters + 1)
    put_range(draft, cursor_id, _ONE_MESSAGE, failed)
    return replace(cursor, waiting=cursor.waiting + 1)


def requeue(draft: Draft, cursor_id: bytes, cursor: CursorState, due: InFlightRange) -> None:
    """Append the message of a due waiting range to its queue again. Such a range has exactly one message."""
    append_visible(draft)
    number = keys.queue_number_of(cursor_id)
    offset = due.first_offset
    queue = load(draft, cursor.topic, number)
    if queue.removing:
        return
    entry = next(entries_at(draft, cursor_id[keys.QUEUE_ID], offset))
    group_number = keys.group_number_of(cursor_id)
    mark = entry.redrive or Redrive(group_number, redrive_id=0)
    mark = replace(
        mark,
        group_number=group_number,
        attempts=due.attempt,
        visible_ms=mark.visible_ms or entry.visible_ms,
        distance=0,
    )
    key_hash = keys.packed_part(entry.key_hashes, offset - entry.first_offset)
    append(draft, cursor.topic, number, entry.source, 1 << record_at(entry, offset), key_hash, mark)
    delete_range(draft, cursor_id, offset, due)
    cursor = replace(cursor, waiting=cursor.waiting - 1)
    draft.put(keys.cursor_key(cursor_id), cursor)
    growth.wake_descendants(draft, cursor_id, cursor, queue, offset)


def hand_to_leases(draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState) -> Rejection | None:
    """Switch a group's cursor from consuming by offsets to leases.

    As in a reset, the dead letters at or above the cursor are removed, and their messages are delivered again.
    """
    if excludes_leases(draft, cursor_id, cursor, queue, draft.stamped_ms):
        return Rejection.CONSUMER_KIND_CONFLICT
    start = keys.dead_key(cursor_id, cursor.next_offset)
    end = keys.dead_key(cursor_id, queue.next_offset)
    if cursor.dead_letters and not cursor.clearing_from and draft.range(start, end, 1, DeadState):
        cursor = replace(cursor, clearing_from=start)
        draft.put_timer(draft.stamped_ms, keys.Timer.RESET, cursor_id)
    draft.put(keys.cursor_key(cursor_id), replace(cursor, offsets=None, reached_offset=queue.next_offset))
    return None


def excludes_leases(draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState, now_ms: int) -> bool:
    """Return whether the queue is reserved for a consumer by offsets, or has retries that leases cannot take over."""
    if cursor.offsets is None:
        return False
    if now_ms < cursor.offsets.claimed_until_ms:
        return True
    # Leases cannot take over a retry at or above the cursor. Nor can they take over any retry on a key-ordered queue,
    # where the retry would need a key lock.
    above = overlapping(draft, cursor_id, cursor.next_offset, queue.next_offset)
    return cursor.waiting > 0 and (cursor.ordered_by_key or any(above))


def excludes_offsets(cursor: CursorState) -> bool:
    """Return whether consumers with leases have unfinished messages."""
    return cursor.offsets is None and has_in_flight(cursor)


def awaits_reset(cursor: CursorState) -> bool:
    """Return whether the group was reset, and its consumer has yet to read from the new offset."""
    return cursor.offsets is not None and cursor.offsets.reset_ms != cursor.reset_ms


def recalled(cursor: CursorState) -> CursorState:
    """Return the cursor, marked so that a consumer by offsets must go back to the cursor's offset, as after a reset."""
    if cursor.offsets is None:
        return cursor
    return replace(cursor, offsets=replace(cursor.offsets, reset_ms=_MATCHES_NO_RESET))


def is_locked_by_other(state: OffsetState, holder: int, now_ms: int) -> bool:
    """Return whether another holder has an unexpired lock."""
    return state.holder != holder and now_ms < state.locked_until_ms


def entry_for(draft: Draft, cursor_id: bytes, queue: QueueState, offset: int) -> QueueEntry | None:
    """Return the queue entry that holds an offset, or None if the offset is not retained or is for another group."""
    if not queue.first_offset <= offset < queue.next_offset:
        return None
    entry = next(entries_at(draft, cursor_id[keys.QUEUE_ID], offset))
    return entry if is_for(draft, cursor_id, entry) else None


def attempts_before(entry: QueueEntry) -> int:
    """Return how many deliveries of an entry's messages had failed when it was appended."""
    return 0 if entry.redrive is None else entry.redrive.attempts


def _reserve(draft: Draft, command: CommitOffset | LockQueue | SendBack) -> _Reserved | Rejection:
    """Return the cursor with its reservation renewed. This stores nothing."""
    found = find_cursor(draft, command.group, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    _, queue, cursor_id, cursor = found
    if cursor is None:
        cursor = CursorState(
            command.group,
            command.topic,
            next_offset=queue.first_offset,
            lease_last=first_token(jumps.rising_ms(draft)),
            ordered_by_key=queue.ordered_by_key,
        )
        cursor = with_kept_epochs(draft, cursor_id, cursor)
        state = OffsetState(has_offset=False)
    elif excludes_offsets(cursor):
        return Rejection.CONSUMER_KIND_CONFLICT
    else:
        state = cursor.offsets or OffsetState(has_offset=True, reset_ms=cursor.reset_ms)
    state = replace(state, claimed_until_ms=draft.stamped_ms + RESERVATION_MS)
    # Consumers by offsets apply their own filters and have no inbox, so every offset that they pass counts as
    # `unhandled`.
    return _Reserved(
        queue, cursor_id, replace(cursor, offsets=state, filter_id=unhandled.UNKNOWN_FILTER, skipped=()), state
    )
