"""Runs a check for overtaken messages (`proto.broker_logic.overtaking`) in time slices, and within a time limit."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator

from tallymq.service.core.lifecycle import time_left_s

CHECK_S = 3.0
"""How long one call looks for the messages that have overtaken its own. The rest are then unknown."""


def check_deadline_s(limit_s: float | None = None) -> float:
    """Return the loop time at which the current call must stop checking. It leaves the call half of its time."""
    left_s = time_left_s()
    limit_s = limit_s or CHECK_S
    return asyncio.get_running_loop().time() + (limit_s if left_s is None else min(limit_s, left_s / 2))


async def run_check(steps: Iterator[None], pause: Callable[[], Awaitable[None]], until_s: float) -> None:
    """Run a check's steps until the loop time `until_s`, or their end."""
    now_s = asyncio.get_running_loop().time
    for _ in steps:
        if now_s() >= until_s:
            return
        await pause()
