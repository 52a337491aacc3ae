"""Sweeps tombstones, the marks of deleted keys, out of the way of views of the state that would hold the loop there.

RocksDB passes over each of them until it merges its files. What is marked as deleted as a whole it passes over at once,
and the next flush drops what that hides.

Rule 1: one step is a bounded look. Where it does not reach the end of a part, that is divided.
Rule 2: only what was found empty in the same step is marked: nothing can have been written there since.
"""

from __future__ import annotations

from tallymq.raftlog.errors import TooManyTombstones
from tallymq.raftlog.storage.store import Store

TOMBSTONES_MAX = 3_072
"""So many in a row are passed over at once, one that was merged with nothing yet counts twice: 0.5 ms."""
KEYS_READ = 8
"""At once: few, for RocksDB counts anew what it passes over before each of them."""
_DIGITS = 8


class TombstoneSweep:
    """From one key of the store up to another. `step` until it is False."""

    def __init__(self, store: Store, start: bytes, end: bytes) -> None:
        self._store = store
        self._start = start
        # Where the parts end that were divided, the smallest last.
        self._ends = [end]
        self.is_stalled = False
        """Whether the store took nothing: not at once again."""

    def step(self) -> bool:
        """Look at the next keys; False: that was all."""
        start, end = self._start, self._ends[-1]
        try:
            found = self._store.range(start, end, KEYS_READ, TOMBSTONES_MAX)
        except TooManyTombstones:
            self._ends.append(middle(start, end))
            return True
        if len(found) == KEYS_READ:
            # What was passed over here, if anything, a view passes over, too.
            self._start = found[-1][0] + b"\0"
            return True
        is_divided = len(self._ends) > 1
        self.is_stalled = is_divided and not self._store.delete_range(start, found[0][0] if found else end)
        if not self.is_stalled:
            self._start = self._ends.pop()
        return bool(self._ends)


def middle(start: bytes, end: bytes) -> bytes:
    """Return a key between two that have many between them, half-way by their first digits that differ."""
    length = _DIGITS
    while True:
        low, high = (int.from_bytes(key[:length].ljust(length, b"\0"), "big") for key in (start, end))
        if high - low > 1:
            return ((low + high) // 2).to_bytes(length, "big")
        length += _DIGITS
