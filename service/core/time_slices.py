"""How much is done in one turn of the loop: however much there is, heartbeats go out in between."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable
from typing import TypeVar

TURN_BYTES_MAX = 4 << 20
"""Of frames, as much as the largest has: the worst there are take a tenth of a second."""
TURN_S = 0.002
"""Of work that looks at very many things."""

Answer = TypeVar("Answer")


async def answer_of(asked: Answer | Awaitable[Answer]) -> Answer:
    """Return an answer that is there at once, or takes several turns."""
    return await asked if isinstance(asked, Awaitable) else asked


class Turns:
    """Of one piece of work that looks at very many things: between them it calls `pause`."""

    def __init__(self, turn_s: float) -> None:
        self._turn_s = turn_s
        self._now_s = asyncio.get_running_loop().time
        self._began_s = self._now_s()

    async def pause(self) -> None:
        """Let others have their turn if this one was long enough."""
        if self._now_s() - self._began_s >= self._turn_s:
            await asyncio.sleep(0)
            self._began_s = self._now_s()


class SharedTurns:
    """Of work that many ask for at once, some of it little and some much: before each piece of it they call `pause`."""

    def __init__(self) -> None:
        self._until_s = 0.0

    async def pause(self) -> None:
        """Return at once, or in a later turn if what was done in this one took long enough."""
        loop = asyncio.get_running_loop()
        while self._until_s and loop.time() >= self._until_s:  # noqa: ASYNC110 - a turn is no event
            await asyncio.sleep(0)
        if not self._until_s:
            self._until_s = loop.time() + TURN_S
            loop.call_soon(self._next_turn)

    def _next_turn(self) -> None:
        self._until_s = 0.0


class Pace:
    """Of one node. First come, first served: a large frame that waits is not passed by small ones."""

    def __init__(self) -> None:
        self._taken = 0
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    async def wait(self, size: int) -> None:
        """Return at once, or in a later turn if those of this one have enough to do."""
        if self._waiting or not self._has_room(size):
            turn = asyncio.get_running_loop().create_future()
            self._waiting.append((size, turn))
            await turn
        else:
            self._take(size)

    def _has_room(self, size: int) -> bool:
        return not self._taken or self._taken + size <= TURN_BYTES_MAX

    def _take(self, size: int) -> None:
        if not self._taken:
            asyncio.get_running_loop().call_soon(self._next_turn)
        self._taken += max(size, 1)

    def _next_turn(self) -> None:
        self._taken = 0
        while self._waiting and self._has_room(self._waiting[0][0]):
            size, turn = self._waiting.popleft()
            if not turn.done():
                self._take(size)
                turn.set_result(None)
