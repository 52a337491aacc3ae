"""An independent count of the references to each Raft entry's bodies."""

from collections import Counter
from collections.abc import Iterator

from tallymq.txn.model import keys
from tallymq.txn.model.draft import decode, encode
from tallymq.txn.model.state import BodyState, DeadState, DelayedState, HalfState, HeldState, QueueEntry
from tallymq.txn.model.types import View

_CHUNK = 1_024


def count_all(view: View) -> list[tuple[bytes, bytes]]:
    """Recompute the key and value of every reference count from scratch. This reads the whole state."""
    counts: Counter[int] = Counter()
    counts.update(entry.source.reference.index for entry in _all(view, keys.ENTRIES, QueueEntry))
    counts.update(delayed.source.reference.index for delayed in _all(view, keys.DELAYED, DelayedState))
    counts.update(held.source.reference.index for held in _all(view, keys.HELD, HeldState))
    counts.update(half.source.reference.index for half in _all(view, keys.HALVES, HalfState))
    counts.update(dead.entry.source.reference.index for dead in _all(view, keys.DEAD_LETTERS, DeadState))
    return [(keys.body_key(index), encode(BodyState(count))) for index, count in sorted(counts.items())]


def _all(view: View, letter: bytes, kind: type) -> Iterator:
    start, end = letter, keys.end_of(letter)
    while pairs := view.range(start, end, _CHUNK):
        for _, value in pairs:
            yield decode(value, kind)
        start = pairs[-1][0] + b"\0"
