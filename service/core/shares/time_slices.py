"""Limits the work done in one iteration of the event loop, so that Raft heartbeats are sent on time under load."""

import asyncio
from collections import deque
from collections.abc import Awaitable

ITERATION_BYTES_MAX = 4 << 20
"""Frame bytes per iteration: the size of the largest frame. The worst case takes about 0.1 s."""
SLICE_S = 0.002
"""Length of a time slice for long scans."""


async def answer_of[Answer](asked: Answer | Awaitable[Answer]) -> Answer:
    """Return `asked`, awaiting it first if it is awaitable."""
    return await asked if isinstance(asked, Awaitable) else asked


class TimeSlices:
    """Splits one long job into time slices. The job calls `pause` between its steps."""

    def __init__(self, slice_s: float) -> None:
        self._slice_s = slice_s
        self._now_s = asyncio.get_running_loop().time
        self._began_s = self._now_s()

    async def pause(self) -> None:
        """Yield to the event loop if the current slice is used up."""
        if self._now_s() - self._began_s >= self._slice_s:
            await asyncio.sleep(0)
            self._began_s = self._now_s()


class SharedTimeSlice:
    """One time slice per loop iteration, shared by many jobs of any size. Each calls `pause` before a step.

    Jobs that have to wait go on in FIFO order. Otherwise a long scan would take every slice until it ends.
    """

    def __init__(self) -> None:
        self._until_s = 0.0
        self._waiting: deque[object] = deque()

    async def pause(self) -> None:
        """Return at once, or in a later iteration if this one's slice is used up."""
        loop = asyncio.get_running_loop()
        if self._until_s and loop.time() >= self._until_s:
            self._waiting.append(ticket := object())
            try:
                while self._waiting[0] is not ticket or 0 < self._until_s <= loop.time():  # noqa: ASYNC110 - no event
                    await asyncio.sleep(0)
            finally:
                self._waiting.remove(ticket)
        if not self._until_s:
            self._until_s = loop.time() + SLICE_S
            loop.call_soon(self._next_iteration)

    def _next_iteration(self) -> None:
        self._until_s = 0.0


class Pace:
    """Limits the work per iteration, by default in frame bytes. FIFO, so small frames cannot starve a large one."""

    def __init__(self, budget: int = ITERATION_BYTES_MAX) -> None:
        self._budget = budget
        self._taken = 0
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    async def wait(self, size: int) -> None:
        """Return at once, or in a later iteration if this one's budget is used up."""
        if self._waiting or not self._has_capacity(size):
            admitted = asyncio.get_running_loop().create_future()
            self._waiting.append((size, admitted))
            await admitted
        else:
            self._take(size)

    def _has_capacity(self, size: int) -> bool:
        return not self._taken or self._taken + size <= self._budget

    def _take(self, size: int) -> None:
        if not self._taken:
            asyncio.get_running_loop().call_soon(self._next_iteration)
        self._taken += max(size, 1)

    def _next_iteration(self) -> None:
        self._taken = 0
        while self._waiting and self._has_capacity(self._waiting[0][0]):
            size, admitted = self._waiting.popleft()
            if not admitted.done():
                self._take(size)
                admitted.set_result(None)
