"""Pages through every place in which a shard keeps messages, for a search that has no index."""

from typing import NamedTuple

from tallymq.txn.messages import cancellation
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import DeadState, DelayedId, DelayedState, HalfState, HeldState, QueueEntry, Source
from tallymq.txn.model.types import View

PAGE = 64


class Stored(NamedTuple):
    """Some records of a batch. `place` is its key without the prefix; a page starts at such a place."""

    place: bytes
    source: Source
    records: int
    due_ms: int = 0
    half: HalfState | None = None
    entry: QueueEntry | None = None
    group_number: int = 0
    """The only group that the records are kept for, if any."""


def uncommitted(view: View, start: bytes, *, in_doubt_only: bool) -> list[Stored]:
    """Return half batches, each with its records that are in doubt or rolled back."""
    draft, prefix, found = reading(view), keys.IN_DOUBT if in_doubt_only else keys.HALVES, []
    for key, _ in view.range(prefix + start, keys.end_of(prefix), PAGE):
        place = key[keys.AFTER_PREFIX]
        if half := draft.get(keys.HALVES + place, HalfState):
            omitted = bits.unpack(half.committed) | (bits.unpack(half.rolled_back) if in_doubt_only else 0)
            found.append(Stored(place, half.source, bits.full(half.source.reference.count) ^ omitted, half=half))
    return found


def delayed(view: View, queue_id: bytes, start: bytes) -> list[Stored]:
    """Return records that wait for their delivery time."""
    prefix = keys.DELAYED + queue_id
    pairs = reading(view).range(prefix + start, keys.end_of(prefix), PAGE, DelayedState)
    return [
        Stored(key[keys.AFTER_QUEUE_ID], each.source, bits.unpack(each.selected), keys.delayed_due_ms(key))
        for key, each in pairs
    ]


def held(view: View, queue_id: bytes, start: bytes) -> list[Stored]:
    """Return records that wait behind a message in doubt."""
    prefix = keys.HELD + queue_id
    pairs = reading(view).range(prefix + start, keys.end_of(prefix), PAGE, HeldState)
    return [Stored(key[keys.AFTER_QUEUE_ID], each.source, bits.unpack(each.selected)) for key, each in pairs]


def visible(view: View, queue_id: bytes, start: bytes) -> list[Stored]:
    """Return queue entries. A place is an offset."""
    prefix = keys.ENTRIES + queue_id
    pairs = reading(view).range(prefix + start, keys.end_of(prefix), PAGE, QueueEntry)
    return [_of_entry(key, each, each.redrive.group_number if each.redrive else 0) for key, each in pairs]


def dead(view: View, queue_id: bytes, start: bytes) -> list[Stored]:
    """Return the queue entries that the dead letters of all groups refer to. Not all their records are dead."""
    prefix = keys.DEAD_LETTERS + queue_id
    pairs = reading(view).range(prefix + start, keys.end_of(prefix), PAGE, DeadState)
    return [_of_entry(key, each.entry, keys.group_number_of(key[keys.AFTER_PREFIX])) for key, each in pairs]


def cancelled(view: View, message_id: bytes) -> DelayedId | None:
    """Return what is remembered of a delayed message that was cancelled."""
    found = cancellation.indexed(reading(view), message_id)
    return found if found is not None and found.cancelled else None


def records_of(entry: QueueEntry) -> int:
    """Return the bits of an entry's records within their batch."""
    return bits.unpack(entry.selected) if entry.selected else bits.full(entry.source.reference.count)


def offset_of(entry: QueueEntry, record: int) -> int:
    """Return the offset of one of an entry's records."""
    return entry.first_offset + (records_of(entry) & bits.full(record)).bit_count()


def bit_of(source: Source, message_id: bytes) -> int:
    """Return the bit of a message within a batch, or 0 if it is not from there."""
    if message_id[keys.MESSAGE_FRAME] != keys.half_part(source.instance, source.sequence):
        return 0
    record = keys.position_in_frame(message_id) - source.first_position
    return 1 << record if 0 <= record < source.reference.count else 0


def _of_entry(key: bytes, entry: QueueEntry, group_number: int) -> Stored:
    return Stored(key[keys.AFTER_QUEUE_ID], entry.source, records_of(entry), entry=entry, group_number=group_number)
