"""Keeps handlers from taking every connection of the application's pool.

A handler holds one connection, and may read through the pool on a second. If handlers held them all, none could go on.
But a call that has outlasted its lease may never return, or may wait for another handler. So the last connection is
lent too once all running calls have outlasted their leases.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from tallymq._db.sources.source import Pool


class PoolShare:
    """The connections of one pool that the handlers of a client may hold. Use it only on the engine's loop."""

    def __init__(self, pool: Pool) -> None:
        self.workers = 0
        """How many workers of all consumers use the pool."""
        self._pool = pool
        self._overrun_times: list[float] = []
        """When each running call outlasts its lease, in loop time."""
        self._first_in_line = asyncio.Lock()
        self._call_ended = asyncio.Event()

    @property
    def is_limited(self) -> bool:
        """False if the pool has a connection for each worker: a program may rely on that many concurrent calls."""
        return 1 < self._pool.size() < self.workers

    @asynccontextmanager
    async def permit(self, lease_s: float) -> AsyncIterator[None]:
        """Let a handler call take a connection. Calls wait in their order of arrival."""
        async with self._first_in_line:
            await self._wait_for_connection()
        overrun_time = asyncio.get_running_loop().time() + lease_s
        self._overrun_times.append(overrun_time)
        try:
            yield
        finally:
            self._overrun_times.remove(overrun_time)
            self._call_ended.set()

    async def _wait_for_connection(self) -> None:
        with suppress(TimeoutError):
            while self._overrun_times and (free := self._pool.size() - len(self._overrun_times)) <= 1:
                self._call_ended.clear()
                async with asyncio.timeout_at(max(self._overrun_times) if free == 1 else None):
                    await self._call_ended.wait()
