"""An estimate of the broker's clock, from its replies and the monotonic clock. The local wall clock may be wrong."""

import time

from tallymq._base.clock import monotonic

DIFFERENT_MS = 1_000
"""A smaller change of the offset is attributed to network latency."""


class BrokerClock:
    """The broker's time in Unix milliseconds. It is the local time until a node has reported its own.

    Any node reports its time in a route reply. A shard leader, which enforces deadlines, reports its time when it
    rejects one. After a leader has corrected the clock, route replies are ignored.
    """

    def __init__(self) -> None:
        self._reported_ahead_ms: int | None = None
        self._by_leader = False

    @property
    def ahead_ms(self) -> int:
        """The offset from the monotonic clock, whose origin is arbitrary."""
        if self._reported_ahead_ms is not None:
            return self._reported_ahead_ms
        return time.time_ns() // 1_000_000 - _monotonic_ms()

    def reported(self, time_ms: int, *, by_leader: bool) -> None:
        """Record the time that a node just reported. 0 means that its version does not report one."""
        if time_ms and (by_leader or not self._by_leader):
            self._reported_ahead_ms = time_ms - _monotonic_ms()
            self._by_leader = self._by_leader or by_leader

    def deadline_ms(self, in_s: float) -> int:
        """Return the broker's time `in_s` seconds from now."""
        return self.ahead_ms + _monotonic_ms() + round(in_s * 1000)

    def differs(self, ahead_ms: int) -> bool:
        """Return whether the offset has been corrected since it was `ahead_ms`."""
        return abs(self.ahead_ms - ahead_ms) > DIFFERENT_MS


def _monotonic_ms() -> int:
    return int(monotonic() * 1_000)
