"""Adds what a shard already stores to its usage counters, in chunks. `messages.usage` keeps them current."""

from collections.abc import Callable
from typing import Any

from tallymq.txn.messages import queue, usage
from tallymq.txn.model import keys
from tallymq.txn.model.commands import CountUsage
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done
from tallymq.txn.model.state import Counting, DeadState, DelayedState, HalfState, HeldState, Mark, SourceState
from tallymq.txn.mqtt import layout, sessions

_COMPLETE = b"\xff"


def _count_in_queue(draft: Draft, key: bytes, state: usage.Counted) -> None:
    usage.add(draft, keys.QUEUE_USAGE + key[keys.KEY_QUEUE_ID], usage.size_of(state))


def _count_half(draft: Draft, key: bytes, _: Mark) -> None:
    half = draft.get(keys.half_key(*keys.half_name(key)), HalfState)
    assert half is not None, "a half batch outlives its time in doubt"
    usage.add(
        draft, usage.queue_key(queue.load(draft, half.topic, half.queue).topic_id, half.queue), usage.size_of(half)
    )


_KINDS: tuple[tuple[bytes, type[Any], Callable[[Draft, bytes, Any], None]], ...] = (
    (keys.DEAD_LETTERS, DeadState, _count_in_queue),
    (keys.HELD, HeldState, _count_in_queue),
    (keys.IN_DOUBT, Mark, _count_half),
    (keys.DELAYED, DelayedState, _count_in_queue),
    (keys.SOURCES, SourceState, _count_in_queue),
    (layout.SESSIONS, layout.Session, lambda draft, key, _: sessions.recount(draft, key)),
)
"""In ascending order of their prefixes."""


def count(draft: Draft, command: CountUsage) -> Done:
    """Count at most `limit` more keys."""
    known = draft.get(keys.COUNTING, Counting) or Counting(b"", draft.index)
    if known.next_key == _COMPLETE:
        return Done()
    draft.put(keys.COUNTING, known)
    left = max(command.limit, 1)
    for prefix, kind, count_one in _KINDS:
        start, end = max(prefix, known.next_key), keys.end_of(prefix)
        found = draft.range(start, end, left, kind) if start < end else []
        for key, value in found:
            count_one(draft, key, value)
        left -= len(found)
        if not left:
            draft.put(keys.COUNTING, Counting(found[-1][0] + b"\0", known.since_index))
            return Done()
    draft.put(keys.COUNTING, Counting(_COMPLETE, known.since_index))
    return Done()


def is_complete(draft: Draft) -> bool:
    """Return whether the counters include everything that the shard stores."""
    known = draft.get(keys.COUNTING, Counting)
    return known is not None and known.next_key == _COMPLETE
