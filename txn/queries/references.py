"""Lists the references that `messages.body` counts, so that the log can tell which batches of an entry are needed."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from tallymq.txn.consumption.dead_letter import runs_of
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import decode
from tallymq.txn.model.state import BodyState, DeadState, DelayedState, HalfState, HeldState, QueueEntry
from tallymq.txn.model.types import Reference, View

PAGE = 256

Use = tuple[Reference, int]
"""A reference, and the bits of the batch's records that it may still deliver: none for a decided half batch."""


def reference_count(view: View, index: int) -> int:
    """Return the number of references to the bodies of a Raft entry."""
    value = view.get(keys.body_key(index))
    return 0 if value is None else decode(value, BodyState).count


def reference_pages(view: View) -> Iterator[list[Use]]:
    """Yield all references of a shard in pages. The view must not change meanwhile, because references move."""
    for prefix, kind, use_of in _HOLDERS:
        start = prefix
        while page := view.range(start, keys.end_of(prefix), PAGE):
            yield [use_of(decode(value, kind)) for _, value in page]
            start = page[-1][0] + b"\0"


def _selected(state: QueueEntry | DelayedState | HeldState) -> Use:
    reference = state.source.reference
    return reference, bits.unpack(state.selected) if state.selected else bits.full(reference.count)


def _in_doubt(half: HalfState) -> Use:
    reference = half.source.reference
    return reference, bits.full(reference.count) & ~(bits.unpack(half.committed) | bits.unpack(half.rolled_back))


def _dead(dead: DeadState) -> Use:
    return dead.entry.source.reference, sum([bits.full(count) << record for _, record, count in runs_of(dead)])


_HOLDERS: tuple[tuple[bytes, type[Any], Callable[[Any], Use]], ...] = (
    (keys.ENTRIES, QueueEntry, _selected),
    (keys.DELAYED, DelayedState, _selected),
    (keys.HELD, HeldState, _selected),
    (keys.HALVES, HalfState, _in_doubt),
    (keys.DEAD_LETTERS, DeadState, _dead),
)
