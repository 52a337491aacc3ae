"""Moving a consumer group between mirrored sites.

The group's position at this site follows its progress at the other site, and fencing tokens keep increasing when the
group fails over.
"""

from msgspec.structs import replace

from tallymq.txn.consumption import growth, key_lock
from tallymq.txn.consumption.group import find_cursor
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.commands import AdvanceGroup
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import CursorState, QueueState


def advance(draft: Draft, command: AdvanceGroup) -> Done | Rejection:
    """Move a group's cursor forward, past messages that were never leased here.

    Nothing changes if the cursor has moved or was reset since the proposer read it.
    """
    found = find_cursor(draft, command.group, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    _, queue, cursor_id, cursor = found
    if cursor is None or cursor.next_offset != command.from_offset or cursor.reset_ms != command.reset_ms:
        return Done()
    cursor = replace(cursor, next_offset=command.offset, followed_until=command.offset)
    draft.put(keys.cursor_key(cursor_id), cursor)
    growth.wake_descendants(draft, cursor_id, cursor, queue, command.from_offset)
    return Done()


def next_token(draft: Draft, cursor: CursorState, queue: QueueState, number: int) -> int:
    """Return the token of the next lease on a key-ordered queue.

    The consumer's database may hold tokens from another site, and the next token must be higher. Such a token never
    exceeds `first_token` of the time at which it was issued. On a mirror's target, every token is therefore above
    `first_token` of the present time.
    """
    # A mirror marks only the queues that the topic was created with, so look at the one that this queue descends from.
    root = draft.get(keys.queue_key(cursor.topic, number % queue.queue_count), QueueState)
    is_mirrored = root is not None and root.mirrored
    other_site_token_max = key_lock.first_token(jumps.rising_ms(draft)) if is_mirrored else 0
    return max(cursor.lease_last, other_site_token_max) + 1
