"""Moving a consumer group between mirrored sites.

The group's position at this site follows its progress at the other site, and fencing tokens keep increasing when the
group fails over. A delivery tells if the group may have got further with its messages than this cluster knows.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from tallymq.txn.consumption import growth, key_lock
from tallymq.txn.consumption.group import find_cursor
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.commands import AdvanceGroup
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, LeasedSpan, Rejection
from tallymq.txn.model.state import CursorState, EpochState, QueueState

ROUND_TRIP_MS_MIN = 5_000
"""A group cannot fail over to another site and back in less time."""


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
    is_mirrored = _is_mirrored(draft, cursor.topic, queue, number)
    other_site_token_max = key_lock.first_token(jumps.rising_ms(draft)) if is_mirrored else 0
    return max(cursor.lease_last, other_site_token_max) + 1


def epoch_ms(draft: Draft) -> int:
    """Return when the cluster was last restored or recovered, or 0."""
    return (draft.get(keys.EPOCH, EpochState) or EpochState()).epoch


def mark_inherited(draft: Draft, queue: QueueState, spans: Iterable[LeasedSpan]) -> Iterator[LeasedSpan]:
    """Yield the spans of a key-ordered queue, with a mark on those that the group may have finished elsewhere.

    That is before a restore or a recovery, or at another site. Such a message may have become a dead letter there, and
    later messages of its key may have followed. Only the group's inbox knows, so the mark makes it look.

    The mark is the time since which the cluster has had the message in its present epoch.
    """
    epoch = epoch_ms(draft)
    for span in spans:
        is_old = span.visible_ms < draft.stamped_ms - ROUND_TRIP_MS_MIN
        may_have_left = is_old and _is_mirrored(draft, span.topic, queue, span.queue)
        is_inherited = span.visible_ms < epoch or bool(span.origin) or may_have_left
        # A redrive is how an operator releases a dead letter.
        if is_inherited and span.redrive is None:
            yield replace(span, inherited_ms=max(span.visible_ms, epoch))
        else:
            yield span


def _is_mirrored(draft: Draft, topic: str, queue: QueueState, number: int) -> bool:
    # A mirror marks only the queues that the topic was created with, so look at the one that this queue descends from.
    root = draft.get(keys.queue_key(topic, number % queue.queue_count), QueueState)
    return root is not None and root.mirrored
