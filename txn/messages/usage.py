"""Counts the bytes that a queue stores outside its queue entries, for the storage quotas of tenants.

These are the bytes of half, held and delayed messages, of dead letters, and of the sources of shipments.

A shard counts nothing until its first CountUsage, which a leader proposes only if there are tenants. That command scans
the existing keys in ascending order, a chunk at a time (`maintenance.counting`). This module counts a change only if
the scan has already passed the changed key. So every key is counted once, however the scan and the changes interleave.

Each record counts as an equal share of its batch's bytes. For batches that were stored after counting began, two more
counters per tenant cover the bytes that the shares leave out:

- *Remainders.* The log keeps a batch whole. While any record of a batch is counted, the shares of the batch's other
  records are counted as its remainder.
- *Remembered bytes* are kept only to answer retries: the bodies of decided half batches, and request ids.
"""

from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import (
    BatchUsage,
    Counting,
    DeadState,
    DelayedState,
    FrameState,
    HalfState,
    HeldState,
    QueueState,
    SourceState,
    StoredBytes,
)
from tallymq.txn.model.types import Reference

Counted = DeadState | DelayedState | HeldState | HalfState | SourceState

REQUEST_BYTES = 128
"""The bytes charged for a request id, in addition to twice its length, because the id is stored twice."""
SOURCE_BYTES = 128
"""The bytes charged for a source of shipments, in addition to the names of its rows."""


def is_on(draft: Draft) -> bool:
    """Return whether the shard has begun to count."""
    return draft.get(keys.COUNTING, Counting) is not None


def put(draft: Draft, key: bytes, before: Counted | None, after: Counted | None) -> None:
    """Replace or delete the value of a key that begins with a `queue_id`, and count the difference."""
    if after is None:
        draft.delete(key)
    else:
        draft.put(key, after)
    counting = draft.get(keys.COUNTING, Counting)
    if counting is None:
        return
    if key < counting.next_key:
        add(draft, keys.QUEUE_USAGE + key[keys.KEY_QUEUE_ID], size_of(after) - size_of(before))
    # A dead letter that outlives its queue entry is compacted, and so keeps no remainder.
    state = after or before
    if isinstance(state, DelayedState | HeldState):
        records_changed(draft, state.topic, state.source.reference, _records(after) - _records(before))


def half_changed(draft: Draft, queue: QueueState, before: HalfState | None, after: HalfState) -> None:
    """Count a half batch that was stored or decided."""
    counting = draft.get(keys.COUNTING, Counting)
    reference = after.source.reference
    if counting is None:
        return
    if keys.in_doubt_key(reference.index, reference.batch) < counting.next_key:
        add(draft, queue_key(queue.topic_id, after.queue), size_of(after) - size_of(before))
    records_changed(draft, after.topic, reference, _records(after) - _records(before))
    if _records(before) and not _records(after):
        _count_remembered(draft, after.topic, reference, reference.length)


def half_expired(draft: Draft, half: HalfState) -> None:
    """Stop counting a decided half batch."""
    reference = half.source.reference
    if reference.count:
        _count_remembered(draft, half.topic, reference, -reference.length)


def requests_changed(draft: Draft, frame: FrameState, sign: int) -> None:
    """Count the request ids of a frame that was stored (1) or deleted (-1)."""
    if not frame.batches:
        return
    first = frame.batches[0]
    belongs_to_tenant = "/" in first.topic
    if belongs_to_tenant:
        ids = filter(None, (frame.request_id, *frame.record_request_ids))
        size = sum([REQUEST_BYTES + 2 * len(each) for each in ids])
        _count_remembered(draft, first.topic, first.source.reference, sign * size)


def records_changed(draft: Draft, topic: str, reference: Reference, change: int) -> None:
    """Add `change` to the number of a batch's records that are counted, and update the batch's remainder.

    `topic` may be empty if `change` is negative.
    """
    # A batch of one record never has a remainder.
    if reference.count < 2 or not change or not _is_stored_since_counting(draft, reference):
        return
    key = keys.BATCH_USAGE + keys.half_part(reference.index, reference.batch)
    known = draft.get(key, BatchUsage) or BatchUsage(_tenant(topic), records=0)
    if not known.tenant:
        return
    if records := known.records + change:
        draft.put(key, BatchUsage(known.tenant, records))
    else:
        draft.delete(key)
    before = _remainder(reference, known.records)
    after = _remainder(reference, records)
    add(draft, keys.REMAINDER_USAGE + known.tenant.encode(), after - before)


def size_of(state: Counted | None) -> int:
    """Return a value's share of its batch's bytes."""
    if state is None:
        return 0
    if isinstance(state, SourceState):
        return SOURCE_BYTES + len(state.rows)
    reference = state.entry.source.reference if isinstance(state, DeadState) else state.source.reference
    count = _records(state)
    if count == 0:
        return 0
    return reference.length * count // reference.count


def queue_key(topic_id: int, number: int) -> bytes:
    """Return the key of a queue's counter."""
    return keys.QUEUE_USAGE + keys.queue_id_of(topic_id, number)


def read(draft: Draft, counter: bytes) -> int:
    """Return the value of a counter."""
    known = draft.get(counter, StoredBytes)
    return 0 if known is None else known.size


def add(draft: Draft, counter: bytes, change: int) -> None:
    """Change a counter."""
    if not change:
        return
    if size := read(draft, counter) + change:
        draft.put(counter, StoredBytes(size))
    else:
        draft.delete(counter)


def _records(state: Counted | None) -> int:
    """Return how many records a value counts. For a half batch, only the records in doubt count."""
    if state is None or isinstance(state, SourceState):
        return 0
    if isinstance(state, HalfState):
        decided = bits.unpack(state.committed) | bits.unpack(state.rolled_back)
        return state.source.reference.count - decided.bit_count()
    return bits.unpack(state.outstanding if isinstance(state, DeadState) else state.selected).bit_count()


def _remainder(reference: Reference, records: int) -> int:
    """Return the bytes of a batch's other records, which the log keeps as long as `records` of them are counted."""
    if records == 0:
        return 0
    return reference.length * max(reference.count - records, 0) // reference.count


def _count_remembered(draft: Draft, topic: str, reference: Reference, change: int) -> None:
    if (tenant := _tenant(topic)) and _is_stored_since_counting(draft, reference):
        add(draft, keys.REMEMBERED_USAGE + tenant.encode(), change)


def _is_stored_since_counting(draft: Draft, reference: Reference) -> bool:
    counting = draft.get(keys.COUNTING, Counting)
    return counting is not None and reference.index > counting.since_index


def _tenant(topic: str) -> str:
    """Return "shop/" for the topic "shop/orders", and "" for a topic without a tenant."""
    return topic[: topic.find("/") + 1]
