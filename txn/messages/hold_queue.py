"""Per-key hold queues: on a key-ordered queue, messages with the same key become visible in storage order.

A message enters its key's hold queue when it is prepared or published. The message gets an offset once it is committed,
its delivery time has come, and no message ahead of it is in doubt. A rolled-back message leaves the queue and unblocks
the messages behind it. A message waits only for decisions, never for the consumption of visible messages, so a consumer
that also produces cannot deadlock. A delayed message enters the hold queue only when it is due, at the position at
which it was originally stored.

Only keys with a message in doubt have a hold queue. Each hold queue is a range of keys in the store, so a long hold
queue slows no other command.
"""

import struct
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

from msgspec.structs import replace

from tallymq.txn.messages import queue, usage
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft, Freed
from tallymq.txn.model.state import HeldState, HoldState, Source

FREED_MAX = 4_096
"""How many blocked messages one entry releases. A timer releases the rest, which keeps every entry short."""

_CHUNK_MAX = 256
_IN_DOUBT = HoldState(held=False)
_HELD = HoldState(held=True)

KeyHashes = Mapping[int, int]
"""Maps record numbers within a batch, in ascending order, to key hashes."""


def pack(key_hashes: Iterable[int]) -> bytes:
    """Pack key hashes for storage, as eight big-endian bytes each."""
    values = tuple(key_hashes)
    return struct.pack(f">{len(values)}Q", *values)


def unpack(packed: bytes) -> tuple[int, ...]:
    """Decode the result of `pack`."""
    return struct.unpack(f">{len(packed) // keys.NUMBER_BYTES}Q", packed)


def hashes_of(selected: int, packed: bytes) -> KeyHashes:
    """Return the key hashes of the `selected` records; `packed` has the hashes of the whole batch."""
    return {record: keys.packed_number(packed, record) for record in bits.numbers(selected)}


def enqueue(draft: Draft, queue_id: bytes, source: Source, stored: KeyHashes) -> None:
    """Add half messages to their hold queues."""
    reference = source.reference
    for record, key_hash in stored.items():
        draft.put(keys.hold_key(queue_id, key_hash, reference.index, reference.batch, record), _IN_DOUBT)


def hold_back(draft: Draft, topic: str, number: int, source: Source, published: KeyHashes) -> int:
    """Put newly published messages behind the waiting messages of their keys, and return the bits of the held messages.

    A message whose key has no hold queue is not held, and the caller makes it visible at once.
    """
    state = queue.load(draft, topic, number)
    if not state.in_doubt and not state.held:
        return 0
    queue_id = keys.queue_id_of(state.topic_id, number)
    reference = source.reference
    has_queue: dict[int, bool] = {}
    held = 0
    for record, key_hash in published.items():
        if key_hash not in has_queue:
            start = keys.hold_prefix(queue_id, key_hash)
            has_queue[key_hash] = bool(draft.range(start, keys.end_of(start), 1, HoldState))
        if has_queue[key_hash]:
            draft.put(keys.hold_key(queue_id, key_hash, reference.index, reference.batch, record), _HELD)
            held |= 1 << record
    _hold(draft, topic, number, source, held)
    return held


def settle(draft: Draft, topic: str, number: int, source: Source, *, due: KeyHashes, gone: KeyHashes) -> None:
    """Mark the `due` messages as decided, remove the `gone` ones, and advance their hold queues.

    Messages that become visible are collected in the draft, and `append_freed` gives them their offsets.
    """
    queue_id = keys.queue_id_of(queue.load(draft, topic, number).topic_id, number)
    reference = source.reference
    for record, key_hash in gone.items():
        draft.delete(keys.hold_key(queue_id, key_hash, reference.index, reference.batch, record))
    for record, key_hash in due.items():
        draft.put(keys.hold_key(queue_id, key_hash, reference.index, reference.batch, record), _HELD)
    _hold(draft, topic, number, source, bits.of(due))
    _advance(draft, topic, number, dict.fromkeys([*gone.values(), *due.values()]))


def resume(draft: Draft, target: bytes) -> None:
    """Continue to release a hold queue after an earlier entry stopped at `FREED_MAX`."""
    queue_id, key_hash = keys.hold_target(target)
    start = keys.hold_prefix(queue_id, key_hash)
    front = draft.range(start, keys.end_of(start), 1, HoldState)
    if not front:
        return
    key, message = front[0]
    if not message.held:
        return
    index, batch, _ = keys.hold_message(key)
    held = draft.get(keys.held_key(queue_id, index, batch), HeldState)
    assert held is not None, "a held message without its HeldState"
    _advance(draft, held.topic, keys.queue_number_of(queue_id), [key_hash])


def append_freed(draft: Draft) -> None:
    """Give released messages their offsets, as one queue entry per batch, in storage order."""
    freed = draft.freed
    draft.freed = {}
    for name in sorted(freed):
        batch = freed[name]
        records = dict(sorted(batch.key_hashes.items()))
        queue.append(draft, batch.topic, batch.queue, batch.source, bits.of(records), pack(records.values()))


def _hold(draft: Draft, topic: str, number: int, source: Source, selected: int) -> None:
    """Add the `selected` records to their batch's HeldState, which keeps the batch's bytes in the log."""
    if selected == 0:
        return
    state = queue.load(draft, topic, number)
    index = source.reference.index
    batch = source.reference.batch
    key = keys.held_key(keys.queue_id_of(state.topic_id, number), index, batch)
    before = draft.get(key, HeldState)
    records = selected
    if before is None:
        draft.need_body(index)
    else:
        records |= bits.unpack(before.selected)
    usage.put(draft, key, before, HeldState(topic, bits.pack(records), source))
    draft.put(keys.queue_key(topic, number), replace(state, held=state.held + selected.bit_count()))


def _advance(draft: Draft, topic: str, number: int, key_hashes: Iterable[int]) -> None:
    """Release the decided messages at the front of these keys' hold queues."""
    state = queue.load(draft, topic, number)
    queue_id = keys.queue_id_of(state.topic_id, number)
    freed: dict[tuple[int, int], dict[int, int]] = {}  # The KeyHashes of each (index, batch).
    count = 0
    fronts = ((key_hash, message) for key_hash in key_hashes for message in _pop_front(draft, queue_id, key_hash))
    # Stop once every held message is released, which usually avoids a further range read.
    for key_hash, (index, batch, record) in islice(fronts, state.held):
        freed.setdefault((index, batch), {})[record] = key_hash
        count += 1
    for (index, batch), records in freed.items():
        key = keys.held_key(queue_id, index, batch)
        held = draft.get(key, HeldState)
        assert held is not None, "a held message without its HeldState"
        left = bits.unpack(held.selected) ^ bits.of(records)
        if left:
            usage.put(draft, key, held, replace(held, selected=bits.pack(left)))
        else:
            usage.put(draft, key, held, None)
            draft.release_body(index)
        known = draft.freed.setdefault((index, batch), Freed(topic, number, held.source, {}))
        known.key_hashes.update(records)
    if count:
        draft.put(keys.queue_key(topic, number), replace(state, held=state.held - count))


def _pop_front(draft: Draft, queue_id: bytes, key_hash: int) -> Iterator[tuple[int, int, int]]:
    """Remove and yield (index, batch, record) of each held message ahead of the first one in doubt."""
    start = keys.hold_prefix(queue_id, key_hash)
    end = keys.end_of(start)
    # Read one key first: if it is in doubt, reading on might scan the tombstones of many rolled-back messages.
    chunk = 1
    is_first = True
    while True:
        found = draft.range(start, end, chunk, HoldState)
        for key, message in found:
            if not message.held:
                return
            # A key's first message is always released. Only those that were blocked behind it count towards the limit.
            if not is_first:
                if draft.freed_count >= FREED_MAX:
                    draft.put_timer(draft.stamped_ms, keys.Timer.HOLD_QUEUE, queue_id + keys.number_part(key_hash))
                    return
                draft.freed_count += 1
            is_first = False
            draft.delete(key)
            yield keys.hold_message(key)
        if len(found) < chunk:
            return
        last_key, _ = found[-1]
        start = last_key + b"\0"
        chunk = min(chunk * 4, _CHUNK_MAX)
