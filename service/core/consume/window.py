"""How much a consumer may hold that answers too late: less each time, more again as it answers in time.

A consumer holds what it was leased and has not answered. If that is more than it, the network and this node get through
within a lease, every answer is refused, everything comes again, and nothing is ever done: work without end, for as long
as the node is busy with it. So whoever answers late is given less, as TCP sends less on a path that loses packets.

Rule 1: who was never late is neither limited nor watched.
Rule 2: a late answer halves what may be held, but once a lease: all that is on its way at that moment comes late.
Rule 3: answers in time let it grow: by what they answer if they took a quarter of their lease at most, so that it
doubles with each round; else by one for all that is held. One message may always be held.

Pure: times are seconds of any clock that goes on by itself.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable

LIMIT_FIRST = 64
"""Records held at most after the first late answer."""
LIMIT_MAX = 4_096
"""Records; who may hold so many is not limited any more. It bounds what is remembered, too."""
QUICK = 0.25
"""Of a lease: an answer within it shows that there is time to spare."""


class _Held:
    """What one lease still holds, and from when until when."""

    __slots__ = ("count", "quick_s", "until_s")

    def __init__(self, now_s: float, lease_s: float) -> None:
        self.count = 0
        self.quick_s = now_s + lease_s * QUICK
        self.until_s = now_s + lease_s


class Allowance:
    """Of one consumer's subscription."""

    def __init__(self) -> None:
        self._limit = 0.0
        self._again_s = 0.0
        self._leases: OrderedDict[Hashable, _Held] = OrderedDict()
        self._held = 0

    @property
    def is_limited(self) -> bool:
        """Whether it answered late, and has not made good for it."""
        return self._limit > 0

    @property
    def end_s(self) -> float | None:
        """When the first lease of those not answered ends, None if there is none."""
        return next((held.until_s for held in self._leases.values()), None)

    def room(self, now_s: float, wanted: int) -> int:
        """Return how many of `wanted` records may be leased now."""
        if not self.is_limited:
            return wanted
        self._forget_ended(now_s)
        return min(wanted, max(int(self._limit) - self._held, 0))

    def given(self, lease: Hashable, count: int, now_s: float, lease_s: float) -> None:
        """Note what was leased, from now on for `lease_s`."""
        if self.is_limited:
            self._leases.setdefault(lease, _Held(now_s, lease_s)).count += count
            self._held += count

    def answered_in_time(self, lease: Hashable, count: int, now_s: float) -> None:
        """Note an answer that took."""
        if not self.is_limited:
            return
        held = self._take(lease, count)
        is_quick = held is not None and now_s <= held.quick_s
        self._limit += count if is_quick else count / self._limit
        if self._limit >= LIMIT_MAX:
            self._limit = 0.0
            self._leases.clear()
            self._held = 0

    def answered_late(self, lease: Hashable, count: int, now_s: float, lease_s: float) -> None:
        """Note an answer that came when the lease had ended; leases last `lease_s`."""
        self._take(lease, count)
        if self.is_limited and now_s < self._again_s:
            return
        self._limit = max(self._limit / 2, 1.0) if self.is_limited else float(LIMIT_FIRST)
        self._again_s = now_s + lease_s

    def _take(self, lease: Hashable, count: int) -> _Held | None:
        held = self._leases.get(lease)
        if held is not None:
            taken = min(count, held.count)
            held.count -= taken
            self._held -= taken
            if held.count == 0:
                del self._leases[lease]
        return held

    def _forget_ended(self, now_s: float) -> None:
        # In the order given, which is nearly that of their ends: one of another length is forgotten a little late.
        while self._leases and next(iter(self._leases.values())).until_s <= now_s:
            _, held = self._leases.popitem(last=False)
            self._held -= held.count
