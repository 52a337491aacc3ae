"""asyncio helpers: an optional awaitable, and cancelling application code that may swallow a cancellation."""

import asyncio
from collections.abc import Awaitable, Collection, Coroutine, Generator, Iterable
from typing import Any

from tallymq._base.settings import SETTLE_S_MIN

CANCEL_AGAIN_S = SETTLE_S_MIN + 1
"""Long enough for a cancelled task to run `end_tasks` on its own tasks."""


class Done:
    """The result of a call whose work is already done, so that awaiting it is optional."""

    def __await__(self) -> Generator[Any, Any]:
        return
        yield


async def end_tasks(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel the tasks and wait for them to end, for at most `SETTLE_S_MIN`."""
    for task in tasks:
        task.cancel()
    if tasks:
        ended, _ = await asyncio.wait(tasks, timeout=SETTLE_S_MIN)
        await asyncio.gather(*ended, return_exceptions=True)


async def finish_within(timeout_s: float, work: Iterable[Coroutine[Any, Any, object]]) -> None:
    """Run cleanups concurrently, and ignore their errors. Cancel those that take too long, and do not wait for them.

    A driver may wait for its server to confirm a cancellation, so `asyncio.timeout` is no limit if that is silent.
    """
    tasks = [asyncio.create_task(each) for each in work]
    try:
        if tasks:
            await asyncio.wait(tasks, timeout=max(timeout_s, 0))
    finally:
        for task in tasks:
            task.cancel()
            task.add_done_callback(lambda done: done.cancelled() or done.exception())


async def stop_tasks(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel tasks that make calls, again and again until they have ended.

    If a stream fails just as its task is cancelled, grpclib raises the failure instead, and the task would retry.
    """
    pending = stopped = set(tasks)
    while pending:
        for task in pending:
            task.cancel()
        _, pending = await asyncio.wait(pending, timeout=CANCEL_AGAIN_S)
    await asyncio.gather(*stopped, return_exceptions=True)


def raise_if_cancelled() -> None:
    """Re-raise a cancellation of the current task that application code swallowed."""
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError


async def run_all(coroutines: Iterable[Coroutine[Any, Any, object]]) -> None:
    """Run coroutines concurrently. If one fails, cancel the others, wait for them, and raise its error."""
    tasks = [asyncio.create_task(each) for each in coroutines]
    try:
        await asyncio.gather(*tasks)
    finally:
        await stop_tasks(tasks)


async def complete_all(work: Iterable[Awaitable[None]]) -> None:
    """Wait for all awaitables and only then raise the first error, so that every result is recorded."""
    for result in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
