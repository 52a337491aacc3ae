"""Queues: ordered logs of batch references with dense offsets.

A record gets its offset when it becomes visible, in log order, and offsets are never reused. A record that waits for
its delivery time (`delayed`) or behind another of its key (`hold_queue`) has no offset yet.
"""

from msgspec.structs import replace

from tallymq.txn.messages import placement, usage
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import QueueEntry, QueueState, Redrive, Source
from tallymq.txn.model.types import REDRIVE_COUNTS_VERSION, Batch


def find_for_frame(draft: Draft, batch: Batch) -> QueueState | Rejection:
    """Return the queue that a batch is addressed to, or why the batch cannot be stored."""
    queue = draft.get(keys.queue_key(batch.topic, batch.queue), QueueState)
    if queue is None:
        return Rejection.UNKNOWN_QUEUE
    if queue.dropping:
        return Rejection.TOPIC_DELETING
    if queue.options.paused:
        return Rejection.TOPIC_PAUSED
    if queue.queue_count != batch.queue_count:
        return Rejection.QUEUE_COUNT_CHANGED
    if queue.ordered_by_key:
        if len(batch.key_hashes) != batch.count:
            return Rejection.TOPIC_ORDER_CHANGED
        if any(key_hash % queue.queue_count != batch.queue for key_hash in batch.key_hashes):
            return Rejection.WRONG_QUEUE
    return _with_priorities(draft, batch, queue) if batch.priorities else queue


def _with_priorities(draft: Draft, batch: Batch, queue: QueueState) -> QueueState | Rejection:
    """Return `queue` if the queues for all of a batch's priorities exist."""
    if not queue.options.priority:
        return Rejection.TOPIC_ORDER_CHANGED
    targets = (placement.queue_of_priority(batch.queue, priority) for priority in set(batch.priorities))
    return queue if all(_is_open(draft, batch.topic, each, queue) for each in targets) else Rejection.UNKNOWN_QUEUE


def find_by_id(draft: Draft, topic: str, topic_id: int, number: int) -> QueueState | Rejection:
    """Return a queue of the topic with this id, or a rejection. A recreated topic of the same name does not match."""
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    if queue is None or queue.topic_id != topic_id:
        return Rejection.UNKNOWN_QUEUE
    return Rejection.TOPIC_DELETING if queue.dropping else queue


def load(draft: Draft, topic: str, number: int) -> QueueState:
    """Return a queue that must exist because other state refers to it."""
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    assert queue is not None, "a queue was removed before the state that refers to it"
    return queue


def _is_open(draft: Draft, topic: str, number: int, sibling: QueueState) -> bool:
    """Return whether queue `number` exists, belongs to the same topic as `sibling`, and is not being removed."""
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    return queue is not None and queue.topic_id == sibling.topic_id and not queue.removing


def append(
    draft: Draft,
    topic: str,
    number: int,
    source: Source,
    selected: int,
    key_hashes: bytes = b"",
    redrive: Redrive | None = None,
) -> tuple[int, int] | None:
    """Make the `selected` records of a batch visible, by giving them the next offsets of their queues.

    Queue `number`, which the batch names, must exist. `placement` may direct the records to other queues. On a
    key-ordered queue, `key_hashes` has the packed hashes of the selected records. Return the queue that received the
    records and their first offset, or None if they went to several queues.
    """
    queue = load(draft, topic, number)
    if not selected or (queue.split is None and not source.priorities):
        return number, _append(draft, topic, number, queue, source, selected, key_hashes, redrive)
    places = []
    for target, (records, hashes) in placement.parts_of(queue, number, source, selected, key_hashes).items():
        # While the topic is being removed, a delayed record may outlive its queue.
        destination = target if _is_open(draft, topic, target, queue) else number
        state = load(draft, topic, destination)
        visible_source = replace(source, priorities=b"")
        first_offset = _append(draft, topic, destination, state, visible_source, records, hashes, redrive)
        places.append((destination, first_offset))
    return places[0] if len(places) == 1 else None


def _append(
    draft: Draft,
    topic: str,
    number: int,
    queue: QueueState,
    source: Source,
    selected: int,
    key_hashes: bytes,
    redrive: Redrive | None,
) -> int:
    """Add one queue entry, and return its first offset."""
    count = selected.bit_count()
    if count == 0:
        return queue.next_offset
    reference = source.reference
    whole = count == reference.count
    packed = b"" if whole else bits.pack(selected)
    entry = QueueEntry(queue.next_offset, count, packed, draft.stamped_ms, source, key_hashes, redrive)
    next_offset = queue.next_offset + count
    # An entry is keyed by its last offset, so a range read from any of its offsets finds it first.
    draft.put(keys.entry_key(keys.queue_id_of(queue.topic_id, number), next_offset - 1), entry)
    draft.need_body(reference.index)
    belongs_to_tenant = "/" in topic
    if belongs_to_tenant:
        usage.records_changed(draft, topic, reference, count)
    if redrive is not None:
        queue = replace(queue, redriven_until=next_offset)
        if draft.machine_version() >= REDRIVE_COUNTS_VERSION:
            counted_from = queue.redriven_from if queue.redriven else entry.first_offset
            queue = replace(queue, redriven=queue.redriven + count, redriven_from=counted_from)
    record_bytes = queue.record_bytes + bytes_of(entry)
    draft.put(
        keys.queue_key(topic, number),
        replace(queue, next_offset=next_offset, record_bytes=record_bytes),
    )
    draft.grew(topic, number)
    return queue.next_offset


def offset_at(draft: Draft, queue_id: bytes, queue: QueueState, time_ms: int) -> int:
    """Return the first offset that became visible at or after a time, or the queue's next offset if there is none.

    This is a binary search: 24 reads for ten million messages. It may stop early, at a message that was stamped before
    the shard's time stepped back.
    """
    until = keys.end_of(keys.ENTRIES + queue_id)
    low = queue.first_offset
    high = queue.next_offset
    while low < high:
        middle = (low + high) // 2
        match draft.range(keys.entry_key(queue_id, middle), until, 1, QueueEntry):
            case [(_, entry)] if entry.visible_ms < time_ms:
                low = entry.first_offset + entry.count
            case _:
                high = middle
    return low


def bytes_of(entry: QueueEntry) -> int:
    """Return a queue entry's proportional share of its batch's bytes."""
    reference = entry.source.reference
    return reference.length * entry.count // reference.count
