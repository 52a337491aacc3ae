"""The state and the clock of one call of a handler."""

import math
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import nullcontext

from tallymq._base import tracing
from tallymq._base.clock import monotonic
from tallymq._base.mailbox import CanWait
from tallymq.types import Message


class Call:
    """One call of the handler, shared by the worker and the thread or task that makes it."""

    def __init__(self, messages: Sequence[Message], can_wait: CanWait | None = None) -> None:
        self.messages = messages
        self.can_wait = can_wait
        self.error: BaseException | None = None
        self.ended_time = math.inf
        """When the thread finished the call, on the monotonic clock. The loop may learn of that later."""
        self.reached_handler = False
        self.handler_time = math.inf
        """When the handler was last called, on the monotonic clock."""
        self.in_span: tracing.Captured = nullcontext
        self.abandoned: Future[None] | None = None
        """Set when the call expires. It completes once the worker has tried to end the call's transaction. Until then
        the call must keep its connection, or the pool's next user could be disconnected in its place.
        """
        self.on_loop: Future[object] | None = None
        """The awaitable that the handler returned to its thread, while the loop runs it."""
        self._lock = threading.Lock()
        self._began: float | None = None

    def begin(self) -> None:
        """In the thread or task: start the clock. Time spent on the inbox's own statements does not count."""
        self._began = monotonic()

    def end(self) -> Future[None] | None:
        """In the thread or task: stop the clock.

        Return `abandoned` if the call has expired. Its message is then nacked, so nothing may commit.
        """
        with self._lock:
            self._began = None
            return self.abandoned

    def time_left_s(self, timeout_s: float) -> float:
        """In the worker: return how much longer the call may take. Once that is 0, the call has expired for good."""
        with self._lock:
            left_s = timeout_s if self._began is None else max(0.0, self._began + timeout_s - monotonic())
            if left_s == 0:
                self.abandoned = Future()
            return left_s
