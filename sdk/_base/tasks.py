"""Ends tasks that run the user's code, which may do with a cancellation what it likes."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Any

from tallymq._base.settings import SETTLE_S_MIN


async def end_tasks(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel them and wait until they have ended; those that refuse are not waited for, after `SETTLE_S_MIN`."""
    for task in tasks:
        task.cancel()
    if tasks:
        ended, _ = await asyncio.wait(tasks, timeout=SETTLE_S_MIN)
        await asyncio.gather(*ended, return_exceptions=True)


def raise_if_cancelled() -> None:
    """Raise the cancellation that the user's code kept to itself: the task that called it has to end all the same.

    Before Python 3.12 `asyncio.wait_for` may do so, too, and drivers use it.
    """
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError
