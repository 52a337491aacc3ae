"""An AIMD window that limits the unanswered messages of a consumer that answers too late.

If a consumer holds more messages than the consumer, the network and this node can process within a lease, every answer
arrives late and every message is redelivered, without end. So the window shrinks after late answers, as in TCP
congestion control:

- A consumer that was never late is neither limited nor tracked.
- A late answer halves the window, but only once per lease duration, because everything then in flight is late too.
- An answer within 25% of the lease grows the window by the answered count (slow start). Slower answers that are still
  in time grow the window by one message per full window. The window is never below one message.

Longer leases or a fixed limit would only move the point of collapse. The Python client acknowledges outside its stream,
so it protects itself by granting credit only for handled messages.

This module reads no clock. Times are seconds on any monotonic clock.
"""

from collections import OrderedDict
from collections.abc import Hashable

LIMIT_FIRST = 64
"""The window, in records, after the first late answer."""
LIMIT_MAX = 4_096
"""A window that grows to this many records no longer limits the consumer.

This also bounds the number of tracked leases.
"""
QUICK = 0.25
"""An answer within this fraction of the lease shows that the consumer has time to spare."""


class _Held:
    """The unanswered records of one lease, and its deadlines."""

    __slots__ = ("count", "quick_s", "until_s")

    def __init__(self, now_s: float, lease_s: float) -> None:
        self.count = 0
        self.quick_s = now_s + lease_s * QUICK
        self.until_s = now_s + lease_s


class Window:
    """The window of one subscription."""

    def __init__(self) -> None:
        self._limit = 0.0
        self._again_s = 0.0
        self._leases: OrderedDict[Hashable, _Held] = OrderedDict()
        self._held = 0

    @property
    def is_limited(self) -> bool:
        """Whether the consumer has answered late and not yet recovered."""
        return self._limit > 0

    @property
    def end_s(self) -> float | None:
        """When the oldest unanswered lease expires, or None if there is none."""
        return next((held.until_s for held in self._leases.values()), None)

    def capacity(self, now_s: float, wanted: int) -> int:
        """Return how many of `wanted` records may be leased now."""
        if not self.is_limited:
            return wanted
        self._forget_ended(now_s)
        return min(wanted, max(int(self._limit) - self._held, 0))

    def given(self, lease: Hashable, count: int, now_s: float, lease_s: float) -> None:
        """Record a lease that runs for `lease_s` from now."""
        if self.is_limited:
            self._leases.setdefault(lease, _Held(now_s, lease_s)).count += count
            self._held += count

    def answered_in_time(self, lease: Hashable, count: int, now_s: float) -> None:
        """Record an answer that arrived while its lease was held."""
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
        """Record an answer that arrived after its lease expired. Leases last `lease_s`."""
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
        # Insertion order is nearly expiry order. A lease of another duration is dropped a little late.
        while self._leases and next(iter(self._leases.values())).until_s <= now_s:
            _, held = self._leases.popitem(last=False)
            self._held -= held.count
