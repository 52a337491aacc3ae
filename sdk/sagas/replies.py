"""Runs the consumer of a saga's replies, unless this process has no callbacks and another one has."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection
from dataclasses import replace

from tallymq._base.failure_streak import FailureStreak
from tallymq._base.tasks import stop_tasks
from tallymq._consume.interceptor import Consuming
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.left_behind import LeftBehind
from tallymq._produce.engine import Engine
from tallymq.sagas.callbacks import CallbackRows
from tallymq.sagas.progress import DONE
from tallymq.sagas.protocol import Reply
from tallymq.sagas.sweep import Sweep
from tallymq.types import Health

log = logging.getLogger("tallymq")

POLL_S_MIN, POLL_S_MAX = 0.5, 30.0
"""The interval between reads of the callbacks' rows doubles from the first to the second while nothing is to do."""
REPEAT_S = 60.0
"""How long a request for a skipped callback may take before it is sent again."""


class Replies:
    """Also registers this process's `callbacks`, has the skipped ones run, and sweeps. Belongs to the engine's loop."""

    def __init__(
        self,
        engine: Engine,
        database: BackgroundSql,
        make: Callable[[], Consuming],
        topic: str,
        rows: CallbackRows,
        callbacks: Collection[str],
        left_behind: LeftBehind,
        sweep: Sweep,
    ) -> None:
        self.engine = engine
        self.sweep = sweep
        self._database = database
        self._make = make
        self._topic = topic
        self._rows = rows
        self._callbacks = callbacks
        self._left_behind = left_behind
        self._registered: set[str] | None = None
        self._consumer: Consuming | None = None
        self._leaving: asyncio.Task[None] | None = None
        self._repeat_times: dict[str, float] = {}
        self._has_heard_worker = False
        self._streak = FailureStreak(f"Checking the saga callbacks of {topic}")
        self._wake = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def streams(self) -> int:
        """See `Consuming`."""
        consumer = self._consumer
        return 0 if consumer is None else consumer.streams

    @property
    def is_settled(self) -> bool:
        """See `Consuming`."""
        consumer = self._consumer
        return consumer is None or consumer.is_settled

    def health(self) -> Health:
        """See `Consuming`. A process that leaves the replies to others is healthy."""
        consumer = self._consumer
        health = Health(is_live=True) if consumer is None else consumer.health()
        failing = self._streak.health().problems + self._left_behind.health().problems
        if consumer is not None:
            failing += self.sweep.streak.health().problems
        background = health.background_problems + failing
        return replace(health, problems=health.problems + failing, background_problems=background)

    async def start(self, deadline: float) -> None:
        """See `Consuming`."""
        await self._poll()
        if not (self._registered or set()).issuperset(self._callbacks):
            log.warning(
                "The callbacks of %s are not registered in tallymq_barrier. If a process without them ends a saga, "
                "they run late, or wait until this role can use that table. Run `tallymq doctor`",
                self._topic,
            )
        await self._join_or_leave(deadline)
        self._tasks.append(asyncio.create_task(self._run()))
        # A copy of the database, whose consumer waits, must not drive its stale sagas on.
        self._tasks.append(asyncio.create_task(self.sweep.run(lambda: self.streams > 0)))

    def wake(self) -> None:
        """Poll now: the callbacks of this or another process have changed. Thread-safe."""
        with contextlib.suppress(RuntimeError):
            self.engine.loop.call_soon_threadsafe(self._wake.set)

    def make_way(self) -> None:
        """Note that another process has a callback, although its registration cannot be read. Thread-safe."""
        self._has_heard_worker = True
        self.wake()

    async def close(self, timeout_s: float) -> None:
        """See `Consuming`."""
        await stop_tasks(self._tasks)
        if self._leaving is not None:
            await self._leaving
        if self._consumer is not None:
            await self._consumer.close(timeout_s)

    async def _run(self) -> None:
        pause_s = POLL_S_MIN
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._wake.wait()
            self._wake.clear()
            pause_s = POLL_S_MIN if await self._poll() else min(POLL_S_MAX, 2 * pause_s)
            try:
                await self._join_or_leave(self.engine.loop.time() + self.engine.settings.timeout_s)
            except Exception as error:  # noqa: BLE001 - it is tried again
                log.warning("The consumer of %s cannot start now: %s", self._topic, error)

    async def _poll(self) -> bool:
        """Return whether it has requested callbacks."""
        own = set(self._callbacks)
        try:
            self._registered = await self._database.run_in_time(lambda dialect: self._rows.register(dialect, own))
            has_requested = await self._request(await self._skipped(own))
            await self._left_behind.check()
        except Exception as error:  # noqa: BLE001 - any driver error is retried
            log.warning("The callbacks of %s cannot be checked now: %s: %s", self._topic, type(error).__name__, error)
            self._streak.failed(error)
            return False
        self._streak.succeeded()
        return has_requested

    async def _skipped(self, own: set[str]) -> list[Reply]:
        if not own:
            return []
        # Without an on_done anywhere, its requests only delete their records.
        found = await self._database.run_in_time(lambda _dialect: self._rows.noted(own | {DONE}))
        if self._registered:
            found += await self._database.run_in_time(lambda _dialect: self._rows.skipped(own | {DONE}))
        return found

    async def _request(self, skipped: Collection[Reply]) -> bool:
        now, timeout_s = self.engine.loop.time(), self.engine.settings.timeout_s
        times = {each.step: self._repeat_times.get(each.step, now) for each in skipped}
        due = [each for each in skipped if times[each.step] <= now]
        await asyncio.gather(*(self.engine.publish(each.to(self._topic, {}), timeout_s) for each in due))
        self._repeat_times = times | {each.step: now + REPEAT_S for each in due}
        return bool(due)

    async def _join_or_leave(self, deadline: float) -> None:
        is_wanted = bool(self._callbacks) or not (self._registered or self._has_heard_worker)
        if is_wanted and self._consumer is None:
            consumer = self._make()
            await consumer.start(deadline)
            self._consumer = consumer
        elif not is_wanted and self._consumer is not None:
            consumer, self._consumer = self._consumer, None
            self._leaving = asyncio.create_task(consumer.close(self.engine.settings.shutdown_timeout_s))
            await asyncio.shield(self._leaving)
        if not is_wanted and not self._tasks:
            log.warning(
                "This process leaves %s to those that have the saga's callbacks. If none has them any more, run "
                "`tallymq saga forget-callback`",
                self._topic,
            )
