"""Pieces: outstanding messages of one group that share an attempt, a lease and a time.

Rule 4: an offset below the cursor is in exactly one place: in a piece (leased or waiting), among the dead letters, or
acknowledged. Pieces never overlap, so the piece that holds an offset is the first one whose last offset is not below
it; and the floor, the first offset not done with, is the first offset of the first piece.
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
"""Offsets from the first to the last of a piece, and of the dead letters out of one batch."""

_CHUNK = 16
"""Keys read at once where nobody knows how many will be wanted."""


def span(first_offset: int, outstanding: int) -> tuple[int, int, int]:
    """Return first offset, last offset and bits, without the bits below the first."""
    below = bits.first(outstanding)
    outstanding >>= below
    first_offset += below
    return first_offset, first_offset + outstanding.bit_length() - 1, outstanding


def in_runs(piece: PieceState, outstanding: int) -> Iterator[tuple[PieceState, int]]:
    """Yield each run of neighbours as a piece of its own, and its bits."""
    for first, count in bits.runs(outstanding):
        yield replace(piece, first_offset=piece.first_offset + first), bits.full(count)


def put_piece(draft: Draft, seat: bytes, outstanding: int, piece: PieceState) -> None:
    """Store a piece with these bits (counted from its first offset), and what wakes it; nothing if there are none.

    What waits and was never leased has no timer: its group was woken when its turn came.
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
    """Remove a piece and what wakes it."""
    draft.delete(keys.piece_key(seat, last_offset))
    if piece.due_ms == 0:
        return
    draft.delete(keys.timer_key(piece.due_ms, keys.Timer.PIECE, seat + keys.number_part(last_offset)))
    if piece.lease == 0:
        draft.delete(keys.waiting_key(seat, piece.due_ms, last_offset))


def overlapping(draft: Draft, seat: bytes, start: int, end: int) -> Iterator[tuple[int, PieceState]]:
    """Return (last offset, piece) of the pieces that span any of the offsets [start, end), from below."""
    return spanning(draft, keys.piece_key(seat, start), end, PieceState)


def spanning(draft: Draft, start_key: bytes, end: int, kind: type[Spanning]) -> Iterator[tuple[int, Spanning]]:
    """Yield (last offset, state) of what spans any offset from that of `start_key` up to `end`, from below.

    For what is found by its last offset, and does not reach over others of its kind.
    """
    start, line = keys.number_at(start_key, -8), start_key[:-8]
    # The last one is looked for first: nearly always it is the only one. Not further than it may reach, for where there
    # is none the next may be millions of deleted keys away.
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
    """Return whether a group has anything outstanding on a queue: mostly it has not, and none need be looked for."""
    return bool(cursor.leased or cursor.waiting or cursor.behind)


def floor_of(draft: Draft, seat: bytes, cursor: CursorState) -> int:
    """Return the first offset that a group has not done with: that of its first piece, else the next one to lease."""
    if not has_pieces(cursor):
        return cursor.next_offset
    start = keys.piece_key(seat, 0)
    pieces = draft.range(start, keys.end_of(start[:-8]), 1, PieceState)
    return pieces[0][1].first_offset if pieces else cursor.next_offset


def within(piece: PieceState, start: int, end: int) -> int:
    """Return the piece's outstanding bits at offsets [start, end), counted from its first offset."""
    outstanding = bits.unpack(piece.outstanding)
    low = max(start - piece.first_offset, 0)
    high = min(max(end - piece.first_offset, 0), outstanding.bit_length())
    return outstanding & (bits.full(high) >> low << low)


def cut_out(draft: Draft, seat: bytes, last_offset: int, piece: PieceState, middle: int) -> None:
    """Take the bits `middle`, all there are from the first to the last of them, out of a piece.

    What is left below and above become two pieces, so that a piece made of the middle overlaps neither.
    """
    delete_piece(draft, seat, last_offset, piece)
    outstanding = bits.unpack(piece.outstanding)
    low = bits.full(bits.first(middle))
    high = bits.full(middle.bit_length())
    put_piece(draft, seat, outstanding & low, piece)
    put_piece(draft, seat, outstanding & ~high, piece)


def entries_at(draft: Draft, place: bytes, offset: int) -> Iterator[QueueEntry]:
    """Yield the queue entries from the one that holds `offset` on."""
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
