"""Removing what lies on a queue, or what one group has there, a little at a time.

Each step goes on behind the last key that the one before it removed: a store passes over what is deleted one by one, so
beginning anew each time would take longer each time. What can still change meanwhile lies behind that key, or is of a
kind whose turn comes later: nothing new is leased, and a lease that ends puts its messages back where they were.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from tallymq.txn.consumption.in_flight import delete_piece
from tallymq.txn.model import keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import (
    CursorState,
    DeadState,
    DelayedState,
    HeldState,
    LineState,
    Mark,
    PieceState,
    QueueEntry,
)


class Kind(NamedTuple):
    """What keys of one letter hold, and how one of them is removed with all that belongs to it."""

    letter: bytes
    state: type[Any]
    remove: Callable[[Draft, bytes, Any], None]


def _plain(draft: Draft, key: bytes, _: object) -> None:
    draft.delete(key)


def _piece(draft: Draft, key: bytes, piece: PieceState) -> None:
    delete_piece(draft, key[1:21], keys.number_at(key, -8), piece)


def _delayed(draft: Draft, key: bytes, _: DelayedState) -> None:
    due_ms, (index, batch) = keys.number_at(key, 13), keys.half_name(key)
    draft.delete(key)
    draft.release_body(index)
    draft.delete(keys.timer_key(due_ms, keys.Timer.DELAYED, key[1:13] + keys.half_part(index, batch)))


def _held(draft: Draft, key: bytes, _: HeldState) -> None:
    draft.delete(key)
    draft.release_body(keys.half_name(key)[0])


def _dead(draft: Draft, key: bytes, dead: DeadState) -> None:
    draft.delete(key)
    draft.release_body(dead.entry.source.reference.index)


def _entry(draft: Draft, key: bytes, entry: QueueEntry) -> None:
    draft.delete(key)
    draft.release_body(entry.source.reference.index)


PIECES = Kind(keys.PIECES, PieceState, _piece)
DEAD_LETTERS = Kind(keys.DEAD_LETTERS, DeadState, _dead)
TURNS = Kind(keys.TURNS, Mark, _plain)

OF_GROUP = (PIECES, DEAD_LETTERS, TURNS)
"""What a group has at its seat on a queue, beside its cursor."""
OF_QUEUE = (
    PIECES,
    Kind(keys.DELAYED, DelayedState, _delayed),
    Kind(keys.LINES, LineState, _plain),
    Kind(keys.HELD, HeldState, _held),
    Kind(keys.CURSORS, CursorState, _plain),
    DEAD_LETTERS,
    TURNS,
    Kind(keys.ENTRIES, QueueEntry, _entry),
)
"""What lies at a queue's place."""


def remove(
    draft: Draft, where: bytes, kinds: tuple[Kind, ...], left_from: bytes, limit: int, first_key: bytes = b""
) -> tuple[bytes, int]:
    """Remove at most `limit` (1 or more) things at a place or a seat, from the key `left_from` on; empty: all of them.

    Nothing of the kind of `first_key` lies before it. Return the key to go on from, empty once nothing is left; and how
    much of the limit is.
    """
    for kind in kinds:
        if left_from and kind.letter != left_from[:1]:
            continue
        prefix = kind.letter + where
        start = first_key if first_key[:1] == kind.letter else prefix
        found = draft.range(left_from or start, keys.end_of(prefix), limit, kind.state)
        for key, value in found:
            kind.remove(draft, key, value)
        limit -= len(found)
        if limit == 0:
            return found[-1][0], limit
        left_from = b""
    return b"", limit
