"""In-flight ranges: unfinished messages of one group that share an attempt, a lease and a due time.

Every offset below the cursor is in exactly one state: in flight (leased or waiting), a dead letter, or acknowledged.
Ranges never overlap, so the only range that can hold an offset is the first range that ends at or after that offset.
The ack watermark, the group's lowest unfinished offset, is the first offset of the first range.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import MARK, WAITS_FOR_KEY, CursorState, DeadState, InFlightRange, QueueEntry

SPAN_MAX = 16_384
"""The widest span of offsets in one in-flight range, or in the dead letters from one batch."""

_CHUNK = 16
"""How many keys one range read fetches when the number needed is unknown."""
_ENTRIES_CHUNK_MAX = 256


def trimmed(first_offset: int, outstanding: int) -> tuple[int, int, int]:
    """Return the first offset, the last offset, and the bits shifted so that bit 0 is the first offset."""
    below = bits.first(outstanding)
    outstanding >>= below
    first_offset += below
    return first_offset, first_offset + outstanding.bit_length() - 1, outstanding


def in_spans(in_flight: InFlightRange, outstanding: int) -> Iterator[tuple[InFlightRange, int]]:
    """Yield a separate range, with its bits, for each span of consecutive offsets."""
    for first, count in bits.spans(outstanding):
        yield replace(in_flight, first_offset=in_flight.first_offset + first), bits.full(count)


def put_range(draft: Draft, cursor_id: bytes, outstanding: int, in_flight: InFlightRange) -> None:
    """Store a range with these bits, counted from its first offset, and its timer. An empty set stores nothing.

    A waiting range that was never leased needs no timer, because `key_lock` wakes the group when it grants the range
    its lock.
    """
    if outstanding == 0:
        return
    first_offset, last_offset, outstanding = trimmed(in_flight.first_offset, outstanding)
    in_flight = replace(in_flight, first_offset=first_offset, outstanding=bits.pack(outstanding))
    draft.put(keys.in_flight_key(cursor_id, last_offset), in_flight)
    if in_flight.due_ms == WAITS_FOR_KEY:
        return
    if in_flight.lease or in_flight.attempt or in_flight.is_postponed:
        draft.put_timer(in_flight.due_ms, keys.Timer.IN_FLIGHT, cursor_id + keys.number_part(last_offset))
    if in_flight.lease == 0:
        draft.put(keys.waiting_key(cursor_id, in_flight.due_ms, last_offset), MARK)


def delete_range(draft: Draft, cursor_id: bytes, last_offset: int, in_flight: InFlightRange) -> None:
    """Delete a range together with its timer and waiting key."""
    draft.delete(keys.in_flight_key(cursor_id, last_offset))
    if in_flight.due_ms == WAITS_FOR_KEY:
        return
    draft.delete(keys.timer_key(in_flight.due_ms, keys.Timer.IN_FLIGHT, cursor_id + keys.number_part(last_offset)))
    if in_flight.lease == 0:
        draft.delete(keys.waiting_key(cursor_id, in_flight.due_ms, last_offset))


def overlapping(draft: Draft, cursor_id: bytes, start: int, end: int) -> Iterator[tuple[int, InFlightRange]]:
    """Yield (last offset, range) for each range that spans any offset in [start, end), in ascending order."""
    return spanning(draft, keys.in_flight_key(cursor_id, start), end, InFlightRange)


def spanning[Spanning: (InFlightRange, DeadState)](
    draft: Draft, start_key: bytes, end: int, kind: type[Spanning]
) -> Iterator[tuple[int, Spanning]]:
    """Yield (last offset, state) for each value that spans any offset from the offset in `start_key` up to `end`.

    The values must be keyed by their last offset and must not overlap. They come in ascending order.
    """
    start = keys.offset_in(start_key)
    prefix = start_key[keys.BEFORE_OFFSET]
    # Read the last value first, because usually no other value overlaps the offsets. Bound the scan by the widest span:
    # otherwise, if there is no such value, it could cross millions of tombstones.
    end_key = prefix + keys.number_part(end - 1)
    scan_end = prefix + keys.number_part(end - 1 + SPAN_MAX)
    found = draft.range(end_key, scan_end, 1, kind)
    last_key, last = found[0] if found else (b"", None)
    if last is None or last.first_offset > start:
        while start_key < end_key and (pairs := draft.range(start_key, end_key, _CHUNK, kind)):
            for key, state in pairs:
                yield keys.offset_in(key), state
            start_key = key + b"\0"
    if last is not None and last.first_offset < end:
        yield keys.offset_in(last_key), last


def has_in_flight(cursor: CursorState) -> bool:
    """Return whether a group has any in-flight range on a queue. Usually it has none, which saves a scan."""
    return bool(cursor.leased or cursor.waiting or cursor.behind)


def watermark_of(draft: Draft, cursor_id: bytes, cursor: CursorState) -> int:
    """Return a group's ack watermark: the start of its first in-flight range, or else the next offset to lease."""
    if not has_in_flight(cursor):
        return cursor.next_offset
    start = keys.in_flight_key(cursor_id, 0)
    found = draft.range(start, keys.offsets_end(start), 1, InFlightRange)
    if not found:
        return cursor.next_offset
    _, first = found[0]
    # A message that was sent back may lie above the cursor; see `offsets`.
    return min(first.first_offset, cursor.next_offset)


def unfinished_bits(draft: Draft, cursor_id: bytes, cursor: CursorState, start: int, end: int) -> int:
    """Return the offsets in [start, end) that are in flight or were never leased, as bits counted from `start`."""
    first_unleased = min(max(cursor.next_offset, start), end)
    unleased = bits.full(end - start) & ~bits.full(first_unleased - start)
    if not has_in_flight(cursor):
        return unleased
    return unleased | spanned_bits(overlapping(draft, cursor_id, start, end), start, end)


def spanned_bits[Spanning: (InFlightRange, DeadState)](
    found: Iterator[tuple[int, Spanning]], start: int, end: int
) -> int:
    """Return the outstanding offsets of values from `spanning` within [start, end), as bits counted from `start`."""
    union = 0
    for _, each in found:
        outstanding = bits.unpack(each.outstanding)
        shift = each.first_offset - start
        union |= outstanding << shift if shift >= 0 else outstanding >> -shift
    return union & bits.full(end - start)


def within(in_flight: InFlightRange, start: int, end: int) -> int:
    """Return the range's outstanding bits at offsets [start, end), counted from its first offset."""
    outstanding = bits.unpack(in_flight.outstanding)
    low = max(start - in_flight.first_offset, 0)
    high = min(max(end - in_flight.first_offset, 0), outstanding.bit_length())
    # Shifting down and up again clears the bits below `low`.
    from_low_to_high = bits.full(high) >> low << low
    return outstanding & from_low_to_high


def cut_out(draft: Draft, cursor_id: bytes, last_offset: int, in_flight: InFlightRange, middle: int) -> None:
    """Remove the bits `middle` from a range. They must include every outstanding bit between their lowest and highest.

    The bits below and above become two ranges, so a new range for the middle overlaps neither.
    """
    delete_range(draft, cursor_id, last_offset, in_flight)
    outstanding = bits.unpack(in_flight.outstanding)
    low = bits.full(bits.first(middle))
    high = bits.full(middle.bit_length())
    put_range(draft, cursor_id, outstanding & low, in_flight)
    put_range(draft, cursor_id, outstanding & ~high, in_flight)


def entries_at(draft: Draft, queue_id: bytes, offset: int) -> Iterator[QueueEntry]:
    """Yield the queue entries, starting with the one that holds `offset`."""
    until = keys.end_of(keys.ENTRIES + queue_id)
    # Most callers need only an entry or two, so the reads start small and grow.
    chunk = 2
    while True:
        pairs = draft.range(keys.entry_key(queue_id, offset), until, chunk, QueueEntry)
        for _, entry in pairs:
            yield entry
        if len(pairs) < chunk:
            return
        last_key, _ = pairs[-1]
        offset = keys.offset_in(last_key) + 1
        chunk = min(chunk * 4, _ENTRIES_CHUNK_MAX)


def is_for(draft: Draft, cursor_id: bytes, entry: QueueEntry) -> bool:
    """Return whether an entry is for every group, or was redriven for this one or for one that it started like."""
    if entry.redrive is None or entry.redrive.group_number == keys.group_number_of(cursor_id):
        return True
    cursor = draft.get(keys.cursor_key(cursor_id), CursorState)
    inherited = () if cursor is None else cursor.inherited
    return any(number == entry.redrive.group_number and entry.first_offset < end for number, end in inherited)
