"""Counts the bytes that a queue stores outside its entries: half, held and delayed messages, and dead letters.

A shard counts nothing until its first CountUsage, which a leader proposes only if there are tenants. That command adds
up the existing keys in ascending order, a chunk at a time (`maintenance.counting`). A change is counted here only if
its key has been passed, so every key counts once, however the two interleave.
"""

from __future__ import annotations

from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import Counting, DeadState, DelayedState, HalfState, HeldState, QueueState, StoredBytes

Counted = DeadState | DelayedState | HeldState | HalfState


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
    if counting is not None and key < counting.next_key:
        add(draft, keys.QUEUE_USAGE + key[1:13], size_of(after) - size_of(before))


def half_changed(draft: Draft, queue: QueueState, before: HalfState | None, after: HalfState) -> None:
    """Count a half batch that was stored or decided."""
    counting, reference = draft.get(keys.COUNTING, Counting), after.source.reference
    if counting is not None and keys.in_doubt_key(reference.index, reference.batch) < counting.next_key:
        add(draft, queue_key(queue.topic_id, after.queue), size_of(after) - size_of(before))


def size_of(state: Counted | None) -> int:
    """Return a value's share of its batch's bytes. Of a half batch, only the records in doubt count."""
    if state is None:
        return 0
    reference = state.entry.source.reference if isinstance(state, DeadState) else state.source.reference
    if isinstance(state, HalfState):
        count = reference.count - (bits.unpack(state.committed) | bits.unpack(state.rolled_back)).bit_count()
    else:
        count = bits.unpack(state.outstanding if isinstance(state, DeadState) else state.selected).bit_count()
    return count and reference.length * count // reference.count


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
