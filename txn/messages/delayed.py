"""Delayed records. Until its delivery time, a record has no offset and is in no hold queue."""

from msgspec.structs import replace

from tallymq.txn.messages import delayed_index, hold_queue, placement, usage
from tallymq.txn.messages.queue import append, load
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import DelayedState, QueueState, Source
from tallymq.txn.model.types import PURGES_VERSION


def due_later(times: bytes, selected: int, now_ms: int) -> dict[int, int]:
    """Return the bits of `selected` that are not due yet, grouped by delivery time.

    `times` has eight big-endian bytes per record.
    """
    later: dict[int, int] = {}
    while selected:
        position = bits.first(selected)
        selected ^= 1 << position
        start = position * keys.NUMBER_BYTES
        due_ms = int.from_bytes(times[start : start + keys.NUMBER_BYTES], "big")
        if due_ms > now_ms:
            later[due_ms] = later.get(due_ms, 0) | (1 << position)
    return later


def delay(
    draft: Draft, topic: str, number: int, source: Source, later: dict[int, int], key_hashes: bytes, published_ms: int
) -> int:
    """Store records until their delivery times, and return their bits.

    `later` is the result of `due_later`. `key_hashes` has the packed hashes of the whole batch on a key-ordered queue,
    and is empty otherwise.
    """
    if not later:
        return 0
    queue = load(draft, topic, number)
    queue_id = keys.queue_id_of(queue.topic_id, number)
    reference = source.reference
    delayed_records = 0
    is_indexed = delayed_index.is_enabled(draft)
    # Stored data: older entries store no time of publication.
    stores_publish_time = draft.machine_version() >= PURGES_VERSION
    for due_ms, selected in later.items():
        key = keys.delayed_key(queue_id, due_ms, reference.index, reference.batch)
        # An earlier decision may have committed other records of this batch with the same delivery time.
        before = draft.get(key, DelayedState)
        known = bits.unpack(before.selected) if before is not None else 0
        packed = _merge_key_hashes(before.key_hashes if before is not None else b"", known, selected, key_hashes)
        stored = placement.narrowed(source, known | selected) if len(source.priorities) > 1 else source
        after = DelayedState(topic, bits.pack(known | selected), stored, packed)
        if stores_publish_time:
            after = replace(after, published_ms=published_ms, added_index=draft.index)
        usage.put(draft, key, before, after)
        queue = recounted(queue, before, after)
        if before is None:
            draft.need_body(reference.index)
            target = queue_id + keys.half_part(reference.index, reference.batch)
            draft.put_timer(due_ms, keys.Timer.DELAYED, target)
        if is_indexed:
            delayed_index.add(draft, key, topic, source, selected)
        delayed_records |= selected
    draft.put(keys.queue_key(topic, number), queue)
    return delayed_records


def recounted(queue: QueueState, before: DelayedState | None, after: DelayedState | None) -> QueueState:
    """Return a queue with its counters adjusted for a DelayedState that was added, changed or removed."""
    for state, sign in ((before, -1), (after, 1)):
        if state is None:
            continue
        count = sign * bits.unpack(state.selected).bit_count()
        queue = replace(queue, delayed=queue.delayed + count)
        if state.published_ms:
            size = sign * usage.size_of(state)
            queue = replace(queue, dated=queue.dated + count, dated_bytes=queue.dated_bytes + size)
    return queue


def _merge_key_hashes(packed: bytes, known: int, more: int, key_hashes: bytes) -> bytes:
    """Merge the key hashes of the records `more` into `packed`, which has the key hashes of the records `known`.

    `key_hashes` has the packed hashes of the whole batch. Nothing is unpacked, so deciding a batch record by record
    stays cheap.
    """
    if not key_hashes:
        return b""
    parts: list[bytes] = []
    copied_until = 0
    for first, count in bits.spans(more):
        insert_at = (known & bits.full(first)).bit_count() * keys.NUMBER_BYTES
        inserted = key_hashes[first * keys.NUMBER_BYTES : (first + count) * keys.NUMBER_BYTES]
        parts += [packed[copied_until:insert_at], inserted]
        copied_until = insert_at
    return b"".join([*parts, packed[copied_until:]])


def release(draft: Draft, due_ms: int, target: bytes) -> None:
    """Append delayed records that are now due, or put them in their hold queues on a key-ordered queue."""
    queue_id = target[keys.QUEUE_ID]
    index, batch = keys.half_name(target)
    key = keys.delayed_key(queue_id, due_ms, index, batch)
    delayed = draft.get(key, DelayedState)
    if delayed is None:
        return
    usage.put(draft, key, delayed, None)
    draft.release_body(index)
    number = keys.queue_number_of(queue_id)
    selected = bits.unpack(delayed.selected)
    delayed_index.forget_at(draft, draft.stamped_ms + delayed_index.KEPT_MS, delayed.source, selected)
    if delayed.key_hashes:
        # Append the released messages before and after this step, so that offsets follow the order of due times when
        # one entry fires several timers.
        hold_queue.append_freed(draft)
        records = dict(zip(bits.numbers(selected), hold_queue.unpack(delayed.key_hashes), strict=True))
        hold_queue.settle(draft, delayed.topic, number, delayed.source, due=records, gone={})
        hold_queue.append_freed(draft)
    else:
        append(draft, delayed.topic, number, delayed.source, selected)
    queue = load(draft, delayed.topic, number)
    draft.put(keys.queue_key(delayed.topic, number), recounted(queue, delayed, None))
