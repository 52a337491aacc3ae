"""Runs a Tally's event loop on a background thread, and handles fork and exit."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import inspect
import logging
import os
import threading
import weakref
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError, Future
from typing import TYPE_CHECKING, Any, TypeVar

from tallymq._base.tasks import end_tasks
from tallymq._base.threads import are_greenlets
from tallymq._runtime.flows import EngineCall
from tallymq._runtime.registry import Registry
from tallymq._runtime.runtime import Runtime
from tallymq.exceptions import ClosedError, ConfigurationError

if TYPE_CHECKING:
    from tallymq._base.gevent import GreenletLoop

log = logging.getLogger("tallymq")

Result = TypeVar("Result")

_hosts: weakref.WeakSet[Any] = weakref.WeakSet()
"""The owners of runtimes. Each is notified in a forked child; a Host is also closed at exit."""
_abandoned: list[object] = []
"""Runtimes inherited from the parent process. Never freed, since their finalizers would touch the parent's resources.
"""


class Host:
    """The background thread and its runtime. It starts on first use, and again in each forked child."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._lock: threading.Lock | None = None
        self._gate = threading.Lock()
        """Held briefly to submit work or detach the loop, so that no work is submitted to a loop that is stopping."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._greenlet_loop: GreenletLoop | None = None
        """The same loop, in a process that gevent has patched."""
        self._thread: threading.Thread | None = None
        self._runtime: Runtime | None = None
        self._closed = False
        _hosts.add(self)

    def runtime(self) -> Runtime:
        """Return the runtime, opening it on first use. Raises ConfigurationError on the engine's own loop."""
        self._reject_own_thread()
        return self._runtime or self._started()

    def run(self, work: Callable[[Runtime], Awaitable[Result]]) -> Result:
        """Run a coroutine on the engine's loop and return its result. Raises ConfigurationError on that loop itself."""
        runtime = self.runtime()
        return self._wait(self._submit(work(runtime)))

    def serve(self, call: EngineCall) -> object:
        """Serve a request of a flow. A notice is not waited for, which saves two thread switches."""
        runtime = self.runtime()
        if not runtime.cluster.settings.transport.lingers:
            return self._wait(self._submit(_run_and_send(call, runtime)))
        if call.is_needed is not None and not call.is_needed(runtime):
            return None
        started = self._submit(call.on(runtime))
        if not call.is_notice:
            return self._wait(started)
        started.add_done_callback(_log_failure)
        return None

    def run_without_runtime(self, work: Awaitable[Result]) -> Result:
        """Use a new host for one coroutine that must run before a runtime can open."""
        self._start_loop()
        try:
            return self._wait(self._submit(work))
        finally:
            self._stop()

    def _reject_own_thread(self) -> None:
        if self._thread is not None and threading.current_thread() is self._thread:
            # The loop would deadlock waiting for itself.
            raise ConfigurationError(
                "A blocking call was made on the client's own loop, by an async check of a Tally.",
                hint="Use a plain function for the check, or AsyncTally and await.",
            )

    def _submit(self, awaitable: Awaitable[Result]) -> Future[Result]:
        coroutine = _as_coroutine(awaitable)
        with self._gate:
            if self._loop is not None:
                return asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        coroutine.close()
        if inspect.iscoroutine(awaitable):
            awaitable.close()
        raise ClosedError("The client is closed.")

    @staticmethod
    def _wait(future: Future[Result]) -> Result:
        try:
            return future.result()
        except CancelledError:
            closed = ClosedError("The client was closed during the call, which may have taken effect.")
            closed.definite = False
            raise closed from None
        except BaseException:
            # Ctrl-C while waiting: the operation must not continue unobserved.
            future.cancel()
            raise

    def _lifecycle_lock(self) -> threading.Lock:
        """Return the lock around starting and closing.

        It is created on first use. gunicorn's gevent worker patches after the application was preloaded and forked,
        and a lock from before that would block every greenlet, including the one that holds it.
        """
        with self._gate:
            self._lock = self._lock or threading.Lock()
            return self._lock

    def _started(self) -> Runtime:
        with self._lifecycle_lock():
            if self._closed:
                raise ClosedError("The client is closed.")
            if self._runtime is not None:
                return self._runtime
            self._start_loop()
            try:
                self._runtime = self._wait(self._submit(self._open()))
            except BaseException:
                self._stop()
                raise
            return self._runtime

    def _start_loop(self) -> None:
        self._greenlet_loop = _new_greenlet_loop()
        self._loop = self._greenlet_loop or asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._serve, args=(self._loop,), name="tallymq", daemon=True)
        self._thread.start()

    async def _open(self) -> Runtime:
        runtime = Runtime(self._registry)
        try:
            await runtime.open()
        except BaseException:
            await runtime.close()
            raise
        return runtime

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._greenlet_loop is None:
            asyncio.set_event_loop(loop)
        else:
            self._greenlet_loop.isolate()
        try:
            loop.run_forever()
        finally:
            # Cancel calls that were submitted at the last moment, so that their callers do not wait forever.
            loop.run_until_complete(_end_tasks())
            loop.close()

    def _stop(self) -> None:
        with self._gate:
            loop, self._loop = self._loop, None
        if loop is not None and self._thread is not None:
            loop.call_soon_threadsafe(loop.stop)
            self._thread.join()
        self._greenlet_loop = self._thread = self._runtime = None

    def close(self) -> None:
        """Close the runtime, and stop the thread even if that fails. Idempotent; the host cannot be used afterwards."""
        self._reject_own_thread()
        with self._lifecycle_lock():
            self._closed = True
            try:
                if self._runtime is not None:
                    self._wait(self._submit(self._runtime.close()))
            finally:
                self._stop()

    def forked(self) -> None:
        """Reset in a forked child, where the parent's thread does not exist and its locks may be held."""
        self._lock = None
        self._gate = threading.Lock()
        if self._greenlet_loop is not None:
            self._greenlet_loop.abandon()
        if self._runtime is not None:
            self._runtime.cluster.channels.abandon()
            _abandoned.append((self._runtime, self._loop))
        self._loop = self._greenlet_loop = self._thread = self._runtime = None


def _new_greenlet_loop() -> GreenletLoop | None:
    """Return a loop for a greenlet if gevent has turned threads into greenlets."""
    if not are_greenlets():
        return None
    from tallymq._base.gevent import GreenletLoop

    return GreenletLoop()


def watch_fork(holder: object) -> None:
    """Have `holder.forked()` called in a forked child."""
    _hosts.add(holder)


async def _as_coroutine(awaitable: Awaitable[Result]) -> Result:
    return await awaitable


async def _run_and_send(call: EngineCall, runtime: Runtime) -> object:
    """Let the loop write the frames that a call has queued before its caller continues."""
    result = await call.on(runtime)
    await asyncio.sleep(0)
    return result


def _log_failure(done: Future[object]) -> None:
    if not done.cancelled() and (error := done.exception()) is not None:
        log.warning("A background call of the client failed: %s: %s", type(error).__name__, error)


async def _end_tasks() -> None:
    await end_tasks([task for task in asyncio.all_tasks() if task is not asyncio.current_task()])


def _after_fork() -> None:
    for host in list(_hosts):
        host.forked()


def _at_exit() -> None:
    for host in list(_hosts):
        if isinstance(host, Host) and host._runtime is not None:
            # Flush unsent decisions. If that fails, the transaction check resolves them.
            with contextlib.suppress(Exception):
                host.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
atexit.register(_at_exit)
