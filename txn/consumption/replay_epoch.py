"""Replay epochs: a number in a delivery that makes an inbox apply a message again.

An inbox applies a message once per replay epoch. An epoch belongs to a range of offsets, not to the cursor. So a
message has the same epoch in every later delivery, and an ordinary reset, even to an earlier offset, applies nothing
twice.

A redriven message has several offsets, and an inbox would apply it under each of their epochs. The epoch of a reset
reaches past the last redriven message, so it covers the later offsets of a message too. The bounded epoch of a range
may cover only some, so it is kept apart, and goes by the offset at which a message first stood.
"""

from collections.abc import Iterator
from itertools import pairwise

from msgspec.structs import replace

from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import LeasedSpan
from tallymq.txn.model.state import CursorState, KeptEpochs, QueueState, Redrive

Epochs = tuple[tuple[int, int], ...]
"""Ascending steps of (first offset, epoch). In ((10, 7), (20, 0)), offsets 10 to 19 have epoch 7, and all others 0."""

STEPS_MAX = 64
"""The most (offset, epoch) pairs in one list. Beyond that, the lowest offsets return to their original epoch, 0."""


def with_epoch(cursor: CursorState, queue: QueueState, offset: int, end_offset: int, epoch: int) -> CursorState:
    """Return `cursor` with a new epoch for the offsets [offset, end_offset), or up to the last redriven message."""
    end_offset = min(max(end_offset, queue.redriven_until), queue.next_offset)
    if offset >= end_offset:
        return cursor
    steps = _with_step(cursor.epochs, offset, end_offset, epoch)
    # A step ends where the next begins. Drop those whose messages have all been trimmed.
    trimmed_count = sum(end <= queue.first_offset for end, _ in steps[1:])
    return replace(cursor, epochs=steps[trimmed_count:][-STEPS_MAX:])


def with_bounded_epoch(cursor: CursorState, queue: QueueState, offset: int, end_offset: int, epoch: int) -> CursorState:
    """Return `cursor` with a new epoch for the messages that first stood at the offsets [offset, end_offset)."""
    end_offset = min(end_offset, queue.next_offset)
    if offset >= end_offset:
        return cursor
    # The steps of trimmed messages stay, because their redriven copies may not be trimmed.
    steps = _with_step(cursor.bounded_epochs, offset, end_offset, epoch)
    return replace(cursor, bounded_epochs=steps[-STEPS_MAX:])


def _with_step(epochs: Epochs, offset: int, end_offset: int, epoch: int) -> Epochs:
    """Give the offsets [offset, end_offset) an epoch. The others keep the epochs under which an inbox knows them."""
    before = [(first, earlier) for first, earlier in epochs if first < offset]
    after = [(first, earlier) for first, earlier in epochs if first > end_offset]
    return (*before, (offset, epoch), (end_offset, _epoch_at(epochs, end_offset)), *after)


def keep_epochs(draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState) -> None:
    """Store the epochs of a cursor that is removed, unless all their messages have been trimmed.

    An inbox may know a message only under its epoch, and would apply it again if a later cursor delivered it without.
    """
    if not cursor.epochs and not cursor.bounded_epochs:
        return
    end_offset = max(first for first, _ in cursor.epochs + cursor.bounded_epochs)
    if cursor.bounded_epochs:
        end_offset = max(end_offset, queue.redriven_until)
    if end_offset > queue.first_offset:
        draft.put(keys.kept_epochs_key(cursor_id), KeptEpochs(cursor.epochs, cursor.bounded_epochs))
    else:
        draft.delete(keys.kept_epochs_key(cursor_id))


def with_kept_epochs(draft: Draft, cursor_id: bytes, cursor: CursorState) -> CursorState:
    """Return a new cursor with the epochs that it begins with."""
    kept = draft.get(keys.kept_epochs_key(cursor_id), KeptEpochs)
    return cursor if kept is None else replace(cursor, epochs=kept.epochs, bounded_epochs=kept.bounded_epochs)


def delivery_epoch(cursor: CursorState, offset: int, redrive: Redrive | None) -> int:
    """Return the epoch with which an offset is delivered. `redrive` is the mark of its queue entry."""
    carried = 0 if redrive is None else redrive.replay_epoch
    if not cursor.epochs and not cursor.bounded_epochs:
        return carried
    # An epoch is the time of its reset, so the latest reset wins.
    bounded = _epoch_at(cursor.bounded_epochs, offset - _distance(redrive))
    return max(_epoch_at(cursor.epochs, offset) or carried, bounded)


def _epoch_at(epochs: Epochs, offset: int) -> int:
    return next((epoch for first, epoch in reversed(epochs) if first <= offset), 0)


def _distance(redrive: Redrive | None) -> int:
    return 0 if redrive is None else redrive.distance


def by_epoch(cursor: CursorState, spans: list[LeasedSpan]) -> Iterator[LeasedSpan]:
    """Yield the spans with their epochs, split where the epoch may change."""
    for span in spans:
        first = span.first_offset
        end = span.first_offset + span.count
        steps = {offset for offset, _ in cursor.epochs}
        steps.update(offset + _distance(span.redrive) for offset, _ in cursor.bounded_epochs)
        changes = sorted(offset for offset in steps if first < offset < end)
        for low, high in pairwise([first, *changes, end]):
            yield replace(
                span,
                first_offset=low,
                count=high - low,
                selected=bits.pick(span.selected, low - first, high - low),
                replay_epoch=delivery_epoch(cursor, low, span.redrive),
            )
