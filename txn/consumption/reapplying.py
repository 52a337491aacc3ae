"""Reapplying a range of a queue, without moving the group's cursor.

The range gets a bounded replay epoch, and the leader appends its finished messages again, a page in each command. The
cursor records how far that has come, so a new leader continues, and a repeated command changes nothing.

A message that a command leaves out as overtaken has the epoch too, but no inbox row under it. `tallymq reconcile`
therefore lists it as lost, and a repair can still deliver it.
"""

from msgspec.structs import replace

from tallymq.txn.consumption.redrive import redeliver
from tallymq.txn.consumption.replay_epoch import with_bounded_epoch
from tallymq.txn.consumption.reset import Move, find_move
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import keys
from tallymq.txn.model.commands import ReapplyRange, Redeliver
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import CursorState, Reapplied


def reapply_range(draft: Draft, command: ReapplyRange) -> Done | Rejection:
    """Append the next page of a range."""
    append_visible(draft)
    move = find_move(draft, command)
    if not isinstance(move, Move):
        return move
    queue, cursor_id, cursor = move
    progress = progress_of(cursor, command.reset_ms, command.first_offset)
    if not cursor.next_offset or (progress.reset_ms, progress.next_offset) != (command.reset_ms, command.offset):
        return Done()
    key = keys.cursor_key(cursor_id)
    draft.put(key, with_bounded_epoch(cursor, queue, command.first_offset, command.until_offset, command.reset_ms))
    place = command.group, command.topic, command.topic_id, command.queue
    page = Redeliver(*place, command.offsets, command.reset_ms, True, checked_offsets=command.checked_offsets)
    result = redeliver(draft, page, epoch=command.reset_ms)
    assert not isinstance(result, Rejection), "the group and the queue were found above"
    overtaken = progress.overtaken + command.overtaken + result.overtaken
    stored = draft.get(key, CursorState)
    assert stored is not None, "it was stored above"
    draft.put(key, replace(stored, reapplied=Reapplied(command.reset_ms, command.next_offset, overtaken)))
    return Done()


def progress_of(cursor: CursorState, reset_ms: int, first_offset: int) -> Reapplied:
    """Return how far the range of a reset has come, or else that of a later reset."""
    if cursor.reapplied is None or cursor.reapplied.reset_ms < reset_ms:
        return Reapplied(reset_ms, first_offset)
    return cursor.reapplied
