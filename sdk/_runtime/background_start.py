"""Repeats a client's start in the background: with `fail_fast=False`, or while a consumer must wait for a check."""

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable

from tallymq._base.backoff import backoff_s
from tallymq._base.tasks import stop_tasks
from tallymq.exceptions import ClosedError, TallyError

log = logging.getLogger("tallymq")

WAIT_S = 2.0
"""How long start() waits, so that with a working broker it still returns started, or raises for a mistake."""
PAUSE_S_MIN = 0.5
PAUSE_S_MAX = 10.0


class BackgroundStart:
    """Belongs to the engine's loop."""

    def __init__(self) -> None:
        self._task: asyncio.Task[None] | None = None
        self._is_awaited = False

    async def run(self, start: Callable[[], Awaitable[None]]) -> None:
        """Begin to start, unless that is under way. Raises an early error that no outage explains."""
        task = self.begin(start)
        self._is_awaited = True
        try:
            await asyncio.wait([task], timeout=WAIT_S)
        finally:
            self._is_awaited = False
        if task.cancelled():
            raise ClosedError("The client is closed.")
        if task.done():
            task.result()

    def begin(self, start: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Begin to start, unless that is under way, and return the task."""
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._repeat(start))
        return self._task

    async def close(self) -> None:
        """Stop trying."""
        if self._task is not None:
            await stop_tasks([self._task])

    async def _repeat(self, start: Callable[[], Awaitable[None]]) -> None:
        reported = ""
        for retry in itertools.count():
            try:
                await start()
            except Exception as error:
                is_outage = isinstance(error, TallyError) and error.retryable
                if self._is_awaited and not is_outage:
                    raise
                # An operator may yet add the missing topic, table or grant.
                if str(error) != reported:
                    level = logging.WARNING if is_outage else logging.ERROR
                    log.log(level, "The client cannot start yet, and keeps trying: %s", error)
                reported = str(error)
            else:
                return
            await asyncio.sleep(backoff_s(retry, PAUSE_S_MIN, PAUSE_S_MAX))
