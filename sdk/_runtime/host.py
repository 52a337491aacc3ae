"""Runs a Tally's event loop on a background thread, and handles fork and exit."""

import asyncio
import atexit
import contextlib
import threading
import weakref
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from tallymq._base.clock import monotonic
from tallymq._base.forks import notice_fork, watch_fork
from tallymq._base.mailbox import Mailbox
from tallymq._base.tasks import end_tasks
from tallymq._base.threads import are_greenlets
from tallymq._runtime.flows import EngineCall
from tallymq._runtime.health import CLOSED, NOT_STARTED
from tallymq._runtime.registry import Registry
from tallymq._runtime.runtime import Runtime
from tallymq.exceptions import ClosedError, ConfigurationError
from tallymq.types import Health

if TYPE_CHECKING:
    from tallymq._base.gevent import GreenletLoop


_hosts: weakref.WeakSet[Host] = weakref.WeakSet()
"""The hosts to close at exit."""
_abandoned: list[object] = []
"""Runtimes inherited from the parent process. Never freed, since their finalizers would touch the parent's resources.
"""


class Host:
    """The background thread and its runtime. It starts on first use, and again in each forked child."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._lock: threading.Lock | None = None
        self._gate = threading.Lock()
        """Held briefly to create `_lock`."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._greenlet_loop: GreenletLoop | None = None
        """The same object as `_loop` in a process that gevent has patched, and otherwise None."""
        self._thread: threading.Thread | None = None
        self._runtime: Runtime | None = None
        self._closed = False
        self._was_flushed = True
        """Whether the last runtime that was closed had nothing left to send."""
        _hosts.add(self)
        watch_fork(self)

    def runtime(self) -> Runtime:
        """Return the runtime, opening it on first use. Raises ConfigurationError on the engine's own loop."""
        notice_fork()
        self._reject_own_thread()
        return self._runtime or self._started()

    def run[Result](self, work: Callable[[Runtime], Awaitable[Result]]) -> Result:
        """Run a coroutine on the engine's loop and return its result. Raises ConfigurationError on that loop itself."""
        runtime = self.runtime()
        return runtime.cluster.mailbox.call(work(runtime))

    def health(self) -> Health:
        """Return the client's health, without opening the runtime."""
        notice_fork()
        if (runtime := self._runtime) is not None:
            return runtime.health()
        return CLOSED if self._closed else NOT_STARTED

    def flush(self, timeout_s: float) -> bool:
        """Flush the runtime, without opening one. Raises ConfigurationError on the engine's own loop."""
        notice_fork()
        self._reject_own_thread()
        runtime = self._runtime
        if runtime is None:
            return self._was_flushed
        try:
            return runtime.cluster.mailbox.call(runtime.flush(timeout_s))
        except ClosedError:
            return runtime.is_flushed

    def serve(self, call: EngineCall) -> object:
        """Execute an engine call that a flow has yielded on the caller's thread."""
        return call.from_thread(self.runtime())

    def run_without_runtime[Result](self, work: Awaitable[Result]) -> Result:
        """Start the loop, run one coroutine without opening a runtime, and stop the loop. Call this on a new Host."""
        mailbox = self._start_loop()
        try:
            return mailbox.call(work)
        finally:
            self._stop()

    def _reject_own_thread(self) -> None:
        if self._thread is not None and threading.current_thread() is self._thread:
            # The loop would deadlock waiting for itself.
            raise ConfigurationError(
                "A blocking call was made on the client's own loop, by an async check of a Tally.",
                hint="Use a plain function for the check, or AsyncTally and await.",
            )

    def _lifecycle_lock(self) -> threading.Lock:
        """Return the lock around starting and closing.

        The lock is created on first use, because gunicorn's gevent worker patches the standard library only after the
        application was preloaded and forked. A lock that was created before the patch would block every greenlet,
        including the greenlet that holds it.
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
            mailbox = self._start_loop()
            try:
                self._runtime = mailbox.call(self._open(mailbox))
            except BaseException:
                self._stop()
                raise
            return self._runtime

    def _start_loop(self) -> Mailbox:
        self._greenlet_loop = _new_greenlet_loop()
        self._loop = self._greenlet_loop or asyncio.new_event_loop()
        if isinstance(self._loop, asyncio.BaseEventLoop):
            self._loop.time = monotonic  # type: ignore[method-assign]
        mailbox = Mailbox(self._loop)
        self._thread = threading.Thread(target=self._serve, args=(self._loop, mailbox), name="tallymq", daemon=True)
        self._thread.start()
        return mailbox

    async def _open(self, mailbox: Mailbox) -> Runtime:
        runtime = Runtime(self._registry, mailbox)
        try:
            await runtime.open()
        except BaseException:
            await runtime.close()
            raise
        return runtime

    def _serve(self, loop: asyncio.AbstractEventLoop, mailbox: Mailbox) -> None:
        if self._greenlet_loop is None:
            asyncio.set_event_loop(loop)
        else:
            self._greenlet_loop.isolate()
        try:
            loop.run_forever()
        finally:
            loop.run_until_complete(_end_tasks(mailbox))
            loop.close()

    def _stop(self) -> None:
        loop, self._loop = self._loop, None
        if loop is not None and self._thread is not None:
            loop.call_soon_threadsafe(loop.stop)
            self._thread.join()
        self._greenlet_loop = self._thread = self._runtime = None

    def close(self, *, may_reopen: bool = False) -> None:
        """Close the runtime, and stop the thread even if that fails. Idempotent, and final unless `may_reopen`."""
        notice_fork()
        self._reject_own_thread()
        with self._lifecycle_lock():
            self._closed |= not may_reopen
            try:
                if self._runtime is not None:
                    self._runtime.cluster.mailbox.call(self._runtime.close())
                    self._was_flushed = self._runtime.is_flushed
            finally:
                self._stop()

    def forked(self) -> None:
        """Reset in a forked child, where the parent's thread does not exist and its locks may be held."""
        self._lock = None
        self._gate = threading.Lock()
        self._was_flushed = True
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


async def _end_tasks(mailbox: Mailbox) -> None:
    """Cancel all remaining tasks, including calls posted at the last moment, so that no caller waits forever."""
    mailbox.close()
    await end_tasks([task for task in asyncio.all_tasks() if task is not asyncio.current_task()])


def _at_exit() -> None:
    for host in list(_hosts):
        if host._runtime is not None:
            # Flush unsent decisions. If that fails, the transaction check resolves them.
            with contextlib.suppress(Exception):
                host.close()


atexit.register(_at_exit)
