"""The background task that refreshes the routes. All callers share it, and it outlives those that stop waiting."""

import asyncio
from collections.abc import Callable, Coroutine

from tallymq._base.tasks import stop_tasks
from tallymq._transport.attempts import copy_of
from tallymq.exceptions import ClosedError, TallyError


class Refresh:
    """Runs `work`, at most once at a time."""

    def __init__(self, work: Callable[[], Coroutine[object, object, None]]) -> None:
        self._work = work
        self._task: asyncio.Task[None] | None = None
        self.began_time = 0.0

    @property
    def is_running(self) -> bool:
        """Whether `start` would join a refresh rather than begin one."""
        return self._task is not None and not self._task.done()

    def start(self) -> asyncio.Task[None]:
        """Return the running task, or a new one."""
        if self._task is None or self._task.done():
            self.began_time = asyncio.get_running_loop().time()
            self._task = asyncio.create_task(self._work())
            # Retrieve the exception, so that asyncio does not log it when no waiter is left.
            self._task.add_done_callback(lambda task: task.cancelled() or task.exception())
        return self._task

    async def cancel(self) -> None:
        """End a running refresh. Its waiters get ClosedError."""
        if self._task is not None:
            await stop_tasks([self._task])


async def join(task: asyncio.Task[None]) -> None:
    """Wait for a refresh, and raise its error."""
    # Not asyncio.shield(): when close() cancels the request, that would cancel the waiters too.
    await asyncio.wait([task])
    if task.cancelled():
        raise ClosedError("The client was closed before this was sent.")
    if isinstance(error := task.exception(), TallyError):
        # The task outlives this call, and must not keep the caller's frames alive through a traceback.
        raise copy_of(error)
    task.result()
