"""A worker thread that runs blocking, GIL-releasing calls one at a time."""

import asyncio
import queue
import threading
import time
from collections.abc import Callable

Done = Callable[[Exception | None], None]

WAITING_MAX = 16
"""Maximum number of pending jobs. Every caller waits for its result, so exceeding this is a bug."""


class Worker:
    """Runs jobs in one thread and delivers their results on the event loop."""

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        # SimpleQueue is written in C and is several times cheaper than Queue. `start` enforces the bound.
        self._work: queue.SimpleQueue[tuple[Callable[[], object], Done] | None] = queue.SimpleQueue()
        self._pending = 0
        self.last_s = 0.0
        """The duration of the last job that succeeded. It is set before `finished` counts that job."""
        self.finished = (0, 0.0)
        """How many jobs have succeeded, and their total duration in seconds.

        The thread replaces the pair atomically.
        """
        self._began_s: float | None = None
        # A daemon thread, so that a hung disk cannot keep the process from exiting.
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    @property
    def running_s(self) -> float:
        """How long the current job has been running; 0 if there is none."""
        began_s = self._began_s
        return 0.0 if began_s is None else time.monotonic() - began_s

    def start(self, work: Callable[[], object], done: Done) -> None:
        """Run `work` in the thread, then call `done` on the loop with its exception or None."""
        if self._pending >= WAITING_MAX:
            raise RuntimeError(f"{WAITING_MAX} jobs are already pending")
        self._pending += 1
        self._work.put((work, done))

    async def call[T](self, work: Callable[[], T]) -> T:
        """Run `work` in the thread and return its result or raise its exception."""
        answer: asyncio.Future[T] = self._loop.create_future()
        results: list[T] = []

        def finish(error: Exception | None) -> None:
            if answer.done():
                return
            if error is not None:
                answer.set_exception(error)
            else:
                answer.set_result(results[0])

        self.start(lambda: results.append(work()), finish)
        return await answer

    def stop(self) -> None:
        """Let the thread exit after its pending jobs. Does not wait."""
        self._work.put(None)

    def _finished(self, done: Done, error: Exception | None) -> None:
        self._pending -= 1
        done(error)

    def _run(self) -> None:
        while (item := self._work.get()) is not None:
            work, done = item
            error: Exception | None = None
            self._began_s = began_s = time.monotonic()
            try:
                work()
                self.last_s = time.monotonic() - began_s
                jobs, took_s = self.finished
                self.finished = jobs + 1, took_s + self.last_s
            except Exception as raised:  # noqa: BLE001 - passed to the caller
                error = raised
            self._began_s = None
            try:
                self._loop.call_soon_threadsafe(self._finished, done, error)
            except RuntimeError:
                # The loop is closed, so no caller is waiting.
                return
