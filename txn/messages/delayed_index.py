"""The index from a delayed message's id to the key of its DelayedState, so that a cancellation takes two reads.

An index entry is kept for `KEPT_MS` after its message was delivered or cancelled, so that a late cancellation can be
told what happened.

Stored data: the index exists from `REFUNDS_VERSION` on. A timer adds what was delayed before, a chunk at a time.
"""

from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import MARK, DelayedId, DelayedState, Mark, Source
from tallymq.txn.model.types import REFUNDS_VERSION

KEPT_MS = 24 * 60 * 60 * 1000
INDEXED_AT_ONCE = 1_024
"""One firing of the timer indexes whole batches of old messages, until it has indexed at least this many messages."""


def is_enabled(draft: Draft) -> bool:
    """Return whether new delayed messages are indexed."""
    return draft.machine_version() >= REFUNDS_VERSION


def is_complete(draft: Draft) -> bool:
    """Return whether every delayed message of the shard is indexed."""
    if is_enabled(draft):
        return draft.get(keys.DELAYED_UNINDEXED, Mark) is None
    return not draft.range(keys.DELAYED, keys.end_of(keys.DELAYED), 1, DelayedState)


def message_id(source: Source, record: int) -> bytes:
    """Return the id of a batch's record: its frame's identity, then its position in that frame."""
    return keys.half_part(source.instance, source.sequence) + (source.first_position + record).to_bytes(4, "big")


def entry_of(key: bytes, topic: str, *, cancelled: bool) -> DelayedId:
    """Return the index entry for the messages of the DelayedState at `key`."""
    index, batch = keys.half_name(key)
    return DelayedId(topic, key[keys.KEY_QUEUE_ID], keys.delayed_due_ms(key), index, batch, cancelled)


def add(draft: Draft, key: bytes, topic: str, source: Source, selected: int, *, cancelled: bool = False) -> None:
    """Index the `selected` records of the DelayedState at `key`."""
    entry = entry_of(key, topic, cancelled=cancelled)
    for record in bits.numbers(selected):
        draft.put(keys.DELAYED_IDS + message_id(source, record), entry)


def forget_at(draft: Draft, due_ms: int, source: Source, selected: int) -> None:
    """Set the timer that removes these records from the index."""
    if is_enabled(draft):
        draft.put_timer(due_ms, keys.Timer.FORGET_DELAYED_IDS, message_id(source, 0) + bits.pack(selected))


def forgotten(target: bytes) -> int:
    """Return the bits of the records that a timer set by `forget_at` removes."""
    return bits.unpack(target[keys.MESSAGE_ID_BYTES :])


def forget(draft: Draft, target: bytes) -> None:
    """Remove the index entries of a timer that `forget_at` set."""
    frame = target[keys.MESSAGE_FRAME]
    first_position = keys.position_in_frame(target[: keys.MESSAGE_ID_BYTES])
    for record in bits.numbers(forgotten(target)):
        draft.delete(keys.DELAYED_IDS + frame + (first_position + record).to_bytes(4, "big"))


def begin(draft: Draft) -> None:
    """Start indexing the messages that are already delayed. Call it just before the index is enabled."""
    if not is_complete(draft):
        draft.put(keys.DELAYED_UNINDEXED, MARK)
        draft.put_timer(draft.stamped_ms, keys.Timer.INDEX_DELAYED, keys.DELAYED)


def resume(draft: Draft, start: bytes) -> None:
    """Index a chunk of the delayed messages from key `start` on."""
    count = 0
    for key, delayed in draft.range(start, keys.end_of(keys.DELAYED), INDEXED_AT_ONCE, DelayedState):
        selected = bits.unpack(delayed.selected)
        add(draft, key, delayed.topic, delayed.source, selected)
        count += selected.bit_count()
        if count >= INDEXED_AT_ONCE:
            next_key = key + b"\0"
            draft.put_timer(draft.stamped_ms, keys.Timer.INDEX_DELAYED, next_key)
            return
    draft.delete(keys.DELAYED_UNINDEXED)
