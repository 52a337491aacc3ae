"""The event loop of a simulated process's service tasks. Each iteration runs as a simulated event of the node."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from tests.simulator.node import Node

TURN_US = 1
"""The delay between iterations, so that tasks that only yield to each other cannot stop virtual time."""

Work = Callable[[], object]


class Crash(BaseException):
    """The process crashes at this point. Not an Exception, so that product code cannot catch it and continue."""


class _Task(asyncio.Task[Any]):
    """Hashed by its number and not by its address, so that a set of tasks has the same order in every replay."""

    def __init__(self, number: int, *arguments: Any, **named: Any) -> None:
        self._number = number
        super().__init__(*arguments, **named)

    def __hash__(self) -> int:
        return self._number


class ProcessLoop(asyncio.AbstractEventLoop):
    """Runs on its machine's clock until `end`. An exception from a callback aborts the node's current event."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._life = node.life
        self._ready: deque[tuple[asyncio.Handle, Work]] = deque()
        self._is_planned = False
        self._tasks = 0
        self.is_over = False

    def run(self, work: Callable[..., object], *arguments: object) -> None:
        """Call `work` with this loop set as the running loop."""
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            work(*arguments)
        finally:
            asyncio._set_running_loop(before)

    def end(self) -> None:
        """Cancel all tasks silently, because the process has ended."""
        self.is_over = True
        # A cancelled task may start another.
        while (tasks := asyncio.all_tasks(self)) or self._ready:
            for task in tasks:
                task.cancel()
            self.run(self._do_ready)

    def _do_ready(self) -> None:
        for _ in range(len(self._ready)):
            handle, work = self._ready.popleft()
            if not handle.cancelled():
                work()

    def _turn(self) -> None:
        self._is_planned = False
        # A task that proposes or reads wakes the node, which then polls its shards.
        self._node.touched = ()
        self._do_ready()

    def _due(self, handle: asyncio.Handle, work: Work) -> None:
        self._ready.append((handle, work))
        self._turn()

    def _plan(self, wait_us: int, action: Callable[..., None], *arguments: object) -> None:
        self._node.world.after(max(wait_us, TURN_US), self._node.do, self._life, action, *arguments)

    # The asyncio event loop interface

    def time(self) -> float:
        return self._node.local_us() / 1e6

    def get_debug(self) -> bool:
        return False

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, *, name: str | None = None, context: Context | None = None) -> asyncio.Task[Any]:
        self._tasks += 1
        task = _Task(self._tasks, coro, loop=self, name=name, context=context)
        task.add_done_callback(self._look_at_end)
        return task

    def _look_at_end(self, task: asyncio.Task[Any]) -> None:
        """Re-raise a Crash that a task captured as its exception."""
        if not self.is_over and not task.cancelled() and isinstance(crash := task.exception(), Crash):
            raise crash

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append((handle, _in_context(context, callback, args)))
        if not self._is_planned:
            self._is_planned = True
            self._plan(TURN_US, self._turn)
        return handle

    def call_later(
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        wait_us = int((when - self.time()) * 1e6 / self._node.rate)
        self._plan(wait_us, self._due, handle, _in_context(context, callback, args))
        return handle

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing: a cancelled timer is skipped when it becomes due."""

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Record an exception that no caller awaited."""
        if not self.is_over:
            self._node.world.broken.append(f"{context['message']}: {context.get('exception')!r}")


def _in_context(context: Context | None, callback: Callable[..., object], args: tuple[Any, ...]) -> Work:
    # An empty context is falsy, but a task must keep running in it.
    return partial((copy_context() if context is None else context).run, callback, *args)
