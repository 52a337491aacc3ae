"""Answers checks from the marker table, on connections of its own, and cleans up what is confirmed."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
from collections.abc import Callable, Coroutine, Generator, Sequence
from concurrent.futures import Executor
from typing import Any, TypeVar

from tallymq._base.threads import DaemonThreads
from tallymq.databases import schema, steps
from tallymq.databases.sources import Source
from tallymq.databases.stack import drive, drive_async, stack_of
from tallymq.databases.steps import Rows, Statement
from tallymq.databases.tables import is_refusal
from tallymq.exceptions import ConfigurationError

log = logging.getLogger("tallymq")

Result = TypeVar("Result")
Make = Callable[[str], Generator[Statement, Rows, Result]]

FENCE_IDS_MAX = 20
"""Ids fenced in one transaction: one that is locked makes all of them wait."""
LOCKED_MAX = 3
"""After so many locks not had in one check, the rest is asked again later."""
ANSWER_S = 20.0
"""For the database's part in one answer: the service waits for 30 s, and others wait for their turn."""
WORK_S = 30.0
"""For the database's part in anything else: whoever works there goes on to the next thing, and comes again."""
KEPT_S_MAX = 60.0
"""How long a connection is kept that nobody uses: some load balancers forget an idle one after minutes, without a word,
and whoever asks over it then waits in vain."""
HANGING_MAX = 16
"""Connections, and their threads, that may hang beside those that answer."""
TRIAL_S = 60.0
"""While too many hang, how long until it is tried whether the database answers again; and as long once more for each
that hangs and is not counted (forgotten, or of a trial). Where the database answers reads and no writes, each trial
lets more connections hang, so trials become ever rarer. Their number has no limit: some connections hang until the
program ends, and with a limit the database would then never be tried again."""


class _Kept:
    """A connection that is kept, and the one thread that it is used in where it blocks."""

    def __init__(self, executor: Executor) -> None:
        self.executor = executor
        self.connection: Any = None
        self.used_time = 0.0
        """When it last answered (loop time)."""


class Checker:
    """One database. A fresh connection for every piece of work: checks are rare, a used one may see an old picture.

    With `keeps_connection` one is kept for what is asked often, by statements outside of any transaction: those see
    what is newest whatever came before. Then `executor` must have one thread and no other user, and one piece of
    work is done at a time. Where that is cancelled connection and thread are given up: they may hang for long.
    """

    def __init__(self, source: Source, executor: Executor, *, keeps_connection: bool = False) -> None:
        self._source = source
        self._keeps = keeps_connection and not source.pooled
        self._kept = _Kept(executor)
        self._turn = asyncio.Lock()
        self._closing: set[asyncio.Task[Any]] = set()
        self._forgotten: set[asyncio.Task[Any]] = set()
        """Those of them that are counted no more."""
        self._trial: asyncio.Task[None] | None = None
        self._trial_time = 0.0
        self._trials: list[Checker] = []
        """Those that hang, too."""

    async def outcomes(self, ids: Sequence[str]) -> dict[str, bool]:
        """Return True (committed) or False (never will) for each id that is known; the others must be asked again."""
        known: dict[str, bool] = {}
        await self.in_time(self._find_out(ids, known))
        return known

    async def in_time(self, answering: Coroutine[Any, Any, None]) -> None:
        """Find out within the time for an answer. A connection that hangs is left, and others take its place."""
        executor = self._kept.executor
        has_thread = not isinstance(executor, DaemonThreads) or executor.has_room
        if len(self._closing - self._forgotten) >= HANGING_MAX or not has_thread:
            answering.close()
            self._try_again()
            log.warning("The database is not asked: %d of its connections hang", self._hanging())
            return
        try:
            async with asyncio.timeout(ANSWER_S):
                await answering
        except TimeoutError:
            log.warning("The database did not answer within %g s, the check will come again", ANSWER_S)

    async def _find_out(self, ids: Sequence[str], known: dict[str, bool]) -> None:
        for start in range(0, len(ids), schema.IDS_MAX):
            chunk = ids[start : start + schema.IDS_MAX]
            try:
                known.update(await self.run(lambda dialect, chunk=chunk: steps.committed(dialect, chunk)))  # type: ignore[misc]
            except Exception as error:  # noqa: BLE001 - whatever a driver raises, the answer is: not known
                log.warning("The marker table cannot be read: %s: %s", type(error).__name__, error)
                return
        await self._fence_all([each for each in ids if each not in known], known)

    async def _fence_all(self, ids: Sequence[str], known: dict[str, bool]) -> None:
        locked = 0
        for start in range(0, len(ids), FENCE_IDS_MAX):
            chunk = ids[start : start + FENCE_IDS_MAX]
            outcomes = await self._fence(chunk)
            if outcomes is None and len(chunk) > 1:
                for each in chunk:
                    outcome = await self._fence([each])
                    locked += outcome is None
                    known.update(outcome or {})
                    if locked >= LOCKED_MAX:
                        return
            known.update(outcomes or {})

    async def _fence(self, ids: Sequence[str]) -> dict[str, bool] | None:
        try:
            return await self.run(lambda dialect: steps.fence(dialect, ids))
        except Exception as error:  # noqa: BLE001 - whatever a driver raises, the answer is: not known
            # A lock that is not had in time is nothing to worry about.
            level = logging.WARNING if is_refusal(error) else logging.INFO
            log.log(level, "A fence was not had, the check will come again: %s: %s", type(error).__name__, error)
            return None

    async def old_markers(self, after: str, before_ms: int) -> list[str]:
        """Return a page of ids behind `after` whose commit marker is older than this. Raises the driver's error."""
        return await self.run_in_time(lambda dialect: steps.old_markers(dialect, after, before_ms))

    async def probe(self) -> None:
        """Look whether the table is there. Raises ConfigurationError if the database answers that it is not."""
        await self.run(lambda _dialect: steps.probe())

    async def probe_all(self) -> None:
        """Look whether all can be done that a check does. Raises ConfigurationError, and the driver's error."""
        await self.run(steps.probe_fence)

    def _hanging(self) -> int:
        """How many connections were given up and have not moved since: async ones, and those that hold a thread."""
        executor = self._kept.executor
        return len(self._closing - self._forgotten) + (executor.hanging if isinstance(executor, DaemonThreads) else 0)

    def _not_counted(self) -> int:
        """How many hang that `_hanging` leaves out: forgotten ones, until they move, and trials."""
        executor = self._kept.executor
        threads = executor.forgotten if isinstance(executor, DaemonThreads) else 0
        return len(self._closing & self._forgotten) + threads + len(self._trials)

    def _try_again(self) -> None:
        """Where too many hang: look now and then whether the database is back. They may hang for hours after that."""
        now = asyncio.get_running_loop().time()
        if now < self._trial_time or (self._trial is not None and not self._trial.done()):
            return
        self._trials = [each for each in self._trials if each._hanging()]
        self._trial_time = now + TRIAL_S * (1 + self._not_counted())
        self._trial = asyncio.create_task(self._look_anew())

    async def _look_anew(self) -> None:
        """Ask over a connection beside all others; if that succeeds, begin to count anew."""
        executor = DaemonThreads(1, "tallymq-trial")
        trial = type(self)(self._source, executor)
        self._trials.append(trial)
        try:
            async with asyncio.timeout(ANSWER_S):
                await trial.probe()
        except Exception as error:  # noqa: BLE001 - "too many connections", for one, is no reason to open others
            log.info("The database cannot be asked again yet: %s: %s", type(error).__name__, error)
            return
        finally:
            executor.shutdown(wait=False)
        self._forgotten = set(self._closing)
        if isinstance(self._kept.executor, DaemonThreads):
            self._kept.executor.forget_hanging()

    async def run_in_time(self, make: Make[Result]) -> Result:
        """Run steps as `run` does. Raises TimeoutError; a connection that hangs is left for another."""
        if self._hanging() >= HANGING_MAX // 2:
            # The other half is for checks.
            self._try_again()
            raise TimeoutError(f"{self._hanging()} connections hang.")
        async with asyncio.timeout(WORK_S):
            return await self.run(make)

    async def run(self, make: Make[Result]) -> Result:
        """Run steps on a fresh connection, or on the one that is kept, in a thread if it blocks."""
        if not self._keeps:
            working = asyncio.create_task(self._run_fresh(make))
            try:
                return await asyncio.shield(working)
            except asyncio.CancelledError:
                # Not waited for: until a silent server has said that it stops, and its connection is given back.
                working.cancel()
                self._see_ended(working)
                raise
        async with self._turn:
            try:
                return await self._run_kept_or_fresh(make)
            except asyncio.CancelledError:
                self._give_up()
                raise

    async def close(self) -> None:
        """Close the connection that is kept, see those closed that were given up, and end the thread."""
        if self._trial is not None:
            self._trial.cancel()
        try:
            async with self._turn:
                await self._let_go(self._kept)
                await asyncio.gather(*self._closing, return_exceptions=True)
        finally:
            self._kept.executor.shutdown(wait=False)

    def _give_up(self) -> None:
        """Begin anew, and wait for nothing of what was: it is closed when it moves again."""
        old, self._kept = self._kept, _Kept(DaemonThreads(1, "tallymq-outbox"))
        if old.connection is not None and stack_of(old.connection).is_async:
            self._see_ended(asyncio.create_task(self._let_go(old)))
        else:
            # In its own thread, after what is under way there: that may be keeping a connection just now.
            with contextlib.suppress(RuntimeError):
                old.executor.submit(self._close_blocking, old)
        old.executor.shutdown(wait=False)

    def _see_ended(self, task: asyncio.Task[Any]) -> None:
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)
        # Whatever a driver says of a connection that is lost, nobody waits to hear it.
        task.add_done_callback(lambda done: done.cancelled() or done.exception())

    async def _let_go(self, kept: _Kept) -> None:
        if kept.connection is None:
            return
        stack = stack_of(kept.connection)
        if stack.is_async:
            connection, kept.connection = kept.connection, None
            await self._give_back(connection)
        else:
            await asyncio.get_running_loop().run_in_executor(kept.executor, self._close_blocking, kept)

    async def _give_back(self, connection: Any) -> None:  # noqa: ANN401 - a driver's connection
        given = self._source.give_back(stack_of(connection), connection)
        if inspect.isawaitable(given):
            await given

    def _close_blocking(self, kept: _Kept) -> None:
        connection, kept.connection = kept.connection, None
        if connection is not None:
            self._source.give_back(stack_of(connection), connection)

    async def _run_kept_or_fresh(self, make: Make[Result]) -> Result:
        loop = asyncio.get_running_loop()
        if self._kept.connection is not None and loop.time() - self._kept.used_time > KEPT_S_MAX:
            self._give_up()
        if self._kept.connection is not None:
            try:
                result = await self._run_kept(make)
                self._kept.used_time = loop.time()
                return result
            except Exception as error:  # noqa: BLE001 - servers close what was idle for long: a fresh one will tell
                log.info("A connection that was kept is of no use any more: %s: %s", type(error).__name__, error)
                await self._let_go(self._kept)
        result = await self._run_fresh(make)
        self._kept.used_time = loop.time()
        return result

    async def _run_kept(self, make: Make[Result]) -> Result:
        connection = self._kept.connection
        stack = stack_of(connection)
        steps_of = make(stack.dialect)
        if stack.is_async:
            return await drive_async(stack, connection, steps_of)
        return await asyncio.get_running_loop().run_in_executor(self._kept.executor, drive, stack, connection, steps_of)

    async def _run_fresh(self, make: Make[Result]) -> Result:
        loop = asyncio.get_running_loop()
        done, value = await loop.run_in_executor(self._kept.executor, self._run_blocking, self._kept, make)
        if done:
            result: Result = value
            return result
        return await self._run_async(make, value)

    def _run_blocking(self, kept: _Kept, make: Make[Any]) -> tuple[bool, Any]:
        connection = self._source.open_own()
        if inspect.isawaitable(connection):
            return False, connection
        stack = stack_of(connection)
        if stack.is_async:
            return False, connection
        try:
            stack.own(connection)
            result = drive(stack, connection, make(stack.dialect))
            if self._keeps:
                kept.connection, connection = connection, None
            return True, result
        finally:
            if connection is not None:
                self._source.give_back(stack, connection)

    async def _run_async(self, make: Make[Result], connection: Any) -> Result:  # noqa: ANN401 - or an awaitable of one
        if inspect.isawaitable(connection):
            connection = await connection
        stack = stack_of(connection)
        if not stack.is_async:
            raise ConfigurationError("An awaitable must give an async connection.")
        try:
            await stack.own(connection)
            result = await drive_async(stack, connection, make(stack.dialect))
        except BaseException as error:
            if self._keeps and isinstance(error, asyncio.CancelledError):
                self._kept.connection = connection
                raise
            # A connection whose work was cancelled may be refused by whoever takes it back. What came first is raised:
            # a task that never hears that it is cancelled never ends.
            with contextlib.suppress(Exception):
                await self._give_back(connection)
            raise
        if self._keeps:
            self._kept.connection = connection
        else:
            await self._give_back(connection)
        return result
