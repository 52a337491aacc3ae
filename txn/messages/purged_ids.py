"""The ids of purged delayed messages, from state machine version 16 on.

Such a message counts as cancelled for a day. A purge must also free space, so consecutive ids share one record instead
of their entries in `delayed_index`. Each such span has two keys:

- `PURGED_IDS`, last id: the first key at or after a message's id is the only span that can contain the message.
- `PURGED_BY_QUEUE`, queue id, expiry time, last id: for the deletion of the queue, and for the timer. The spans of one
  command share a timer, whose target is the queue id and the expiry time.
"""

from tallymq.txn.messages import delayed_index
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import MARK, DelayedId, DelayedState, Mark, PurgedSpan


def add(draft: Draft, key: bytes, delayed: DelayedState) -> None:
    """Replace the index entries of the DelayedState at `key` with spans."""
    selected = bits.unpack(delayed.selected)
    for record in bits.numbers(selected):
        draft.delete(keys.DELAYED_IDS + delayed_index.message_id(delayed.source, record))
    entry = delayed_index.entry_of(key, delayed.topic, cancelled=True)
    expiry_ms = draft.stamped_ms + delayed_index.KEPT_MS
    target = entry.queue_id + keys.number_part(expiry_ms)
    for first, count in bits.spans(selected):
        last_id = delayed_index.message_id(delayed.source, first + count - 1)
        draft.put(keys.PURGED_IDS + last_id, PurgedSpan(entry, count))
        draft.put(keys.PURGED_BY_QUEUE + target + last_id, MARK)
    draft.put_timer(expiry_ms, keys.Timer.FORGET_PURGED_IDS, target)


def find(draft: Draft, message_id: bytes) -> DelayedId | None:
    """Return the index entry that a purged message shares with its span, or None."""
    frame_end = keys.end_of(keys.PURGED_IDS + message_id[keys.MESSAGE_FRAME])
    for key, span in draft.range(keys.PURGED_IDS + message_id, frame_end, 1, PurgedSpan):
        last_id = key[-keys.MESSAGE_ID_BYTES :]
        # Read as numbers, the ids of a span are consecutive.
        if int.from_bytes(last_id) - int.from_bytes(message_id) < span.count:
            return span.entry
    return None


def forget(draft: Draft, due_ms: int, target: bytes, limit: int) -> int:
    """Remove at most `limit` spans of a timer, and set the timer again if more may be left. Return the limit used."""
    prefix = keys.PURGED_BY_QUEUE + target
    found = draft.range(prefix, keys.end_of(prefix), limit, Mark)
    for key, _ in found:
        remove(draft, key)
    if len(found) == limit:
        draft.put_timer(due_ms, keys.Timer.FORGET_PURGED_IDS, target)
    return max(len(found), 1)


def remove(draft: Draft, key: bytes) -> None:
    """Remove the span with this `PURGED_BY_QUEUE` key, and its timer. The caller removes the timer's other spans."""
    target = key[len(keys.PURGED_BY_QUEUE) : -keys.MESSAGE_ID_BYTES]
    expiry_ms = keys.number_at(target, -keys.NUMBER_BYTES)
    draft.delete(key)
    draft.delete(keys.PURGED_IDS + key[-keys.MESSAGE_ID_BYTES :])
    draft.delete(keys.timer_key(expiry_ms, keys.Timer.FORGET_PURGED_IDS, target))
