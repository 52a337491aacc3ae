"""Threads for what blocks: handlers, checks, database drivers. None of them keeps the process from ending."""

from __future__ import annotations

import contextlib
import queue
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import Any, TypeVar

Result = TypeVar("Result")


def are_greenlets() -> bool:
    """Tell whether gevent has turned threads into greenlets. Never imports gevent."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    return is_patched is not None and bool(is_patched("threading"))


class _Piece(Future[Any]):
    """A piece of work that says so when it is cancelled too late: it goes on, and nobody waits for it any more."""

    def __init__(self, left: Callable[[Future[Any]], None]) -> None:
        super().__init__()
        self._left = left

    def cancel(self) -> bool:
        """Cancel it, as any future."""
        cancelled = super().cancel()
        if not cancelled:
            self._left(self)
        return cancelled


class DaemonThreads(Executor):
    """At most `thread_count` threads, each started when first needed.

    Not a ThreadPoolExecutor: the interpreter waits for that one's threads at its end, so a handler that never returns
    would keep a program alive long after close() has given it up.

    Up to `left_max` threads do not count while they go on with what was cancelled after it had begun: they may hang.
    """

    def __init__(self, thread_count: int, name: str, left_max: int = 0) -> None:
        self._thread_count = thread_count
        self._left_max = left_max
        self._left: set[Future[Any]] = set()
        self._hanging: set[Future[Any]] = set()
        self._forgotten: set[Future[Any]] = set()
        self._name = name
        self._lock = threading.Lock()
        self._work: queue.SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = queue.SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._ended = False

    @property
    def hanging(self) -> int:
        """How many threads go on with what nobody waits for any more, but for those that were forgotten."""
        return len(self._hanging - self._forgotten)

    @property
    def forgotten(self) -> int:
        """How many threads were forgotten and go on all the same."""
        return len(self._forgotten)

    @property
    def has_room(self) -> bool:
        """False while all threads that there may be hang: then nothing would begin."""
        return self.hanging < self._thread_count + self._left_max

    def forget_hanging(self) -> None:
        """Count those no more that hang now: as many others may take their place, whatever `left_max` is."""
        with self._lock:
            self._forgotten = set(self._hanging)
            self._left |= self._hanging

    def submit(
        self,
        function: Callable[..., Result],
        /,
        *arguments: Any,  # noqa: ANN401 - the function's own
        **options: Any,  # noqa: ANN401 - the function's own
    ) -> Future[Result]:
        """Run it in a thread as soon as one is free. Raises RuntimeError, and does not run it, after shutdown() and
        where the system has no thread left."""
        future: Future[Result] = _Piece(self._leave)
        with self._lock:
            if self._ended:
                raise RuntimeError("These threads were told to end.")
            if len(self._threads) < self._thread_count + len(self._left):
                self._start()
            self._work.put((future, lambda: function(*arguments, **options)))
        return future

    def _start(self) -> None:
        thread = threading.Thread(target=self._serve, name=f"{self._name}-{len(self._threads)}", daemon=True)
        # Before it counts or anything waits for it: the system may have no thread left to give.
        thread.start()
        self._threads.append(thread)

    def _leave(self, future: Future[Any]) -> None:
        """Let another thread take the place of the one that goes on with this: others may wait for it already."""
        with self._lock:
            if future.running():
                self._hanging.add(future)
            has_place = len(self._left - self._forgotten) < self._left_max
            if future.running() and future not in self._left and has_place and not self._ended:
                self._left.add(future)
                with contextlib.suppress(RuntimeError):
                    self._start()

    def _is_one_too_many(self, future: Future[Any]) -> bool:
        """Tell the thread that is done with this whether another one has its place."""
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
        """Let each thread end after what it does now, or, without `cancel_futures`, after what was submitted."""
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
                piece = self._work.get_nowait()
            except queue.Empty:
                return
            if piece is not None:
                piece[0].cancel()

    def _serve(self) -> None:
        while (piece := self._work.get()) is not None:
            future = piece[0]
            _run(*piece)
            del piece
            if self._is_one_too_many(future):
                return
            del future


def _run(future: Future[Any], function: Callable[[], Any]) -> None:
    if not future.set_running_or_notify_cancel():
        return
    try:
        result = function()
    except BaseException as error:  # noqa: BLE001 - whoever waits for it is told
        future.set_exception(error)
    else:
        future.set_result(result)
