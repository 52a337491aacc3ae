"""Redriving and deleting selected dead letters.

A redrive appends a dead letter's record to the queue again, in an entry that is marked for its group. The message keeps
its id and body. Its new offset puts it behind its key's other messages, with fresh attempts and a later lease token,
whether or not the old offset was trimmed. Other groups skip the entry (`skipping`), and browsing omits it.

Commands name dead letters by offset, and one that dies again has another offset. So repeating a command is harmless.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from itertools import groupby

from msgspec.structs import replace

from tallymq.txn.consumption.dead_letter import record_at, reduce
from tallymq.txn.consumption.group import find_cursor
from tallymq.txn.consumption.in_flight import spanning
from tallymq.txn.consumption.replay_epoch import epoch_at
from tallymq.txn.messages import hold_queue
from tallymq.txn.messages.queue import append
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import DiscardDeadLetters, RedriveDeadLetters
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import DeadLettersRemoved, Rejection
from tallymq.txn.model.state import CursorState, DeadState, QueueEntry, QueueState, Redrive

_Removed = Callable[[int, CursorState, QueueEntry, list[int]], None]
"""Called with the group's number and cursor, and with each queue entry and the offsets of its removed dead letters."""


def discard(draft: Draft, command: DiscardDeadLetters) -> DeadLettersRemoved | Rejection:
    """Delete dead letters. They then count as acknowledged."""
    return _remove(draft, command, lambda *_: None)


def redrive(draft: Draft, command: RedriveDeadLetters) -> DeadLettersRemoved | Rejection:
    """Move dead letters to the end of their queue, in offset order."""
    queue = draft.get(keys.queue_key(command.topic, command.queue), QueueState)
    is_ordered = queue is not None and queue.ordered_by_key
    if is_ordered and len(command.key_hashes) != len(command.offsets):
        return Rejection.TOPIC_ORDER_CHANGED
    hashes = dict(zip(command.offsets, command.key_hashes, strict=False))

    def requeue(group_number: int, cursor: CursorState, entry: QueueEntry, removed: list[int]) -> None:
        earlier = 0 if entry.redrive is None else entry.redrive.replay_epoch
        for epoch, members in groupby(removed, lambda offset: epoch_at(cursor.epochs, offset) or earlier):
            offsets = list(members)
            records = bits.of([record_at(entry, offset) for offset in offsets])
            packed = hold_queue.pack([hashes[offset] for offset in offsets]) if is_ordered else b""
            mark = Redrive(group_number, command.run, epoch)
            append(draft, command.topic, command.queue, entry.source, records, packed, mark)

    # Messages that were committed earlier in this entry come first.
    append_visible(draft)
    return _remove(draft, command, requeue)


def _remove(
    draft: Draft, command: DiscardDeadLetters | RedriveDeadLetters, removed: _Removed
) -> DeadLettersRemoved | Rejection:
    found = find_cursor(draft, command.group, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    group, _, cursor_id, cursor = found
    if cursor is None or not cursor.dead_letters:
        return DeadLettersRemoved(0)
    offsets, count, done = sorted(set(command.offsets)), 0, 0
    while done < len(offsets):
        # Seek each next offset: a range over all of them could pass any number of dead letters that stay.
        offset = offsets[done]
        done += 1
        for last_offset, dead in list(spanning(draft, keys.dead_key(cursor_id, offset), offset + 1, DeadState)):
            letters, done = bits.unpack(dead.outstanding), bisect_right(offsets, last_offset)
            named = offsets[bisect_left(offsets, offset) : done]
            if taken := [each for each in named if letters >> (each - dead.first_offset) & 1]:
                removed(group.number, cursor, dead.entry, taken)
                kept = letters ^ bits.of(each - dead.first_offset for each in taken)
                reduce(draft, keys.dead_key(cursor_id, last_offset), dead, kept)
                count += len(taken)
    if count:
        draft.put(keys.cursor_key(cursor_id), replace(cursor, dead_letters=cursor.dead_letters - count))
    return DeadLettersRemoved(count)
