"""Limits the rate at which each source learns that a login has failed.

Only the answers to failures wait. A valid credential is never held back, so one bad client cannot lock out the others
behind its load balancer. What makes guessing hopeless is the size of the secrets.
"""

import asyncio
import ipaddress

from tallymq.service.core.bounded import Bounded

BURST_S = 5.0
"""A source's failures are answered at once until it is this far ahead of its rate."""
DELAY_S_MAX = 1.0
"""Less than the SDK's timeout for a route, so that a client still gets the error."""
SOURCES_MAX = 10_000
WAITING_MAX = 128
"""Answers that wait at a time. Further ones go out at once: waiting calls take memory and connections."""


class FailedLogins:
    """A leaky bucket for each of the sources that failed most recently. A rate of 0 turns it off."""

    def __init__(self, per_second: int) -> None:
        self._step_s = 1 / per_second if per_second else 0.0
        self._empty_s = Bounded[str, float](SOURCES_MAX)
        self._waiting = 0

    def delay_s(self, source: str, now_s: float) -> float:
        """Count a failure, and return how long its answer should wait."""
        if ":" in source:
            # One IPv6 host commonly has a whole /64.
            source = str(ipaddress.ip_network((source.partition("%")[0], 64), strict=False))
        empty_s = self._empty_s.get(source) or now_s
        ahead_s = min(max(empty_s - now_s, 0) + self._step_s, BURST_S + DELAY_S_MAX)
        self._empty_s.put(source, now_s + ahead_s)
        return max(ahead_s - BURST_S, 0)

    async def slow_down(self, source: str) -> None:
        """Count a failure, and wait if its source has had too many."""
        delay_s = self.delay_s(source, asyncio.get_running_loop().time())
        if delay_s and self._waiting < WAITING_MAX:
            self._waiting += 1
            try:
                await asyncio.sleep(delay_s)
            finally:
                self._waiting -= 1
