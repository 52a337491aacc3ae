"""Carries work from the program's threads and the handlers' threads to the client's event loop.

Waking the loop costs a system call and two thread switches, which is more than most pieces of work cost. So a thread
leaves its work here without waking the loop if the loop could not act on it before its next event anyway. With
concurrent callers the loop then wakes once for a frame, instead of several times for each message.

Invariant: a `can_wait` function returns True only while the loop is certain to call `open` later, within a bounded
time. A thread queues its work before it evaluates `can_wait`, and the loop changes the state that `can_wait` reads
before it calls `open`. Work is therefore never left behind, and no lock is needed.

These choices forgo further savings:

- The loop assigns each delivery to a worker, so key order, suspect messages, timeouts and the release of unhandled
  messages need no locks. Threads that take deliveries from a queue themselves would save only 3% of a transfer.
- A prepare does not wait for the other transactions of its process. Larger frames save the nodes a fifth of their CPU
  time, but the callers are idle meanwhile, and the rate hardly changes. A transaction that holds a contended row would
  also wait for the very transactions that it blocks.
- The marker and COMMIT are separate round trips. The marker's INSERT tells whether the transaction runs in the expected
  database, and COMMIT must not be sent before that is known.
"""

import asyncio
import contextlib
import contextvars
import inspect
import logging
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any

from tallymq.exceptions import ClosedError

log = logging.getLogger("tallymq")

CanWait = Callable[[], bool]
"""Returns whether posted work can wait for the loop's next event. It runs on the posting thread, so it may only read
the loop's state.
"""

WAITING_MAX = 128
"""Once this many callbacks are queued, the loop is woken even if each of them can wait. They fill a frame."""


class Mailbox:
    """Any thread may `post` and `call`. Callbacks run on the loop, in the order in which they were posted."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._callbacks: deque[Callable[[], object]] = deque()
        self._is_waking = False
        self._is_closed = False

    def post(self, callback: Callable[[], object], can_wait: CanWait | None = None) -> None:
        """Have the loop call a function. Raises ClosedError if it never will."""
        self._callbacks.append(callback)
        if self._is_closed:
            # If the callback is gone, `close` has run it.
            with contextlib.suppress(ValueError, RuntimeError, IndexError):
                self._callbacks.remove(callback)
                raise ClosedError("The client is closed.")
        elif not self._is_waking and not (can_wait and len(self._callbacks) < WAITING_MAX and can_wait()):
            self._wake()

    def _wake(self) -> None:
        try:
            self._is_waking = True
            self._loop.call_soon_threadsafe(self._on_wake)
        except BaseException as error:
            # Reset the flag after any error, including Ctrl-C. Otherwise no later post would wake the loop.
            self._is_waking = False
            if not isinstance(error, RuntimeError):
                raise
            if not self._is_closed:
                raise ClosedError("The client's event loop is closed.") from None

    def _on_wake(self) -> None:
        self._is_waking = False
        self.open()

    def open(self) -> None:
        """On the loop: run the callbacks that have been posted."""
        while self._callbacks:
            try:
                self._callbacks.popleft()()
            except Exception as error:  # noqa: BLE001 - no caller waits for it, and the others must still run
                log.warning("A background call of the client failed: %s: %s", type(error).__name__, error)

    def close(self) -> None:
        """On the loop: run the remaining callbacks, and refuse further ones."""
        self._is_closed = True
        self.open()

    def call[Result](self, work: Awaitable[Result], can_wait: CanWait | None = None) -> Result:
        """Have the loop await `work` in a copy of this thread's context, and block for the result.

        Raises ClosedError if the loop stops first.
        """
        call = _Call(work)
        try:
            self.post(call.start, can_wait)
            call.is_done.acquire()
        except ClosedError:
            if inspect.iscoroutine(work):
                work.close()
            raise
        except BaseException:
            # Ctrl-C while waiting: the operation must not continue unobserved.
            with contextlib.suppress(ClosedError):
                self.post(call.cancel)
            raise
        assert call.task is not None
        if call.task.cancelled():
            closed = ClosedError("The client was closed during the call, which may have taken effect.")
            closed.definite = False
            raise closed
        result: Result = call.task.result()
        return result


class _Call:
    """A task on the loop, and the lock on which its caller waits."""

    __slots__ = ("_context", "_work", "is_done", "task")

    def __init__(self, work: Awaitable[Any]) -> None:
        self._work = work
        self._context = contextvars.copy_context()
        self.task: asyncio.Future[Any] | None = None
        self.is_done = threading.Lock()
        self.is_done.acquire()

    def start(self) -> None:
        self.task = self._context.run(asyncio.ensure_future, self._work)
        self.task.add_done_callback(self._finish)

    def cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()

    def _finish(self, task: asyncio.Future[Any]) -> None:
        if not task.cancelled():
            # Retrieve the exception. Otherwise asyncio would log the error of a call whose caller was interrupted.
            task.exception()
        self.is_done.release()
