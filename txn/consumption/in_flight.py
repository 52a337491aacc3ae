"""In-flight ranges: unfinished messages of one group that share an attempt, a lease and a due time.

Every offset below the cursor is in exactly one state: in flight (leased or waiting), a dead letter, or acknowledged.
Ranges never overlap, so the only range that can hold an offset is the first one whose last offset is not below it. The
ack watermark, the group's lowest unfinished offset, is the first offset of the first range.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeVar

from msgspec.structs import replace

from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import MARK, CursorState, DeadState, PieceState, QueueEntry

Spanning = TypeVar("Spanning", PieceState, DeadState)

SPAN_MAX = 16_384
"""The widest span of offsets in one in-flight range, or in the dead letters from one batch."""

_CHUNK = 16
"""Keys per read when the number needed is unknown."""


def span(first_offset: int, outstanding: int) -> tuple[int, int, int]:
    """Return the first offset, the last offset, and the bits shifted so that bit 0 is the first offset."""
    below = bits.first(outstanding)
    outstanding >>= below
    first_offset += below
    return first_offset, first_offset + outstanding.bit_length() - 1, outstanding


def in_runs(piece: PieceState, outstanding: int) -> Iterator[tuple[PieceState, int]]:
    """Yield a separate range, with its bits, for each run of consecutive offsets."""
    for first, count in bits.runs(outstanding):
        yield replace(piece, first_offset=piece.first_offset + first), bits.full(count)


def put_piece(draft: Draft, seat: bytes, outstanding: int, piece: PieceState) -> None:
    """Store a range with these bits, counted from its first offset, and its timer. An empty set stores nothing.

    A waiting range that was never leased needs no timer, because its group was woken when it got the key lock.
    """
    if outstanding == 0:
        return
    first_offset, last_offset, outstanding = span(piece.first_offset, outstanding)
    piece = replace(piece, first_offset=first_offset, outstanding=bits.pack(outstanding))
    draft.put(keys.piece_key(seat, last_offset), piece)
    if piece.due_ms == 0:
        return
    if piece.lease or piece.attempt:
        draft.put_timer(piece.due_ms, keys.Timer.PIECE, seat + keys.number_part(last_offset))
    if piece.lease == 0:
        draft.put(keys.waiting_key(seat, piece.due_ms, last_offset), MARK)


def delete_piece(draft: Draft, seat: bytes, last_offset: int, piece: PieceState) -> None:
    """Delete a range together with its timer and waiting key."""
    draft.delete(keys.piece_key(seat, last_offset))
    if piece.due_ms == 0:
        return
    draft.delete(keys.timer_key(piece.due_ms, keys.Timer.PIECE, seat + keys.number_part(last_offset)))
    if piece.lease == 0:
        draft.delete(keys.waiting_key(seat, piece.due_ms, last_offset))


def overlapping(draft: Draft, seat: bytes, start: int, end: int) -> Iterator[tuple[int, PieceState]]:
    """Yield (last offset, range) for each range that spans any offset in [start, end), in ascending order."""
    return spanning(draft, keys.piece_key(seat, start), end, PieceState)


def spanning(draft: Draft, start_key: bytes, end: int, kind: type[Spanning]) -> Iterator[tuple[int, Spanning]]:
    """Yield (last offset, state) for each value that spans any offset from that of `start_key` up to `end`.

    The values must be keyed by their last offset and must not overlap. They come in ascending order.
    """
    start, line = keys.number_at(start_key, -8), start_key[:-8]
    # Read the last value first, because it is nearly always the only one. Bound the scan by the widest span: otherwise,
    # if there is no such value, it could cross millions of tombstones.
    end_key, reach = line + keys.number_part(end - 1), line + keys.number_part(end - 1 + SPAN_MAX)
    last = draft.range(end_key, reach, 1, kind)
    if not last or last[0][1].first_offset > start:
        while start_key < end_key and (pairs := draft.range(start_key, end_key, _CHUNK, kind)):
            for key, state in pairs:
                yield keys.number_at(key, -8), state
            start_key = pairs[-1][0] + b"\0"
    if last and last[0][1].first_offset < end:
        yield keys.number_at(last[0][0], -8), last[0][1]


def has_pieces(cursor: CursorState) -> bool:
    """Return whether a group has any in-flight range on a queue. Usually it has none, which saves a scan."""
    return bool(cursor.leased or cursor.waiting or cursor.behind)


def floor_of(draft: Draft, seat: bytes, cursor: CursorState) -> int:
    """Return a group's ack watermark: the start of its first in-flight range, or else the next offset to lease."""
    if not has_pieces(cursor):
        return cursor.next_offset
    start = keys.piece_key(seat, 0)
    pieces = draft.range(start, keys.end_of(start[:-8]), 1, PieceState)
    return pieces[0][1].first_offset if pieces else cursor.next_offset


def within(piece: PieceState, start: int, end: int) -> int:
    """Return the range's outstanding bits at offsets [start, end), counted from its first offset."""
    outstanding = bits.unpack(piece.outstanding)
    low = max(start - piece.first_offset, 0)
    high = min(max(end - piece.first_offset, 0), outstanding.bit_length())
    return outstanding & (bits.full(high) >> low << low)


def cut_out(draft: Draft, seat: bytes, last_offset: int, piece: PieceState, middle: int) -> None:
    """Remove the bits `middle` from a range. They must include every outstanding bit between their lowest and highest.

    The bits below and above become two ranges, so a new range for the middle overlaps neither.
    """
    delete_piece(draft, seat, last_offset, piece)
    outstanding = bits.unpack(piece.outstanding)
    low = bits.full(bits.first(middle))
    high = bits.full(middle.bit_length())
    put_piece(draft, seat, outstanding & low, piece)
    put_piece(draft, seat, outstanding & ~high, piece)


def entries_at(draft: Draft, place: bytes, offset: int) -> Iterator[QueueEntry]:
    """Yield the queue entries, starting with the one that holds `offset`."""
    until = keys.end_of(keys.entry_key(place, 0)[:-8])
    chunk = 2
    while True:
        pairs = draft.range(keys.entry_key(place, offset), until, chunk, QueueEntry)
        for _, entry in pairs:
            yield entry
        if len(pairs) < chunk:
            return
        offset = keys.number_at(pairs[-1][0], -8) + 1
        chunk = min(chunk * 4, 256)
