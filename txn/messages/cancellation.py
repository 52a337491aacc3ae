"""Cancelling a delayed message by its id.

A delayed message has no offset yet and is in no hold queue, so removing it affects no other message.
"""

from msgspec.structs import replace

from tallymq.txn.messages import delayed_index, purged_ids, queue, usage
from tallymq.txn.messages.delayed import recounted
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import CancelDelayed
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Cancelled, Rejection
from tallymq.txn.model.state import DelayedId, DelayedState, FrameBatch, FrameState, HalfState, QueueState
from tallymq.txn.model.types import PURGED_SPANS_VERSION


def cancel(draft: Draft, command: CancelDelayed) -> Cancelled | Rejection:
    """Remove a delayed message. The proposer must first wait until `delayed_index.is_complete` is true."""
    entry = indexed(draft, command.message_id)
    if entry is None:
        return _why_not_delayed(draft, command.message_id)
    if entry.cancelled:
        return Cancelled(entry.topic, entry.due_ms, repeated=True)
    number = keys.queue_number_of(entry.queue_id)
    state = queue.find_by_id(draft, entry.topic, keys.topic_id_of(entry.queue_id), number)
    if isinstance(state, Rejection):
        return Rejection.UNKNOWN_DELAYED_MESSAGE if state is Rejection.UNKNOWN_QUEUE else state
    found = waiting(draft, command.message_id)
    if found is None:
        return Rejection.ALREADY_VISIBLE
    delayed, record = found
    key = keys.delayed_key(entry.queue_id, entry.due_ms, entry.index, entry.batch)
    draft.put(keys.queue_key(entry.topic, number), _cancel_records(draft, state, key, delayed, 1 << record))
    return Cancelled(entry.topic, entry.due_ms, repeated=False)


def indexed(draft: Draft, message_id: bytes) -> DelayedId | None:
    """Return the index entry of a message that is delayed, or was delivered, cancelled or purged within a day."""
    return draft.get(keys.DELAYED_IDS + message_id, DelayedId) or purged_ids.find(draft, message_id)


def waiting(draft: Draft, message_id: bytes) -> tuple[DelayedState, int] | None:
    """Return a message's DelayedState and record number, or None unless the message is indexed and still delayed."""
    entry = draft.get(keys.DELAYED_IDS + message_id, DelayedId)
    if entry is None:
        return None
    delayed = draft.get(keys.delayed_key(entry.queue_id, entry.due_ms, entry.index, entry.batch), DelayedState)
    if delayed is None:
        return None
    record = keys.position_in_frame(message_id) - delayed.source.first_position
    is_waiting = (bits.unpack(delayed.selected) >> record) & 1
    return (delayed, record) if is_waiting else None


def topic_of(draft: Draft, message_id: bytes) -> str:
    """Return the topic of a message, or "" if neither the index nor a deduplication record knows the message."""
    known = indexed(draft, message_id) or _batch_of(draft, message_id)
    return "" if known is None else known.topic


def queue_of(draft: Draft, message_id: bytes) -> int:
    """Return the queue of a message that `waiting` has found."""
    entry = draft.get(keys.DELAYED_IDS + message_id, DelayedId)
    assert entry is not None, "a waiting message is indexed"
    return keys.queue_number_of(entry.queue_id)


def purge(draft: Draft, state: QueueState, key: bytes, delayed: DelayedState) -> QueueState:
    """Cancel all records of the DelayedState at `key`. Return its queue, which the caller must store."""
    records = bits.unpack(delayed.selected)
    # Stored data: older entries remember each purged id by itself.
    if draft.machine_version() < PURGED_SPANS_VERSION:
        return _cancel_records(draft, state, key, delayed, records)
    purged_ids.add(draft, key, delayed)
    return _remove_records(draft, state, key, delayed, records)


def _cancel_records(draft: Draft, state: QueueState, key: bytes, delayed: DelayedState, records: int) -> QueueState:
    state = _remove_records(draft, state, key, delayed, records)
    delayed_index.add(draft, key, delayed.topic, delayed.source, records, cancelled=True)
    delayed_index.forget_at(draft, draft.stamped_ms + delayed_index.KEPT_MS, delayed.source, records)
    return state


def _remove_records(draft: Draft, state: QueueState, key: bytes, delayed: DelayedState, records: int) -> QueueState:
    """Remove one record or all records of the DelayedState at `key`. Return its queue, which the caller must store."""
    rest = None
    remaining = bits.unpack(delayed.selected) ^ records
    if remaining:
        # Only one record is removed. Cut out its key hash, which follows those of the records before it.
        records_before = remaining & bits.full(bits.first(records))
        start = records_before.bit_count() * keys.NUMBER_BYTES
        key_hashes = delayed.key_hashes[:start] + delayed.key_hashes[start + keys.NUMBER_BYTES :]
        rest = replace(delayed, selected=bits.pack(remaining), key_hashes=key_hashes)
    else:
        index, batch = keys.half_name(key)
        draft.release_body(index)
        target = key[keys.KEY_QUEUE_ID] + keys.half_part(index, batch)
        draft.delete(keys.timer_key(keys.delayed_due_ms(key), keys.Timer.DELAYED, target))
    usage.put(draft, key, delayed, rest)
    return recounted(state, delayed, rest)


def _why_not_delayed(draft: Draft, message_id: bytes) -> Rejection:
    """Return the rejection for a message id that is not in the index of delayed messages."""
    batch = _batch_of(draft, message_id)
    if batch is None:
        return Rejection.UNKNOWN_DELAYED_MESSAGE
    reference = batch.source.reference
    bit = 1 << (keys.position_in_frame(message_id) - batch.source.first_position)
    half = draft.get(keys.half_key(reference.index, reference.batch), HalfState)
    if half is None:
        frame = draft.get(keys.FRAMES + message_id[keys.MESSAGE_FRAME], FrameState)
        is_all_visible = batch.visible_count == reference.count
        # A frame's deduplication record may outlive the index entry of a cancelled message, or the outcome of a
        # transaction. The record proves that the message is visible only if the frame was a plain publish and the batch
        # had no delayed message.
        is_certain = frame is not None and not frame.prepared and (not batch.times_crc32 or is_all_visible)
        return Rejection.ALREADY_VISIBLE if is_certain else Rejection.UNKNOWN_DELAYED_MESSAGE
    if bits.unpack(half.rolled_back) & bit:
        return Rejection.ALREADY_ROLLED_BACK
    return Rejection.ALREADY_VISIBLE if bits.unpack(half.committed) & bit else Rejection.MESSAGE_IN_DOUBT


def _batch_of(draft: Draft, message_id: bytes) -> FrameBatch | None:
    frame = draft.get(keys.FRAMES + message_id[keys.MESSAGE_FRAME], FrameState)
    if frame is None:
        return None
    for batch in frame.batches:
        record = keys.position_in_frame(message_id) - batch.source.first_position
        if 0 <= record < batch.source.reference.count:
            return batch
    return None
