"""When operations begin: each caller after its last one ended (closed loop), or by the clock (open loop)."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable

One = Callable[[float], Awaitable[None]]
"""Does one operation, given when it was due (`time.perf_counter`). An exception ends the run."""


async def closed_loop(in_flight: int, one: One, wanted: Callable[[], bool]) -> None:
    """Run `in_flight` callers, each doing one operation after another, until `wanted()` is false."""

    async def caller() -> None:
        while wanted():
            await one(time.perf_counter())

    async with asyncio.TaskGroup() as group:
        for _ in range(in_flight):
            group.create_task(caller())


UNSENT_STEPS_MAX = 10_000


async def open_loop(rate: float, in_flight_max: int, one: One, wanted: Callable[[], bool]) -> list[tuple[float, int]]:
    """Start `rate` operations a second until `wanted()` is false, then wait for them.

    Each is due by the clock, and is timed from then. At most `in_flight_max` run at once, which bounds memory under
    overload. Returns (due time, count) for the operations that never started, in at most `UNSENT_STEPS_MAX` groups.
    """
    began, slots, count = time.perf_counter(), asyncio.Semaphore(in_flight_max), 0

    async def begin(due: float) -> None:
        try:
            await one(due)
        finally:
            slots.release()

    async with asyncio.TaskGroup() as group:
        while wanted():
            due = began + count / rate
            early = due - time.perf_counter()
            if early > POLL_S:
                # At a low rate the next may be due long after the end.
                await asyncio.sleep(POLL_S)
                continue
            if early > 0:
                await asyncio.sleep(early)
                if not wanted():
                    break
            if not await _entered(slots, wanted):
                break
            group.create_task(begin(due))
            count += 1
        # Operations that fall due while the last ones finish do not count.
        until = max(count, int((time.perf_counter() - began) * rate))
    step = max(1, math.ceil((until - count) / UNSENT_STEPS_MAX))
    return [(began + number / rate, min(step, until - number)) for number in range(count, until, step)]


POLL_S = 0.05
"""How often a wait for a free slot, or for the next operation, checks whether the run has ended."""


async def _entered(slots: asyncio.Semaphore, wanted: Callable[[], bool]) -> bool:
    while wanted():
        try:
            async with asyncio.timeout(POLL_S):
                await slots.acquire()
        except TimeoutError:
            continue
        if wanted():
            return True
        slots.release()
    return False
