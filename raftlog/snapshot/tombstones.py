"""Clears long runs of tombstones that would block the event loop while a snapshot's view is read.

RocksDB skips point tombstones one by one until compaction. It skips a range tombstone at once, and the next flush drops
whatever that covers.

- Each step is a bounded scan. A range whose end it cannot reach is split in two.
- Only a range found empty in the same step is deleted, so nothing can have been written to it since.
"""

from tallymq.raftlog.errors import TooManyTombstones
from tallymq.raftlog.storage.store import Store

TOMBSTONES_MAX = 3_072
"""Most consecutive tombstones skipped at once, about 0.5 ms. One that was never compacted counts twice."""
KEYS_READ = 8
"""Keys per read. Kept low because RocksDB restarts its tombstone count at each key."""
_DIGITS = 8


class TombstoneSweep:
    """Sweeps one key range of the store. Call `step` until it returns False."""

    def __init__(self, store: Store, start: bytes, end: bytes) -> None:
        self._store = store
        self._start = start
        # A stack of the ends of the split ranges, smallest last.
        self._ends = [end]
        self.is_stalled = False
        """Whether the store rejected the last write, so the caller should wait before retrying."""

    def step(self) -> bool:
        """Scan the next keys. Return False when the sweep is complete."""
        start, end = self._start, self._ends[-1]
        try:
            found = self._store.range(start, end, KEYS_READ, TOMBSTONES_MAX)
        except TooManyTombstones:
            self._ends.append(middle(start, end))
            return True
        if len(found) == KEYS_READ:
            # Any tombstones skipped here are few enough for a view to skip as well.
            self._start = found[-1][0] + b"\0"
            return True
        is_divided = len(self._ends) > 1
        self.is_stalled = is_divided and not self._store.delete_range(start, found[0][0] if found else end)
        if not self.is_stalled:
            self._start = self._ends.pop()
        return bool(self._ends)


def middle(start: bytes, end: bytes) -> bytes:
    """Return the key halfway between two distant keys, judged by their first differing bytes."""
    length = _DIGITS
    while True:
        low, high = (int.from_bytes(key[:length].ljust(length, b"\0"), "big") for key in (start, end))
        if high - low > 1:
            return ((low + high) // 2).to_bytes(length, "big")
        length += _DIGITS
