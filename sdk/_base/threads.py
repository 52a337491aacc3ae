"""A pool of daemon threads for blocking work: handlers, checks and database drivers."""

import contextlib
import queue
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any

at_thread_exit: list[Callable[[], object]] = []
"""Functions that each thread of a pool calls as it ends. The Django app closes the thread's connections."""


def are_greenlets() -> bool:
    """Return whether gevent has turned threads into greenlets. Never imports gevent."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    return is_patched is not None and bool(is_patched("threading"))


class _Job(Future[Any]):
    """A future that reports a cancellation that came too late: the work goes on, but its caller has abandoned it."""

    def __init__(self, left: Callable[[Future[Any]], None]) -> None:
        super().__init__()
        self._left = left

    def cancel(self) -> bool:
        cancelled = super().cancel()
        if not cancelled:
            self._left(self)
        return cancelled


class DaemonThreads(Executor):
    """A pool of at most `thread_count` daemon threads, started on demand.

    The interpreter joins the threads of a ThreadPoolExecutor at exit, so with that class a handler that never returns
    would keep the program alive after close().

    A thread whose work was cancelled while running may hang. Up to `left_max` such threads are replaced by new threads.
    """

    def __init__(self, thread_count: int, name: str, left_max: int = 0) -> None:
        self._thread_count = thread_count
        self._left_max = left_max
        self._left: set[Future[Any]] = set()
        self._hanging: set[Future[Any]] = set()
        self._forgotten: set[Future[Any]] = set()
        self._name = name
        self._lock = threading.Lock()
        self._work: queue.SimpleQueue[tuple[Future[Any] | None, Callable[[], Any]] | None] = queue.SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._ended = False

    @property
    def hanging(self) -> int:
        """The number of threads still running abandoned work, excluding forgotten ones."""
        return len(self._hanging - self._forgotten)

    @property
    def forgotten(self) -> int:
        """The number of threads that `forget_hanging` wrote off and that are still running."""
        return len(self._forgotten)

    @property
    def has_capacity(self) -> bool:
        """False while every permitted thread hangs, so that new work would not start."""
        return self.hanging < self._thread_count + self._left_max

    def forget_hanging(self) -> None:
        """Write off the threads that hang now. They may all be replaced, regardless of `left_max`."""
        with self._lock:
            self._forgotten = set(self._hanging)
            self._left |= self._hanging

    def submit[Result](
        self,
        function: Callable[..., Result],
        /,
        *arguments: Any,  # noqa: ANN401 - the function's own
        **options: Any,  # noqa: ANN401 - the function's own
    ) -> Future[Result]:
        """Run a function on the next free thread. Raises RuntimeError after shutdown(), or if no thread can start."""
        future: Future[Result] = _Job(self._leave)
        self._put(future, partial(function, *arguments, **options))
        return future

    def start(self, function: Callable[[], None]) -> None:
        """Like `submit`, without the cost of a future. The function must not raise, and cannot be cancelled."""
        self._put(None, function)

    def _put(self, future: Future[Any] | None, function: Callable[[], Any]) -> None:
        with self._lock:
            if self._ended:
                raise RuntimeError("The thread pool was shut down.")
            if len(self._threads) < self._thread_count + len(self._left):
                self._add_thread()
            self._work.put((future, function))

    def _add_thread(self) -> None:
        thread = threading.Thread(target=self._serve, name=f"{self._name}-{len(self._threads)}", daemon=True)
        # Start the thread before counting it or queueing work: the system may be out of threads.
        thread.start()
        self._threads.append(thread)

    def _leave(self, future: Future[Any]) -> None:
        """Replace the thread that is still running this cancelled work. Other work may already be queued."""
        with self._lock:
            if future.running():
                self._hanging.add(future)
            has_place = len(self._left - self._forgotten) < self._left_max
            if future.running() and future not in self._left and has_place and not self._ended:
                self._left.add(future)
                with contextlib.suppress(RuntimeError):
                    self._add_thread()

    def _was_replaced(self, future: Future[Any]) -> bool:
        """Record that the work has ended. Return whether the current thread was replaced and must exit."""
        with self._lock:
            self._hanging.discard(future)
            self._forgotten.discard(future)
            if future not in self._left:
                return False
            self._left.remove(future)
            if len(self._threads) <= self._thread_count + len(self._left) or self._ended:
                return False
            self._threads.remove(threading.current_thread())
            return True

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """End the threads after the queued work or, with `cancel_futures`, after the running work."""
        with self._lock:
            self._ended = True
            if cancel_futures:
                self._cancel_waiting()
            for _ in self._threads:
                self._work.put(None)
        if wait:
            for thread in self._threads:
                thread.join()

    def _cancel_waiting(self) -> None:
        while True:
            try:
                job = self._work.get_nowait()
            except queue.Empty:
                return
            if job is not None and job[0] is not None:
                job[0].cancel()

    def _serve(self) -> None:
        self._run_jobs()
        for function in at_thread_exit:
            with contextlib.suppress(Exception):
                function()

    def _run_jobs(self) -> None:
        while (job := self._work.get()) is not None:
            future, function = job
            if future is None:
                function()
            else:
                _run(future, function)
            del job, function
            if future is not None and self._was_replaced(future):
                return
            del future


def _run(future: Future[Any], function: Callable[[], Any]) -> None:
    if not future.set_running_or_notify_cancel():
        return
    try:
        result = function()
    except BaseException as error:  # noqa: BLE001 - passed on to the future
        future.set_exception(error)
    else:
        future.set_result(result)
