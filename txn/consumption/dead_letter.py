"""Dead-letter expiry. A dead letter pins the bodies of its Raft entry until it is deleted.

Dead letters are deleted from the lowest offset up, once they are as old as the command requires. After that they count
as acknowledged, even for a consumer that still uses one of their old leases.
"""

from __future__ import annotations

from msgspec.structs import replace

from tallymq.txn.consumption.group import find_cursor
from tallymq.txn.consumption.removal import DEAD_LETTERS
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import DropDeadLetters
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import DeadLettersDropped, Rejection
from tallymq.txn.model.state import DeadState


def drop(draft: Draft, command: DropDeadLetters) -> DeadLettersDropped | Rejection:
    """Delete the oldest dead letters of a group on a queue, at most `limit` keys."""
    found = find_cursor(draft, command.group, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    _, _, cursor_id, cursor = found
    if cursor is None or not cursor.dead_letters:
        return DeadLettersDropped(0, 0, complete=True)
    wanted, gone, dropped = max(command.limit, 1), 0, 0
    start = keys.dead_key(cursor_id, 0)
    for key, dead in draft.range(start, keys.end_of(start[:-8]), wanted, DeadState):
        if dead.time_ms > command.until_ms:
            break
        DEAD_LETTERS.remove(draft, key, dead)
        gone += 1
        dropped += bits.unpack(dead.outstanding).bit_count()
    left = cursor.dead_letters - dropped
    if dropped:
        draft.put(keys.cursor_key(cursor_id), replace(cursor, dead_letters=left))
    return DeadLettersDropped(dropped, left, complete=gone < wanted or left == 0)


def first_dead_letter_ms(draft: Draft, cursor_id: bytes) -> int | None:
    """Return when a group's lowest dead letter on a queue was dead-lettered, or None if it has none."""
    start = keys.dead_key(cursor_id, 0)
    first = draft.range(start, keys.end_of(start[:-8]), 1, DeadState)
    return first[0][1].time_ms if first else None
