"""Runs the client's own database work, such as checks and cleanup, on separate connections that may hang."""

import asyncio
import contextlib
import inspect
import logging
from collections.abc import Callable, Coroutine, Generator, Sequence
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any

from tallymq._base import flows, tracing
from tallymq._base.failure_streak import FailureStreak
from tallymq._base.threads import DaemonThreads
from tallymq._db import errors, txn_table
from tallymq._db.adapter import Adapter, adapter_of, drive, execute
from tallymq._db.sources import Source
from tallymq._db.steps import Rows, Statement
from tallymq._db.tables import is_refusal, is_replica
from tallymq.databases import schema
from tallymq.exceptions import ConfigurationError

log = logging.getLogger("tallymq")

type Make[Result] = Callable[[str], Generator[Statement, Rows, Result]]

FENCE_IDS_MAX = 20
"""The most fence rows that one transaction inserts. If one of the ids is locked, all of them wait."""
LOCKED_MAX = 3
"""After this many lock timeouts in one check, the remaining ids are answered UNKNOWN."""
ANSWER_S = 20.0
"""The database timeout for one check. The broker waits 30 s, and other checks are queued."""
WORK_S = 30.0
"""The database timeout for background work, which is retried later."""
KEPT_S_MAX = 60.0
"""The longest idle time of a kept connection. Some load balancers drop idle connections silently, so a query would
hang.
"""
CHECKS_LAPSE_S = 600.0
"""How long health remembers failed checks. The broker may never ask this client again."""
HANGING_MAX = 16
"""The most abandoned connections, with their threads, that may hang at one time."""
RECOVERY_PROBE_S = 60.0
"""The base interval between recovery probes while too many connections hang.

The interval is added once more for each hung connection that is no longer counted (one that was forgotten, or that
belongs to a probe). If the database answers reads but hangs on writes, each probe lets more connections hang, so probes
must become rarer. They never stop: some connections hang until the program ends, and the database would then never be
tried again.
"""


class _Kept:
    """A kept connection and, if it is a blocking one, the one thread that uses it."""

    def __init__(self, executor: Executor) -> None:
        self.executor = executor
        self.connection: Any = None
        self.used_time = 0.0
        """When the connection last answered, in loop time."""


class BackgroundSql:
    """Runs steps on one database, by default each time on a fresh connection.

    Checks are rare, and a connection that was used before may see an old snapshot.

    With `keeps_connection`, one connection is kept for frequent queries. They run outside transactions and so always
    see the latest commits. `executor` must then have one thread and no other user, and calls are serialized. A
    cancelled call abandons the connection and its thread, which may hang for a long time.
    """

    def __init__(self, source: Source, executor: Executor, *, keeps_connection: bool = False) -> None:
        self._source = source
        self._keeps = keeps_connection and not source.pooled
        self._kept = _Kept(executor)
        self.streak = FailureStreak("Answering transaction checks", CHECKS_LAPSE_S)
        self._lock = asyncio.Lock()
        self._closing: set[asyncio.Task[Any]] = set()
        self._forgotten: set[asyncio.Task[Any]] = set()
        """The tasks in `_closing` that no longer count against HANGING_MAX."""
        self._recovery_task: asyncio.Task[None] | None = None
        self._recovery_time = 0.0
        self._recovery_probes: list[BackgroundSql] = []
        """Recovery probes that may be hanging themselves."""

    async def outcomes(self, ids: Sequence[str]) -> dict[str, bool]:
        """Return True (committed) or False (can never commit) for each id whose outcome is known."""
        known: dict[str, bool] = {}
        await self.in_time(self._resolve(ids, known))
        if known:
            self.streak.succeeded()
        return known

    async def in_time(self, answering: Coroutine[Any, Any, None]) -> None:
        """Run a check's queries within ANSWER_S, or skip them if too many connections hang."""
        executor = self._kept.executor
        has_thread = not isinstance(executor, DaemonThreads) or executor.has_capacity
        if len(self._closing - self._forgotten) >= HANGING_MAX or not has_thread:
            answering.close()
            self._start_recovery_probe()
            log.warning("The database is not asked: %d of its connections hang", self._hanging())
            self.streak.failed(TimeoutError(f"{self._hanging()} connections hang."))
            return
        try:
            async with asyncio.timeout(ANSWER_S):
                await answering
        except TimeoutError:
            log.warning("The database did not answer within %g s; the check will be repeated", ANSWER_S)
            self.streak.failed(TimeoutError(f"The database did not answer within {ANSWER_S:g} s."), took_s=ANSWER_S)

    async def _resolve(self, ids: Sequence[str], known: dict[str, bool]) -> None:
        for start in range(0, len(ids), schema.IDS_MAX):
            chunk = ids[start : start + schema.IDS_MAX]
            try:
                known.update(await self.run(partial(txn_table.durably_committed, ids=chunk)))
            except Exception as error:  # noqa: BLE001 - any driver error means UNKNOWN
                log.warning("The marker table cannot be read or written: %s: %s", type(error).__name__, error)
                self.streak.failed(error)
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
            return await self.run(lambda dialect: txn_table.fence(dialect, ids))
        except Exception as error:  # noqa: BLE001 - any driver error means UNKNOWN
            # A lock timeout is normal while the transaction is still running, so it is logged at a lower level.
            level = logging.WARNING if is_refusal(error) else logging.INFO
            log.log(
                level,
                "A fence row could not be written; the check will be repeated: %s: %s",
                type(error).__name__,
                error,
            )
            if errors.is_transient(error) or errors.sqlite_code(error) == errors.SQLITE_BUSY:
                self.streak.succeeded()
            else:
                self.streak.failed(error)
            return None

    async def probe(self) -> None:
        """Read from the marker table. Raises a driver error if that fails."""
        await self.run(lambda _dialect: txn_table.probe())

    async def probe_all(self) -> None:
        """Try every statement that a check needs. Raises ConfigurationError or a driver error."""
        await self.run(txn_table.probe_fence)

    def _hanging(self) -> int:
        """Return the number of abandoned connections that still hang, whether async or on a thread."""
        executor = self._kept.executor
        return len(self._closing - self._forgotten) + (executor.hanging if isinstance(executor, DaemonThreads) else 0)

    def _untracked_hung_count(self) -> int:
        """Return the number of hung connections that `_hanging` omits: forgotten ones and recovery probes."""
        executor = self._kept.executor
        threads = executor.forgotten if isinstance(executor, DaemonThreads) else 0
        return len(self._closing & self._forgotten) + threads + len(self._recovery_probes)

    def _start_recovery_probe(self) -> None:
        """Start a recovery probe if one is due. Hung connections can stay hung for hours after the database is back."""
        now = asyncio.get_running_loop().time()
        if now < self._recovery_time or (self._recovery_task is not None and not self._recovery_task.done()):
            return
        self._recovery_probes = [each for each in self._recovery_probes if each._hanging()]
        self._recovery_time = now + RECOVERY_PROBE_S * (1 + self._untracked_hung_count())
        self._recovery_task = asyncio.create_task(self._probe_recovery())

    async def _probe_recovery(self) -> None:
        """Probe on an extra connection. If that succeeds, forget the hung connections."""
        executor = DaemonThreads(1, "tallymq-probe")
        prober = type(self)(self._source, executor)
        self._recovery_probes.append(prober)
        try:
            async with asyncio.timeout(ANSWER_S):
                await prober.probe()
        except Exception as error:  # noqa: BLE001 - after any error, such as "too many connections", keep waiting
            log.info("The database is still unavailable: %s: %s", type(error).__name__, error)
            return
        finally:
            executor.shutdown(wait=False)
        self._forgotten = set(self._closing)
        if isinstance(self._kept.executor, DaemonThreads):
            self._kept.executor.forget_hanging()

    async def run_in_time[Result](self, make: Make[Result]) -> Result:
        """Like `run`, within WORK_S. Raises TimeoutError, and abandons a connection that hangs."""
        if self._hanging() >= HANGING_MAX // 2:
            # The other half of HANGING_MAX is reserved for checks.
            self._start_recovery_probe()
            raise TimeoutError(f"{self._hanging()} connections hang.")
        async with asyncio.timeout(WORK_S):
            return await self.run(make)

    async def run[Result](self, make: Make[Result]) -> Result:
        """Run steps on a fresh connection or the kept one. A blocking driver runs in a thread."""
        if not self._keeps:
            return await self._in_own_task(self._run_fresh(make))
        async with self._lock:
            try:
                with tracing.suppressed():
                    return await self._run_kept_or_fresh(make)
            except asyncio.CancelledError:
                self._abandon_kept()
                raise

    async def _in_own_task[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        with tracing.suppressed():
            working = asyncio.create_task(work)
        try:
            return await asyncio.shield(working)
        except asyncio.CancelledError:
            # Do not wait for the task: it ends only once the server confirms the cancellation, and that may hang.
            working.cancel()
            self._track_abandoned(working)
            raise

    async def close(self) -> None:
        """Close the kept connection, wait for abandoned ones, and stop the thread."""
        if self._recovery_task is not None:
            self._recovery_task.cancel()
        try:
            async with self._lock:
                await self._close_kept(self._kept)
                await asyncio.gather(*self._closing, return_exceptions=True)
        finally:
            self._kept.executor.shutdown(wait=False)

    def _abandon_kept(self) -> None:
        """Abandon the kept connection and its thread without waiting. It is closed once it responds again."""
        old, self._kept = self._kept, _Kept(DaemonThreads(1, "tallymq-outbox"))
        if old.connection is not None and adapter_of(old.connection).is_async:
            self._track_abandoned(asyncio.create_task(self._close_kept(old)))
        else:
            # Close the connection on its own thread, after the running call, which may be about to keep a new
            # connection.
            with contextlib.suppress(RuntimeError):
                old.executor.submit(self._close_blocking, old)
        old.executor.shutdown(wait=False)

    def _track_abandoned(self, task: asyncio.Task[Any]) -> None:
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)
        # Retrieve the exception: errors of an abandoned connection are of no interest.
        task.add_done_callback(lambda done: done.cancelled() or done.exception())

    async def _close_kept(self, kept: _Kept) -> None:
        if kept.connection is None:
            return
        adapter = adapter_of(kept.connection)
        if adapter.is_async:
            connection, kept.connection = kept.connection, None
            await self._give_back(connection)
        else:
            await asyncio.get_running_loop().run_in_executor(kept.executor, self._close_blocking, kept)

    async def _give_back(self, connection: Any) -> None:  # noqa: ANN401 - a driver's connection
        given = self._source.give_back(adapter_of(connection), connection)
        if inspect.isawaitable(given):
            await given

    def _close_blocking(self, kept: _Kept) -> None:
        connection, kept.connection = kept.connection, None
        if connection is not None:
            self._source.give_back(adapter_of(connection), connection)

    async def _run_kept_or_fresh[Result](self, make: Make[Result]) -> Result:
        loop = asyncio.get_running_loop()
        if self._kept.connection is not None and loop.time() - self._kept.used_time > KEPT_S_MAX:
            self._abandon_kept()
        if self._kept.connection is not None:
            try:
                result = await self._run_kept(make)
                self._kept.used_time = loop.time()
                return result
            except Exception as error:  # noqa: BLE001 - servers close idle connections; retry on a fresh one
                log.info("A kept connection failed and is replaced: %s: %s", type(error).__name__, error)
                await self._close_kept(self._kept)
        result = await self._run_fresh(make)
        self._kept.used_time = loop.time()
        return result

    async def _run_kept[Result](self, make: Make[Result]) -> Result:
        connection = self._kept.connection
        adapter = adapter_of(connection)
        steps_of = make(adapter.dialect)
        if adapter.is_async:
            return await self._in_own_task(flows.run_async(execute(adapter, connection, steps_of)))
        return await asyncio.get_running_loop().run_in_executor(
            self._kept.executor, tracing.suppressed()(drive), adapter, connection, steps_of
        )

    async def _run_fresh[Result](self, make: Make[Result]) -> Result:
        running = self._kept.executor.submit(self._run_blocking, self._kept, make)
        try:
            done, value = await asyncio.wrap_future(running)
        except asyncio.CancelledError:
            running.add_done_callback(_close_unawaited)
            raise
        if done:
            result: Result = value
            return result
        working = self._run_async(self._kept, make, value)
        return await (self._in_own_task(working) if self._keeps else working)

    @tracing.suppressed()
    def _run_blocking(self, kept: _Kept, make: Make[Any]) -> tuple[bool, Any]:
        connection = self._source.open_own()
        if inspect.isawaitable(connection):
            return False, connection
        adapter = adapter_of(connection)
        if adapter.is_async:
            return False, connection
        try:
            adapter.own(connection)
            if self._source.set_up is not None:
                drive(adapter, connection, self._source.set_up())
            if self._keeps and self._source.on_kept is not None:
                self._source.on_kept(connection)
            result = drive(adapter, connection, make(adapter.dialect))
            if self._keeps:
                kept.connection, connection = connection, None
            return True, result
        except Exception as error:
            flows.run(self._invalidate_if_replica(adapter, connection, error))
            raise
        finally:
            if connection is not None:
                self._source.give_back(adapter, connection)

    async def _run_async[Result](self, kept: _Kept, make: Make[Result], connection: Any) -> Result:  # noqa: ANN401 - or an awaitable of one
        if inspect.isawaitable(connection):
            connection = await connection
        adapter = adapter_of(connection)
        if not adapter.is_async:
            raise ConfigurationError("An awaitable must give an async connection.")
        try:
            await adapter.own(connection)
            if self._source.set_up is not None:
                await flows.run_async(execute(adapter, connection, self._source.set_up()))
            result = await flows.run_async(execute(adapter, connection, make(adapter.dialect)))
        except BaseException as error:
            # A pool may reject a connection whose work was cancelled. Raise the original error, because a task that
            # loses its cancellation never ends.
            with contextlib.suppress(Exception):
                await flows.run_async(self._invalidate_if_replica(adapter, connection, error))
                await self._give_back(connection)
            raise
        if self._keeps and kept is self._kept:
            kept.connection = connection
        else:
            await self._give_back(connection)
        return result

    def _invalidate_if_replica(self, adapter: Adapter, connection: object, error: BaseException) -> flows.Flow[None]:
        """After a failover, a pool would keep lending its connections to the old primary."""
        if is_replica(error):
            with contextlib.suppress(Exception):
                yield self._source.invalidate(adapter, connection)


def _close_unawaited(running: Future[tuple[bool, Any]]) -> None:
    """Close the coroutine that would have opened an async connection for a cancelled call."""
    if not running.cancelled() and running.exception() is None and isinstance(value := running.result()[1], Coroutine):
        value.close()
