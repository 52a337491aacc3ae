"""Incremental removal of a queue's state, or of one group's state on a queue.

Each step resumes from the last key that the previous step removed. Restarting from the beginning would get slower each
time, because the store skips tombstones one by one. Resuming misses nothing: no new lease is granted, and a lease that
ends meanwhile writes only keys that the removal has not reached yet.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from tallymq.txn.consumption.in_flight import delete_range
from tallymq.txn.messages import delayed_index, purged_ids, usage
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.mirror import MirrorPosition
from tallymq.txn.model.state import (
    CursorState,
    DeadState,
    DelayedState,
    HeldState,
    HoldState,
    InFlightRange,
    KeptEpochs,
    Mark,
    QueueEntry,
    SourceState,
)


class Kind(NamedTuple):
    """A key prefix, its value type, and the function that removes one such key with everything that depends on it."""

    prefix: bytes
    state: type[Any]
    remove: Callable[[Draft, bytes, Any], None]


def _remove_key(draft: Draft, key: bytes, _: object) -> None:
    draft.delete(key)


def _remove_in_flight(draft: Draft, key: bytes, in_flight: InFlightRange) -> None:
    delete_range(draft, key[keys.KEY_CURSOR_ID], keys.offset_in(key), in_flight)


def _remove_delayed(draft: Draft, key: bytes, delayed: DelayedState) -> None:
    delayed_index.forget_at(draft, draft.stamped_ms, delayed.source, bits.unpack(delayed.selected))
    index, batch = keys.half_name(key)
    usage.put(draft, key, delayed, None)
    draft.release_body(index)
    target = key[keys.KEY_QUEUE_ID] + keys.half_part(index, batch)
    draft.delete(keys.timer_key(keys.delayed_due_ms(key), keys.Timer.DELAYED, target))


def _remove_held(draft: Draft, key: bytes, held: HeldState) -> None:
    usage.put(draft, key, held, None)
    index, _ = keys.half_name(key)
    draft.release_body(index)


def _remove_dead(draft: Draft, key: bytes, dead: DeadState) -> None:
    usage.put(draft, key, dead, None)
    draft.release_body(dead.entry.source.reference.index)


def _remove_entry(draft: Draft, key: bytes, entry: QueueEntry) -> None:
    draft.delete(key)
    draft.release_body(entry.source.reference.index)
    usage.records_changed(draft, "", entry.source.reference, -entry.count)


IN_FLIGHT = Kind(keys.IN_FLIGHT, InFlightRange, _remove_in_flight)
DEAD_LETTERS = Kind(keys.DEAD_LETTERS, DeadState, _remove_dead)
KEY_LOCKS = Kind(keys.KEY_LOCKS, Mark, _remove_key)

OF_GROUP = (IN_FLIGHT, DEAD_LETTERS, KEY_LOCKS)
"""The state of a group on a queue, apart from its cursor."""
OF_QUEUE = (
    IN_FLIGHT,
    Kind(keys.DELAYED, DelayedState, _remove_delayed),
    Kind(keys.PURGED_BY_QUEUE, Mark, lambda draft, key, _: purged_ids.remove(draft, key)),
    Kind(keys.HOLD_QUEUES, HoldState, _remove_key),
    Kind(keys.HELD, HeldState, _remove_held),
    Kind(keys.CURSORS, CursorState, _remove_key),
    Kind(keys.KEPT_EPOCHS, KeptEpochs, _remove_key),
    DEAD_LETTERS,
    KEY_LOCKS,
    Kind(keys.MIRROR_POSITIONS, MirrorPosition, _remove_key),
    Kind(keys.SOURCES, SourceState, lambda draft, key, source: usage.put(draft, key, source, None)),
    Kind(keys.ENTRIES, QueueEntry, _remove_entry),
)
"""All state stored under a `queue_id`."""


def remove(
    draft: Draft, owner_id: bytes, kinds: tuple[Kind, ...], resume_key: bytes, limit: int, first_key: bytes = b""
) -> tuple[bytes, int]:
    """Remove at most `limit` (at least 1) keys under a `queue_id` or `cursor_id`, resuming at `resume_key` if set.

    `first_key` is a lower bound for the keys of its own kind. Return the key to resume from, which is empty once
    nothing is left, and the unused part of the limit.
    """
    for kind in kinds:
        if resume_key and kind.prefix != resume_key[keys.PREFIX]:
            # An earlier call has finished this kind.
            continue
        prefix = kind.prefix + owner_id
        start = first_key if first_key[keys.PREFIX] == kind.prefix else prefix
        found = draft.range(resume_key or start, keys.end_of(prefix), limit, kind.state)
        for key, value in found:
            kind.remove(draft, key, value)
        limit -= len(found)
        if limit == 0:
            last_key, _ = found[-1]
            return last_key, limit
        resume_key = b""
    return b"", limit
