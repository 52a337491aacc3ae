"""Key order across added queues.

When a key-ordered topic grows, each queue is *split*: from its next offset on, some of its keys go to new queues, its
children, on the same shard. A child delivers to a group only if the group has finished every message that the child's
ancestors held at the time of the split. This is evaluated at each lease, so it also holds for a group that joins later
or is moved back. A queue and its ancestors take their lease tokens from one sequence, because a key may be delivered
from any of them.

A key belongs to the queue `hash % queue count`, and the count is always multiplied. From 2 queues to 4, queue 0
therefore gives keys only to queue 2, and queue 1 only to queue 3. `QueueState.queue_count` stays 2, and
`Split.queue_count` becomes 4. Queues 0 and 2 are a *family*, whose *root* is queue 0.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from tallymq.txn.consumption.in_flight import watermark_of
from tallymq.txn.model import keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import CursorState, QueueState, Split


def split(draft: Draft, topic: str, root: int, queue: QueueState, queue_count: int) -> dict[int, QueueState] | None:
    """Return the queues descended from `root`, with their keys spread over `queue_count` queues. This changes nothing.

    `queue` is the root's state. Return None if one of the new queues has not been created yet.
    """
    count_before = queue.queue_count if queue.split is None else queue.split.queue_count
    family = {root: queue}
    for number in range(root + queue.queue_count, queue_count, queue.queue_count):
        member = draft.get(keys.queue_key(topic, number), QueueState)
        if member is None or member.topic_id != queue.topic_id:
            return None
        family[number] = member
    found = {}
    for number, member in family.items():
        if number < count_before:
            known = member.split or Split(queue_count)
            wanted = replace(known, queue_count=queue_count, offsets=(*known.offsets, member.next_offset))
        else:
            parent = number % count_before
            wanted = Split(queue_count, parent=parent, parent_offset=family[parent].next_offset)
        found[number] = replace(member, split=wanted)
    return found


def family_of(queue: QueueState, number: int) -> range:
    """Return the numbers of a queue and of all others that descend from the same original queue."""
    count = queue.queue_count if queue.split is None else queue.split.queue_count
    return range(number % queue.queue_count, count, queue.queue_count)


def is_blocked(draft: Draft, topic: str, cursor_id: bytes, queue: QueueState) -> bool:
    """Return whether a group has unfinished messages in the queue's ancestors from before the split."""
    for parent_id, parent, end in _ancestors(draft, topic, cursor_id, queue):
        if parent.first_offset < end:
            cursor = draft.get(keys.cursor_key(parent_id), CursorState)
            if cursor is None or watermark_of(draft, parent_id, cursor) < end:
                return True
    return False


def preceding(draft: Draft, topic: str, number: int) -> dict[int, int]:
    """Return the offset up to which a reader without a group must read each ancestor before it reads the queue."""
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    if queue is None:
        return {}
    no_group = 0
    ancestors = _ancestors(draft, topic, keys.cursor_id_of(queue.topic_id, number, no_group), queue)
    return {keys.queue_number_of(parent_id): end for parent_id, _, end in ancestors}


def above_ancestors(draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState) -> CursorState:
    """Return the cursor with `lease_last` raised to at least the group's last token on every ancestor queue."""
    highest = max([each.lease_last for _, each in _ancestor_cursors(draft, cursor_id, cursor, queue)], default=0)
    return replace(cursor, lease_last=highest) if highest > cursor.lease_last else cursor


def skip_horizon_ms(draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState) -> int:
    """Return the group's latest skip horizon on the queue and its ancestors, because a copy follows its key."""
    horizons = [each.skip_horizon_ms or 0 for _, each in _ancestor_cursors(draft, cursor_id, cursor, queue)]
    return max([cursor.skip_horizon_ms or 0, *horizons])


def share_token(draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState) -> None:
    """Raise `lease_last` on each of the queue's ancestors to the group's last token on this queue."""
    for key, each in _ancestor_cursors(draft, cursor_id, cursor, queue):
        if each.lease_last < cursor.lease_last:
            draft.put(key, replace(each, lease_last=cursor.lease_last))


def wake_descendants(draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState, from_offset: int) -> None:
    """Wake the group on the added queues if its ack watermark may have passed a split since `from_offset`."""
    if queue.split is None:
        return
    splits_ahead = [offset for offset in queue.split.offsets if from_offset < offset]
    if not splits_ahead:
        return
    next_split = splits_ahead[0]
    # The watermark never exceeds the cursor, so the first comparison may save a range read.
    if next_split <= cursor.next_offset and next_split <= watermark_of(draft, cursor_id, cursor):
        first = keys.queue_number_of(cursor_id) + queue.queue_count
        for number in range(first, queue.split.queue_count, queue.queue_count):
            draft.grew(cursor.topic, number, cursor.group)


def wake_after_trim(draft: Draft, topic: str, number: int, queue: QueueState, from_offset: int) -> None:
    """Wake all groups on the added queues if a trim has passed a split.

    A group without a position on this queue is blocked on the added queues until the older messages are trimmed.
    """
    if queue.split is not None and any(from_offset < end <= queue.first_offset for end in queue.split.offsets):
        for added in range(number + queue.queue_count, queue.split.queue_count, queue.queue_count):
            draft.grew(topic, added)


def _ancestors(
    draft: Draft, topic: str, cursor_id: bytes, queue: QueueState
) -> Iterator[tuple[bytes, QueueState, int]]:
    """Yield the group's cursor id, the state and the offset of the split for each ancestor. There are at most ten."""
    while queue.split is not None and queue.split.parent >= 0:
        parent = draft.get(keys.queue_key(topic, queue.split.parent), QueueState)
        if parent is None:
            # The topic is being deleted.
            return
        parent_id = keys.cursor_id_of(queue.topic_id, queue.split.parent, keys.group_number_of(cursor_id))
        yield parent_id, parent, queue.split.parent_offset
        queue = parent


def _ancestor_cursors(
    draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState
) -> Iterator[tuple[bytes, CursorState]]:
    for parent_id, _, _ in _ancestors(draft, cursor.topic, cursor_id, queue):
        key = keys.cursor_key(parent_id)
        if (found := draft.get(key, CursorState)) is not None:
            yield key, found
