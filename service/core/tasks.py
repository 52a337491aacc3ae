"""A set of tasks with one owner, such as a stream or a scheduler, and a wait with a time limit."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from types import TracebackType
from typing import Any

from tallymq.service.core.lifecycle import Draining


class Tasks:
    """Keeps a reference to each task until it ends. As a context manager, it cancels the remaining ones on exit.

    `on_error` is called with the exception of any task that fails.
    """

    def __init__(self, on_error: Callable[[BaseException], None] | None = None) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()
        self._on_error = on_error

    def __enter__(self) -> Tasks:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.cancel()

    def start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run `work` in a new task."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def cancel(self) -> None:
        """Cancel all running tasks."""
        for task in list(self._tasks):
            task.cancel()

    async def wait(self) -> None:
        """Return once the tasks that are running now have ended."""
        if self._tasks:
            await asyncio.wait(set(self._tasks))

    async def until_first(self, draining: Draining, *ends: asyncio.Future[Any], timeout_s: float | None = None) -> bool:
        """Wait until one of `ends` is done, the node drains, or the timeout passes. Return whether none is done.

        If any of `ends` failed, raises the exception of the first such one.
        """
        drain = self.start(draining.begun.wait())
        await asyncio.wait({drain, *ends}, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        drain.cancel()
        ended = [end for end in ends if end.done()]
        for end in ended:
            end.result()
        return not ended

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if self._on_error is not None and not task.cancelled() and (error := task.exception()) is not None:
            self._on_error(error)


async def wait_up_to(seconds: float, work: Awaitable[object]) -> None:
    """Await `work`. If it takes longer than `seconds`, cancel it and return."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await work
