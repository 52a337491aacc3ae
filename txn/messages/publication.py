"""Publishing: store a frame atomically, with each message visible at once or at its delivery time."""

from tallymq.txn.messages import delayed, frame, hold_queue, queue
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import bits
from tallymq.txn.model.commands import Publish
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Rejection, Stored
from tallymq.txn.model.state import FrameBatch


def publish(draft: Draft, command: Publish, batch_first: int) -> Stored | Rejection:
    """Store a frame; `batch_first` is the number of its first batch within the entry."""
    duplicate = frame.find_duplicate(draft, command)
    if isinstance(duplicate, Rejection):
        return duplicate
    if duplicate is not None:
        return frame.stored_reply(duplicate, repeated=True)
    queues = frame.queues_for(draft, command)
    if isinstance(queues, Rejection):
        return queues
    if any(state.ordered_by_key for state in queues):
        # Messages committed earlier in this entry must get their offsets first.
        append_visible(draft)
    stored: list[FrameBatch] = []
    for batch, source, state in zip(command.batches, frame.sources(draft, command, batch_first), queues, strict=True):
        key_hashes = hold_queue.pack(batch.key_hashes) if state.ordered_by_key else b""
        # Start with all records, then take out those that are delayed and those that wait behind their key.
        visible = bits.full(batch.count)
        times_crc32 = 0
        if batch.delivery_times_ms:
            times = frame.pack_times(batch)
            times_crc32 = frame.times_crc32(batch)
            later = delayed.due_later(times, visible, draft.stamped_ms)
            visible ^= delayed.delay(draft, batch.topic, batch.queue, source, later, key_hashes, draft.stamped_ms)
        visible_hashes = b""
        if key_hashes:
            due = hold_queue.hashes_of(visible, key_hashes)
            visible ^= hold_queue.hold_back(draft, batch.topic, batch.queue, source, due)
            visible_hashes = hold_queue.pack(hold_queue.hashes_of(visible, key_hashes).values())
        place = queue.append(draft, batch.topic, batch.queue, source, visible, visible_hashes)
        if place is None:
            # The records went to several queues, so the reply cannot give one range of offsets.
            stored.append(FrameBatch(batch.topic, batch.queue, times_crc32, source))
        else:
            queue_number, first_offset = place
            moved_to = None if queue_number == batch.queue else queue_number
            stored.append(
                FrameBatch(batch.topic, batch.queue, times_crc32, source, first_offset, visible.bit_count(), moved_to)
            )
    return frame.stored_reply(frame.remember(draft, command, stored), repeated=False)
