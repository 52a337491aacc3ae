"""Where nothing is: stretches of the store's keys that somebody looked over, and found none.

The store keeps a mark for each deleted key until it merges its files, and whoever looks for the next key passes over
all of them: 150 ns each, 47 ms for 300,000, and the node's loop waits. So what was passed over once is remembered.

Rule: no key lies in a gap. One that is written there ends it; deleting changes nothing. Where somebody asks which
sections there are (`txn.keys.section_end`), what lies behind the key's own is a gap still: something comes to one of
them at any time, and all that is gone of the others would be passed over each time.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict

from tallymq.txn.model.keys import section_end

GAPS_MAX = 16_384
"""Some five megabytes, however many shards a node has. Then the one that was of no use for longest is forgotten, and
found again if it is needed."""


class Gaps:
    """The gaps of one store, none of which touches another."""

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        # By start; whichever was of use last comes last.
        self._ends: OrderedDict[bytes, bytes] = OrderedDict()

    def __len__(self) -> int:
        return len(self._starts)

    def between(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Return from where to where to look first for what lies at `start` or behind it, up to `end`.

        Behind that comes a gap, or the end.
        """
        starts, ends = self._starts, self._ends
        number = bisect_right(starts, start)
        if number and start < (until := ends[starts[number - 1]]):
            ends.move_to_end(starts[number - 1])
            start = until
        return start, min(end, starts[number]) if number < len(starts) else end

    def looked(self, start: bytes, until: bytes) -> None:
        """Note that nothing lies between `start` and `until`."""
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
        while len(starts) > GAPS_MAX:
            oldest, _ = ends.popitem(last=False)
            del starts[bisect_left(starts, oldest)]

    def written(self, prefix: bytes, key: bytes) -> None:
        """Note that a shard's `key` is there from now on; `prefix` is what its keys begin with in the store."""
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
