"""Queue ownership: a shard creates a queue, and later drops it with all its state.

A queue with a transaction in doubt is never dropped. Dropping first closes the queue: it accepts nothing new, so no
transaction can become in doubt, and it can still be reopened with its offsets intact. Its state is then removed in
chunks, so that no command runs long.

These commands follow the metadata shard. One based on older metadata than an earlier command is rejected, so a lagging
leader can neither reopen a queue that is being dropped nor recreate a dropped one at offset 0.
"""

from msgspec.structs import replace

from tallymq.txn.consumption import growth, provisional
from tallymq.txn.consumption.lease import join_group
from tallymq.txn.consumption.removal import OF_QUEUE, remove
from tallymq.txn.messages.queue import load
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import keys
from tallymq.txn.model.commands import DropQueue, EnsureQueue, JoinGroup
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, QueueDropped, Rejection
from tallymq.txn.model.state import QueueState


def ensure(draft: Draft, command: EnsureQueue) -> Done | Rejection:
    """Create a queue, reopen it, or update it to its topic's settings.

    The queue count never decreases, and never changes on a key-ordered topic. If such a topic has grown, one of its
    original queues is split, which is rejected until the queues that it splits into exist.
    """
    if _is_behind(draft, command):
        return Rejection.METADATA_BEHIND
    key = keys.queue_key(command.topic, command.queue)
    known = draft.get(key, QueueState)
    if known is None:
        draft.put(
            key,
            QueueState(
                command.topic_id,
                command.queue_count,
                command.retention_ms,
                command.retention_bytes,
                ordered_by_key=command.ordered_by_key,
                options=command.options,
            ),
        )
        for group in command.groups:
            # A group that was deleted meanwhile is rejected, and needs no position.
            join_group(draft, JoinGroup(group, command.topic, command.topic_id, (command.queue,), False))
        provisional.queue_created(draft, command.topic, command.queue, load(draft, command.topic, command.queue))
        _follow(draft, command)
        return Done()
    if known.removing or known.topic_id < command.topic_id:
        return Rejection.TOPIC_DELETING
    if known.topic_id > command.topic_id:
        return Rejection.TOPIC_EXISTS
    if known.ordered_by_key and command.queue < known.queue_count < command.grown_count:
        if not _split(draft, command):
            return Rejection.METADATA_BEHIND
        known = load(draft, command.topic, command.queue)
    # On a key-ordered topic, a key must stay with its hold queue.
    queue_count = known.queue_count if known.ordered_by_key else max(known.queue_count, command.queue_count)
    wanted = replace(
        known,
        queue_count=queue_count,
        retention_ms=command.retention_ms,
        retention_bytes=command.retention_bytes,
        dropping=False,
        options=command.options,
    )
    if wanted != known:
        draft.put(key, wanted)
    _follow(draft, command)
    return Done()


def _split(draft: Draft, command: EnsureQueue) -> bool:
    """Spread a queue's keys over the topic's present queues, if it does not yet. Return False if some are missing."""
    append_visible(draft)
    queue = load(draft, command.topic, command.queue)
    if queue.split is not None and queue.split.queue_count >= command.grown_count:
        return True
    family = growth.split(draft, command.topic, command.queue, queue, command.grown_count)
    for number, state in (family or {}).items():
        draft.put(keys.queue_key(command.topic, number), state)
    return family is not None


def drop(draft: Draft, command: DropQueue) -> QueueDropped | Rejection:
    """Close a queue, and remove as much of it as `limit` allows."""
    if _is_behind(draft, command):
        return Rejection.METADATA_BEHIND
    key = keys.queue_key(command.topic, command.queue)
    queue = draft.get(key, QueueState)
    if queue is None or queue.topic_id != command.topic_id:
        _follow(draft, command)
        return QueueDropped(complete=True)
    if queue.in_doubt:
        return Rejection.TOPIC_IN_DOUBT
    _follow(draft, command)
    append_visible(draft)
    queue = draft.get(key, QueueState)
    assert queue is not None, "appending does not remove a queue"
    marked = replace(queue, dropping=True, removing=queue.removing or command.limit > 0)
    if command.limit > 0:
        queue_id = keys.queue_id_of(command.topic_id, command.queue)
        # Start at the first offset, to skip the tombstones of what may be millions of trimmed entries.
        first_key = keys.entry_key(queue_id, queue.first_offset)
        left_from, _ = remove(draft, queue_id, OF_QUEUE, queue.left_from, command.limit, first_key)
        if not left_from:
            draft.delete(key)
            return QueueDropped(complete=True)
        marked = replace(marked, left_from=left_from)
    if marked != queue:
        draft.put(key, marked)
    return QueueDropped(complete=False)


def _is_behind(draft: Draft, command: EnsureQueue | DropQueue) -> bool:
    return command.metadata_index < draft.counts().metadata_index


def _follow(draft: Draft, command: EnsureQueue | DropQueue) -> None:
    counts = draft.counts()
    if command.metadata_index > counts.metadata_index:
        draft.put_counts(replace(counts, metadata_index=command.metadata_index))
