"""A timer that many callers set and one task waits for. The earliest time wins, and nothing polls.

Most controllers are an `Alarm`: a component that runs one function whenever it is due or woken, and retries it after a
failure.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

from structlog.typing import FilteringBoundLogger

from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.txn.model.types import NO_TIMER

SLEEP_MS_MAX = 3_600_000
RETRY_MS = 1_000
"""Delay before failed work is retried."""


class Alarm:
    """A component that runs `work` at the earliest time set, or at once when rung. Times are Unix milliseconds."""

    def __init__(
        self, now_ms: Callable[[], int], work: Callable[[], Awaitable[None]], log: FilteringBoundLogger
    ) -> None:
        self._now_ms = now_ms
        self._work = work
        self._log = log
        self._rung = asyncio.Event()
        self._due_ms = 0
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None

    def ring(self) -> None:
        """Run the work soon."""
        self._rung.set()

    def set_due(self, due_ms: int) -> None:
        """Run the work at `due_ms`, unless it runs earlier anyway. NO_TIMER means never."""
        if due_ms == NO_TIMER or (self._timer is not None and self._due_ms <= due_ms):
            return
        self._cancel()
        delay_ms = min(max(due_ms - self._now_ms(), 0), SLEEP_MS_MAX)
        self._due_ms = due_ms
        self._timer = asyncio.get_running_loop().call_later(delay_ms / 1_000, self._fire)

    def start(self) -> None:
        """Run `serve` in a task that `stop` cancels."""
        self._task = asyncio.get_running_loop().create_task(self.serve())

    async def serve(self) -> None:
        """Run `work` now and whenever the alarm goes off, until cancelled. Retry a failure after `RETRY_MS`.

        A failure is logged once until the work succeeds or fails differently: a disk may be full for days, and a node
        has hundreds of alarms.
        """
        logged = ""
        self.ring()
        while True:
            await self._rung.wait()
            self._rung.clear()
            self._cancel()
            try:
                await self._work()
                logged = ""
            except Refused as refused:
                if logged != refused.name:
                    self._log.info("background work is delayed", error=refused.name)
                logged = refused.name
                self.set_due(self._now_ms() + RETRY_MS)
            except Exception as error:  # noqa: BLE001 - whatever failed, the due work must be retried
                if logged != repr(error):
                    self._log.exception("background work failed")
                logged = repr(error)
                self.set_due(self._now_ms() + RETRY_MS)

    def stop(self) -> None:
        """Cancel the timer and the task."""
        if self._task is not None:
            self._task.cancel()
        self._cancel()

    def _fire(self) -> None:
        self._timer = None
        self._rung.set()

    def _cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class _HasAlarm(Protocol):
    alarm: Alarm


class PerShard[Controller: _HasAlarm](dict[int, Controller]):
    """A component with one controller for each shard, by number, including the shards that are added later."""

    def __init__(self, shards: Mapping[int, Shard], build: Callable[[Shard], Controller]) -> None:
        super().__init__({number: build(shard) for number, shard in shards.items()})
        self._build = build

    def start(self) -> None:
        """Start those of the current shards."""
        for each in self.values():
            each.alarm.start()

    def add_shard(self, shard: Shard) -> None:
        """Start the controller of a new shard."""
        self[shard.number] = self._build(shard)
        self[shard.number].alarm.start()

    def stop(self) -> None:
        """Stop them all."""
        for each in self.values():
            each.alarm.stop()
