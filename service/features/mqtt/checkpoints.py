"""Saves the progress of a persistent session. Concurrent requests share one command."""

import asyncio
from collections.abc import Awaitable, Callable

from tallymq.service.core.tasks import Tasks

DELAY_S = 0.5
"""How long QoS 1 progress may stay unsaved. A crash repeats the deliveries of about this long."""


class Checkpoints:
    """`write` stores the current progress under a growing sequence number. It is None unless the session persists."""

    def __init__(self, write: Callable[[int], Awaitable[None]] | None, tasks: Tasks) -> None:
        self._write = write
        self._tasks = tasks
        self._lock = asyncio.Lock()
        self._begun = self._saved = self._wanted = 0

    async def save(self) -> None:
        """Return once all changes so far are stored. Raises Refused."""
        await self._reach(self._begun + 1)

    def save_soon(self) -> None:
        """Store all changes so far after `DELAY_S`."""
        if self._write is not None and self._wanted <= self._begun:
            self._wanted = self._begun + 1
            self._tasks.start(self._reach_later(self._wanted))

    async def _reach_later(self, sequence: int) -> None:
        await asyncio.sleep(DELAY_S)
        await self._reach(sequence)

    async def _reach(self, sequence: int) -> None:
        async with self._lock:
            if self._write is not None and self._saved < sequence:
                self._begun += 1
                await self._write(self._begun)
                self._saved = self._begun
