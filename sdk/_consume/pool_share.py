"""Keeps handlers from taking every connection of the application's pool.

A handler holds one connection, and may read through the pool on a second. If handlers held them all, none could go on.
"""

from __future__ import annotations

import asyncio

from tallymq._db.sources.source import Pool


class PoolShare:
    """The connections of one pool that the handlers of a client may hold. Use it only on the engine's loop."""

    def __init__(self, pool: Pool) -> None:
        self.workers = 0
        """How many workers of all consumers use the pool."""
        self._pool = pool
        self._size = 0
        self._permits: asyncio.Semaphore | None = None

    def permits(self) -> asyncio.Semaphore | None:
        """Return what a handler call must hold, or None if there is no limit.

        A pool with a connection for each worker has none, because a program may rely on that many concurrent calls.
        """
        size = self._pool.size()
        if not 1 < size < self.workers:
            return None
        if size != self._size:
            self._size = size
            self._permits = asyncio.Semaphore(size - 1)
        return self._permits
