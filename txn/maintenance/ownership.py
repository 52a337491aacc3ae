"""Owning queues: a shard takes a queue on, and drops it with all that lies on it.

Rule 8: a queue with a transaction in doubt is not dropped. A queue is marked first: it takes nothing new, so nothing of
it can become in doubt, and it may be opened again with all its offsets. Then it goes, in pieces, so that no command
takes long. These commands follow the metadata shard: one that was decided by older metadata than one before it is
refused, so a leader that lags behind neither opens what is being dropped nor makes again what is gone, at offset 0.
"""

from __future__ import annotations

from msgspec.structs import replace

from tallymq.txn.consumption.removal import OF_QUEUE, remove
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import keys
from tallymq.txn.model.commands import DropQueue, EnsureQueue
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, QueueDropped, Refusal
from tallymq.txn.model.state import QueueState


def ensure(draft: Draft, command: EnsureQueue) -> Done | Refusal:
    """Own a queue from now on, open it again, or take its topic's settings over.

    The queue count never shrinks; on a topic that is ordered by key it stays.
    """
    if _is_behind(draft, command):
        return Refusal.METADATA_BEHIND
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
            ),
        )
        _follow(draft, command)
        return Done()
    if known.removing or known.topic_id < command.topic_id:
        return Refusal.TOPIC_DELETING
    if known.topic_id > command.topic_id:
        return Refusal.TOPIC_EXISTS
    # Where order by key was promised no key may ever move to another queue.
    queue_count = known.queue_count if known.ordered_by_key else max(known.queue_count, command.queue_count)
    wanted = replace(
        known,
        queue_count=queue_count,
        retention_ms=command.retention_ms,
        retention_bytes=command.retention_bytes,
        dropping=False,
    )
    if wanted != known:
        draft.put(key, wanted)
    _follow(draft, command)
    return Done()


def drop(draft: Draft, command: DropQueue) -> QueueDropped | Refusal:
    """Mark a queue, or drop as much of it as `limit` allows."""
    if _is_behind(draft, command):
        return Refusal.METADATA_BEHIND
    key = keys.queue_key(command.topic, command.queue)
    queue = draft.get(key, QueueState)
    if queue is None or queue.topic_id != command.topic_id:
        _follow(draft, command)
        return QueueDropped(complete=True)
    if queue.in_doubt:
        return Refusal.TOPIC_IN_DOUBT
    _follow(draft, command)
    append_visible(draft)
    queue = draft.get(key, QueueState)
    assert queue is not None, "appending does not drop"
    marked = replace(queue, dropping=True, removing=queue.removing or command.limit > 0)
    if command.limit > 0:
        place = keys.place_of(command.topic_id, command.queue)
        # Before its first message there may be millions that were trimmed, which a store would pass over.
        first_key = keys.entry_key(place, queue.first_offset)
        left_from, _ = remove(draft, place, OF_QUEUE, queue.left_from, command.limit, first_key)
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
