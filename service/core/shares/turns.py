"""Shares the event loop among tenants.

A call takes several iterations of the loop, so its latency follows their length. While more than one tenant is active,
each starts only one call in an iteration. The loop then iterates faster, and a quiet tenant's call does not wait
behind all those of a busy one. The loop never idles while a call waits for its turn.
"""

import asyncio
from collections import deque
from time import monotonic

from tallymq.service.core.shares.pool import holder_of
from tallymq.txn.metadata.tenant import is_tenant

CALLS_PER_TURN = 1
CALLS_PER_S_MIN = 250
"""After a long iteration a turn is longer, so that the loop's other work cannot hold a tenant below this rate.

It must lie well below what a slow machine can serve. Otherwise a flood's own calls keep the iterations long.
"""
CONTENDED_S = 1.0
"""Turns are taken for this long after one tenant's call has followed another's."""


class Turns:
    """The turns of one server."""

    def __init__(self) -> None:
        self._latest = ""
        self._contended_until_s = 0.0
        self._began_s = 0.0
        self._started: dict[str, int] = {}
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}

    async def wait(self, name: str) -> None:
        """Return when the principal may start a call. Principals without a tenant never wait."""
        tenant = holder_of(name)
        if not is_tenant(tenant):
            return
        if tenant != self._latest:
            self._contended_until_s = monotonic() + CONTENDED_S if self._latest else 0.0
            self._latest = tenant
        if tenant in self._waiting or monotonic() < self._contended_until_s:
            await self.take(tenant)

    async def take(self, tenant: str) -> None:
        """Return in the tenant's next turn, whether or not another tenant is active."""
        if tenant not in self._waiting and self._started.get(tenant, 0) < CALLS_PER_TURN:
            self._start(tenant)
            return
        turn = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(tenant, deque()).append(turn)
        await turn

    def _start(self, tenant: str) -> None:
        if not self._started:
            self._began_s = monotonic()
            asyncio.get_running_loop().call_soon(self._next_iteration)
        self._started[tenant] = self._started.get(tenant, 0) + 1

    def _next_iteration(self) -> None:
        self._started.clear()
        calls_max = max(CALLS_PER_TURN, (monotonic() - self._began_s) * CALLS_PER_S_MIN)
        for tenant, waiting in list(self._waiting.items()):
            while waiting and self._started.get(tenant, 0) < calls_max:
                if not (turn := waiting.popleft()).done():
                    self._start(tenant)
                    turn.set_result(None)
            if not waiting:
                del self._waiting[tenant]
