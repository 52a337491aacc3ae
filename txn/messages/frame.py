"""Frame deduplication: a frame is stored at most once, however often it is sent, and never after its deadline.

The shard keeps a deduplication record (FrameState) of each stored frame, at least until the frame's deadline. A
duplicate of a stored frame gets the original reply, and a different frame with the same identity is rejected. After the
deadline, a frame without a record is rejected. So there is no moment at which a retry could be stored a second time.

A rejection says only that this attempt stored nothing. An earlier attempt that got no reply may have been stored, and
its record may have expired since.
"""

from zlib import crc32

from msgspec.structs import replace

from tallymq.txn.messages import delayed_index, shared_expiry, usage
from tallymq.txn.messages.queue import find_for_frame
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.commands import (
    Prepare,
    PrepareCoordinator,
    PrepareParticipant,
    Publish,
    PublishEach,
    PublishOnce,
)
from tallymq.txn.model.draft import Draft, encode
from tallymq.txn.model.outcomes import HalfBatchStored, Prepared, Rejection, Stored, StoredBatch
from tallymq.txn.model.state import ExpiringFrames, FrameBatch, FrameState, QueueState, Source
from tallymq.txn.model.types import SHARED_EXPIRY_VERSION, Batch, Identity, Participant, Reference, Request, Struct

DEADLINE_AHEAD_MS_MAX = 15 * 60 * 1000
"""A frame is remembered until its deadline, so this bounds how long a client can make the shard remember it."""

DELIVERY_AHEAD_MS_MAX = 366 * 24 * 60 * 60 * 1000
"""A year, even a leap year. A delayed message pins its batch in the log for that long."""
ACCEPTED_AHEAD_MS_MAX = DELIVERY_AHEAD_MS_MAX + 60_000
"""The limit that is enforced. The extra minute lets a client whose clock is slightly ahead use the longest delay."""
OLD_DELIVERY_AHEAD_MS_MAX = 40 * 24 * 60 * 60 * 1000
"""Stored data: the limit for the entries before `REFUNDS_VERSION`."""
_PUBLISHES = frozenset((Publish, PublishOnce, PublishEach))


def find_duplicate(draft: Draft, frame: Publish | Prepare) -> FrameState | Rejection | None:
    """Return the deduplication record of a duplicate, a rejection, or None if the frame is new and may be stored."""
    identity = frame.identity
    stored = draft.get(keys.frame_key(identity.instance, identity.sequence), FrameState)
    if stored is not None:
        return _remember_longer(draft, stored, frame) if _is_same(stored, frame) else Rejection.FRAME_DIFFERS
    if draft.stamped_ms > identity.deadline_ms:
        return Rejection.DEADLINE_PASSED
    if identity.deadline_ms > draft.stamped_ms + DEADLINE_AHEAD_MS_MAX:
        return Rejection.DEADLINE_TOO_FAR
    return None


def _remember_longer(draft: Draft, stored: FrameState, frame: Publish | Prepare) -> FrameState:
    """Extend the deduplication record of a frame that was resent with a later deadline."""
    identity = frame.identity
    deadline_ms = min(identity.deadline_ms, draft.stamped_ms + DEADLINE_AHEAD_MS_MAX)
    if deadline_ms <= stored.deadline_ms:
        return stored
    shared_expiry.remove(draft, keys.frame_key(identity.instance, identity.sequence), stored)
    stored = replace(stored, deadline_ms=deadline_ms)
    _store(draft, identity.instance, identity.sequence, stored)
    return stored


def _store(draft: Draft, instance: int, sequence: int, state: FrameState) -> None:
    """Store a frame's deduplication record, and set the record's expiry timer unless half batches still need it."""
    draft.put(keys.frame_key(instance, sequence), state)
    if state.halves_left == 0:
        draft.put_timer(state.deadline_ms + 1, keys.Timer.FRAME, keys.half_part(instance, sequence))


def forget_half(draft: Draft, source: Source) -> None:
    """Note that one half batch of a frame has expired.

    The frame's deduplication record is deleted with its last half batch, but not before the frame's deadline.
    """
    key = keys.frame_key(source.instance, source.sequence)
    state = draft.get(key, FrameState)
    assert state is not None, "a frame outlives its half batches"
    state = replace(state, halves_left=state.halves_left - 1)
    if state.halves_left == 0 and draft.stamped_ms > _kept_until_ms(draft, state):
        _delete(draft, key, state)
    else:
        _store(draft, source.instance, source.sequence, state)


def forget(draft: Draft, instance: int, sequence: int) -> None:
    """Delete a frame's record if its deadline has passed. A retry may have extended the deadline."""
    key = keys.frame_key(instance, sequence)
    state = draft.get(key, FrameState)
    if state is not None and state.halves_left == 0 and draft.stamped_ms > state.deadline_ms:
        kept_until_ms = _kept_until_ms(draft, state)
        if draft.stamped_ms > kept_until_ms:
            _delete(draft, key, state)
        else:
            draft.put_timer(kept_until_ms + 1, keys.Timer.FRAME, keys.half_part(instance, sequence))


def forget_listed(draft: Draft, timer_key: bytes) -> int:
    """Fire the timer that the frames of an entry share, and return how much of an Expire's limit it used."""
    listed = draft.get(timer_key, ExpiringFrames)
    if listed is None:
        # An earlier timer of this Expire has deleted the last record of the list.
        return 1
    draft.delete(timer_key)
    due_ms, _, index = keys.timer_parts(timer_key)
    if draft.stamped_ms >= jumps.postponed_ms(draft, due_ms, keys.number_at(index, 0)):
        for key in listed.frame_keys:
            draft.delete(key)
        return shared_expiry.weight(listed)
    # The time has jumped since the entry, so each record is kept for as long as its own deadline requires.
    for key in listed.frame_keys:
        forget(draft, *keys.half_name(key))
    return len(listed.frame_keys)


def _kept_until_ms(draft: Draft, state: FrameState) -> int:
    """Return a frame's deadline, plus the jumps of the shard's time since the frame was stored."""
    return jumps.postponed_ms(draft, state.deadline_ms, state.batches[0].source.reference.index)


def _delete(draft: Draft, key: bytes, state: FrameState) -> None:
    shared_expiry.remove(draft, key, state)
    draft.delete(key)
    if state.request_id or state.record_request_ids:
        usage.requests_changed(draft, state, sign=-1)
    if state.request_id:
        draft.delete(keys.request_key(state.principal, state.request_id))
    for request_id in state.record_request_ids:
        draft.delete(keys.request_key(state.principal, request_id))


def keep_for_request(draft: Draft, identity: Identity, request: Request, record_ids: tuple[str, ...] = ()) -> None:
    """Keep the deduplication record of a newly stored frame for at least the request's window.

    The request id is deleted together with that record. If the frame has a request id for each record, `record_ids`
    lists them, and they take the place of `request.id`.
    """
    instance = identity.instance
    sequence = identity.sequence
    key = keys.frame_key(instance, sequence)
    state = draft.get(key, FrameState)
    assert state is not None, "the frame was just stored"
    if state.halves_left == 0 and not shared_expiry.remove(draft, key, state):
        draft.delete(keys.timer_key(state.deadline_ms + 1, keys.Timer.FRAME, keys.half_part(instance, sequence)))
    deadline_ms = max(state.deadline_ms, draft.stamped_ms + request.window_ms)
    request_id = "" if record_ids else request.id
    state = replace(state, deadline_ms=deadline_ms, request_id=request_id, record_request_ids=record_ids)
    usage.requests_changed(draft, state, sign=1)
    _store(draft, instance, sequence, state)


def _is_same(stored: FrameState, frame: Publish | Prepare) -> bool:
    return (
        stored.prepared is isinstance(frame, Prepare)
        and stored.producer_group == frame.producer_group
        and stored.principal == frame.principal
        and len(stored.batches) == len(frame.batches)
        and all(map(_is_same_batch, stored.batches, frame.batches, strict=False))
        and stored.cross_shard_crc32 == cross_shard_crc32(frame)
    )


def _is_same_batch(stored: FrameBatch, batch: Batch) -> bool:
    reference = stored.source.reference
    return (
        reference.crc32c == batch.crc32c
        and reference.length == batch.length
        and reference.count == batch.count
        and stored.topic == batch.topic
        and stored.queue == batch.queue
        and stored.times_crc32 == times_crc32(batch)
    )


class _ParticipantList(Struct, frozen=True):
    participants: tuple[Participant, ...]


def cross_shard_crc32(frame: Publish | Prepare) -> int:
    """Return the checksum of a frame's coordinator or participant list, or 0 if it has neither."""
    # The seeds 1 and 2 tell the two roles apart. A checksum that happens to be 0 becomes 1.
    if isinstance(frame, PrepareCoordinator):
        return crc32(encode(_ParticipantList(frame.participants)), 1) or 1
    if isinstance(frame, PrepareParticipant):
        return crc32(encode(frame.coordinator), 2) or 1
    return 0


def times_crc32(batch: Batch) -> int:
    """Return the checksum of a batch's delivery times, or 0 if it has none."""
    return crc32(pack_times(batch)) if batch.delivery_times_ms else 0


def pack_times(batch: Batch) -> bytes:
    """Pack a batch's delivery times as eight bytes per record. Negative times become 0."""
    return b"".join(max(time_ms, 0).to_bytes(8, "big") for time_ms in batch.delivery_times_ms)


def queues_for(draft: Draft, frame: Publish | Prepare) -> list[QueueState] | Rejection:
    """Return the queue of each batch, or a rejection of the whole frame."""
    queues: list[QueueState] = []
    seen: set[tuple[str, int]] = set()
    for batch in frame.batches:
        queue = find_for_frame(draft, batch)
        if isinstance(queue, Rejection):
            return queue
        # A frame may name each queue only once. Key-ordered topics that have grown and priority topics are exempt:
        # there, batches that the producer addressed to different queues may have been mapped to one queue.
        if (batch.topic, batch.queue) in seen and queue.split is None and not batch.priorities:
            return Rejection.QUEUE_TWICE
        seen.add((batch.topic, batch.queue))
        if batch.delivery_times_ms and max(batch.delivery_times_ms) > draft.stamped_ms + _ahead_ms_max(draft):
            return Rejection.DELIVERY_TIME_TOO_FAR
        queues.append(queue)
    return queues


def _ahead_ms_max(draft: Draft) -> int:
    return ACCEPTED_AHEAD_MS_MAX if delayed_index.is_enabled(draft) else OLD_DELIVERY_AHEAD_MS_MAX


def sources(draft: Draft, frame: Publish | Prepare, batch_first: int) -> list[Source]:
    """Return the source of each batch; `batch_first` is the number of the frame's first batch within the entry."""
    made: list[Source] = []
    position = 0
    identity = frame.identity
    is_plain = type(frame) in _PUBLISHES
    for number, batch in enumerate(frame.batches, batch_first):
        reference = Reference(draft.index, number, batch.start, batch.length, batch.crc32c, batch.count)
        made.append(Source(reference, identity.instance, identity.sequence, position, batch.priorities, None, is_plain))
        position += batch.count
    return made


def remember(draft: Draft, frame: Publish | Prepare, batches: list[FrameBatch]) -> FrameState:
    """Record a frame until its deadline. A prepare frame is also kept as long as any of its half batches."""
    identity = frame.identity
    prepared = isinstance(frame, Prepare)
    state = FrameState(
        prepared=prepared,
        deadline_ms=identity.deadline_ms,
        producer_group=frame.producer_group,
        principal=frame.principal,
        batches=tuple(batches),
        halves_left=len(batches) if prepared else 0,
        cross_shard_crc32=cross_shard_crc32(frame),
    )
    # Stored data: older entries set a timer for each frame.
    if prepared or not batches or draft.machine_version() < SHARED_EXPIRY_VERSION:
        _store(draft, identity.instance, identity.sequence, state)
    else:
        key = keys.frame_key(identity.instance, identity.sequence)
        draft.put(key, state)
        shared_expiry.add(draft, key, identity.deadline_ms)
    return state


def stored_reply(state: FrameState, *, repeated: bool) -> Stored:
    """Return the result for a publish frame."""
    batches = [
        StoredBatch(
            queue=batch.queue if batch.moved_to is None else batch.moved_to,
            first_offset=batch.first_offset,
            visible_count=batch.visible_count,
        )
        for batch in state.batches
    ]
    return Stored(tuple(batches), repeated)


def prepared_reply(state: FrameState, *, repeated: bool) -> Prepared:
    """Return the result for a prepare frame."""
    halves = []
    for batch in state.batches:
        reference = batch.source.reference
        halves.append(
            HalfBatchStored(reference.index, reference.batch, batch.queue, batch.source.first_position, reference.count)
        )
    return Prepared(tuple(halves), repeated)
