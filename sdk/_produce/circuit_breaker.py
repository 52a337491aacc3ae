"""Keeps publishes from waiting for a broker that is known to be down, because each may hold a database connection.

While the circuit is open, one publish at a time is the probe, and the others fail at once. It opens when no node has
answered for a while, or when a publish has run out of time and no other has succeeded meanwhile. An election does
neither: the other nodes answer, and it ends before the timeout.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable

from tallymq._transport.access import ClusterAccess
from tallymq.exceptions import OutcomeUnknown, Refused, TallyError, Unavailable

UNREACHABLE_S_MIN = 3.0
"""Lets a load balancer drop a dead node, when it is the only address."""
CHECK_S = 0.25
_DOWN = "The broker is down, and another publish is waiting for it."


class CircuitBreaker:
    """The circuit of one client. Belongs to the engine's loop."""

    def __init__(self, cluster: ClusterAccess) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self._waiting: dict[asyncio.Timeout, None] = {}
        """Each publish that has not given up, as the means to interrupt it. The oldest comes first."""
        self._answered_time = -math.inf
        self._open_until = -math.inf
        self._timer: asyncio.TimerHandle | None = None

    async def run[Result](self, publish: Callable[[], Awaitable[Result]], interrupted: type[TallyError]) -> Result:
        """Run a publish. Raises Unavailable if the circuit is open, and `interrupted` if it opens meanwhile."""
        began = self._loop.time()
        if began < self._open_until and self._waiting:
            raise Unavailable(_DOWN)
        try:
            result = await self._interruptible(publish)
        except TimeoutError:
            raise interrupted(_DOWN) from None
        except Unavailable, OutcomeUnknown:
            if self._answered_time < began:
                self._open()
            raise
        except Refused:
            # A refusal, such as a quota's, shows a working broker.
            self._close()
            raise
        self._close()
        return result

    async def _interruptible[Result](self, publish: Callable[[], Awaitable[Result]]) -> Result:
        async with asyncio.timeout(None) as interruption:
            self._waiting[interruption] = None
            self._timer = self._timer or self._loop.call_later(CHECK_S, self._check)
            try:
                return await publish()
            finally:
                self._waiting.pop(interruption, None)

    def _check(self) -> None:
        self._timer = self._loop.call_later(CHECK_S, self._check) if self._waiting else None
        since = self._cluster.routes.unreachable_since
        if since is not None and self._loop.time() - max(since, self._answered_time) >= UNREACHABLE_S_MIN:
            self._open()

    def _open(self) -> None:
        # Without publishes nothing is known for long, so the circuit closes by itself.
        self._open_until = self._loop.time() + 2 * self._cluster.settings.timeout_s
        while len(self._waiting) > 1:
            interruption, _ = self._waiting.popitem()
            interruption.reschedule(0)

    def _close(self) -> None:
        self._answered_time = self._loop.time()
        self._open_until = -math.inf
