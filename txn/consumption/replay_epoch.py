"""Replay epochs: a number in a delivery that makes an inbox apply a message again.

An inbox applies a message once per replay epoch. An epoch belongs to a range of offsets, not to the cursor. So a
message has the same epoch in every later delivery, and an ordinary reset, even to an earlier offset, applies nothing
twice.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

from msgspec.structs import replace

from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import LeasedSpan
from tallymq.txn.model.state import KeptEpochs, QueueState

Epochs = tuple[tuple[int, int], ...]
"""Ascending steps of (first offset, epoch). In ((10, 7), (20, 0)), offsets 10 to 19 have epoch 7, and all others 0."""

STEPS_MAX = 64
"""The most (offset, epoch) pairs per cursor. Beyond that, the lowest offsets return to their original epoch, 0."""


def with_epoch(epochs: Epochs, queue: QueueState, offset: int, epoch: int, until_offset: int = 0) -> Epochs:
    """Return `epochs` with a new epoch from `offset` up to `until_offset`, or else the present end of the queue."""
    end_offset = min(until_offset or queue.next_offset, queue.next_offset)
    if offset >= end_offset:
        return epochs
    steps = [(first, earlier) for first, earlier in epochs if first < offset]
    steps.append((offset, epoch))
    if end_offset < queue.next_offset:
        # The later messages keep the epochs under which an inbox knows them.
        steps.append((end_offset, epoch_at(epochs, end_offset)))
        steps += [(first, earlier) for first, earlier in epochs if first > end_offset]
    else:
        steps.append((end_offset, 0))
    # A step ends where the next begins. Drop those whose messages have all been trimmed.
    trimmed_count = sum(end <= queue.first_offset for end, _ in steps[1:])
    del steps[:trimmed_count]
    return tuple(steps[-STEPS_MAX:])


def keep_epochs(draft: Draft, cursor_id: bytes, epochs: Epochs, queue: QueueState) -> None:
    """Store the epochs of a cursor that is removed, unless all their messages have been trimmed.

    An inbox may know a message only under its epoch, and would apply it again if a later cursor delivered it without.
    """
    if not epochs:
        return
    end_offset, _ = epochs[-1]
    if end_offset > queue.first_offset:
        draft.put(keys.kept_epochs_key(cursor_id), KeptEpochs(epochs))
    else:
        draft.delete(keys.kept_epochs_key(cursor_id))


def kept_epochs(draft: Draft, cursor_id: bytes) -> Epochs:
    """Return the epochs that a new cursor begins with."""
    kept = draft.get(keys.kept_epochs_key(cursor_id), KeptEpochs)
    return () if kept is None else kept.epochs


def epoch_at(epochs: Epochs, offset: int) -> int:
    """Return the epoch of an offset."""
    return next((epoch for first, epoch in reversed(epochs) if first <= offset), 0)


def by_epoch(epochs: Epochs, spans: list[LeasedSpan]) -> Iterator[LeasedSpan]:
    """Yield the spans with their epochs, split where the epoch changes."""
    for span in spans:
        first = span.first_offset
        end = span.first_offset + span.count
        changes = [offset for offset, _ in epochs if first < offset < end]
        for low, high in pairwise([first, *changes, end]):
            yield replace(
                span,
                first_offset=low,
                count=high - low,
                selected=bits.pick(span.selected, low - first, high - low),
                replay_epoch=epoch_at(epochs, low) or span.replay_epoch,
            )
