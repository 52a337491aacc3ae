"""The empty-range cache: key ranges of the store that a scan found empty.

RocksDB keeps a tombstone for each deleted key until compaction, and a seek skips them one by one: 150 ns each, or 47 ms
for 300,000, with the event loop blocked. The cache makes later scans skip such a range at once.

Invariant: a cached range contains no key. A write inside a range ends it at that key, and a delete changes nothing. For
keys that are scanned across sections (`keys.section_end` of the state machine), the part after the written key's
section stays cached. Otherwise each write to one section would force a rescan of the others' tombstones.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict

from tallymq.txn.model.keys import section_end

RANGES_MAX = 16_384
"""About 5 MB, regardless of the shard count. The least recently used range is evicted, and rediscovered if needed."""


class EmptyRanges:
    """The known empty ranges of one store. They never touch or overlap."""

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        # Keyed by start, with the most recently used last.
        self._ends: OrderedDict[bytes, bytes] = OrderedDict()

    def __len__(self) -> int:
        return len(self._starts)

    def between(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Return the first range within `start` to `end` that must be scanned.

        It ends at the next cached range or at `end`.
        """
        starts, ends = self._starts, self._ends
        number = bisect_right(starts, start)
        if number and start < (until := ends[starts[number - 1]]):
            ends.move_to_end(starts[number - 1])
            start = until
        return start, min(end, starts[number]) if number < len(starts) else end

    def note_empty(self, start: bytes, until: bytes) -> None:
        """Record that there is no key from `start` up to, but excluding, `until`."""
        starts, ends = self._starts, self._ends
        first, last = bisect_left(starts, start), bisect_right(starts, until)
        if first and start <= ends[starts[first - 1]]:
            first -= 1
            start = starts[first]
        if first < last:
            until = max(until, ends[starts[last - 1]])
        for one in starts[first:last]:
            del ends[one]
        starts[first:last] = [start]
        ends[start] = until
        while len(starts) > RANGES_MAX:
            oldest, _ = ends.popitem(last=False)
            del starts[bisect_left(starts, oldest)]

    def written(self, prefix: bytes, key: bytes) -> None:
        """Record that a shard's `key` now exists. `prefix` is the shard's key prefix in the store."""
        starts, ends, whole = self._starts, self._ends, prefix + key
        number = bisect_right(starts, whole)
        if not number or whole >= (until := ends[starts[number - 1]]):
            return
        section = section_end(key)
        if section and (behind := prefix + section) < until:
            starts.insert(number, behind)
            ends[behind] = until
        if starts[number - 1] == whole:
            del ends[whole], starts[number - 1]
        else:
            ends[starts[number - 1]] = whole
