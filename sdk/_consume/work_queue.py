"""What was received and waits for a worker of a consumer: of one key one after the other, where that is asked for."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence

from tallymq._consume.received import Work


class WorkQueue:
    """A worker takes the first that is free. While it has messages of a key, what comes of that key waits behind them.

    So a handler that hangs, or is slow, holds up its own key. Were each key one worker's, it would hold up all of that
    worker's keys, and once these have used all credit up, everything.
    """

    def __init__(self, *, by_key: bool) -> None:
        self._by_key = by_key
        self._free: deque[Work] = deque()
        self._waiting: list[asyncio.Future[None]] = []
        """Workers that have nothing to do, the first first: as many are woken as there are messages free."""
        self._behind: dict[int, deque[Work]] = {}
        """By the hash of each key that has a message that is free, or with a worker."""
        self.blocked = 0
        """How many messages wait behind another of their key."""

    def put(self, work: Work) -> None:
        """Take one more."""
        key = self.key_of(work)
        if key in self._behind:
            self._behind[key].append(work)
            self.blocked += 1
            return
        if key:
            self._behind[key] = deque()
        self._set_free(work)

    async def take(self, count_max: int, bytes_max: int) -> list[Work]:
        """Return what is next once there is something, as many as are there. `done` has to be told of them.

        One is taken whatever its size, several up to `bytes_max` as handlers get them.
        """
        if len(self._free) <= len(self._waiting):
            await self._wait()
        works = [self._free.popleft()]
        size = works[0].plain_size
        # One is left for each that waits, and of the others an equal part.
        more_free = (len(self._free) - len(self._waiting)) // (len(self._waiting) + 1)
        while len(works) < count_max:
            behind = self._behind.get(self.key_of(works[-1]))
            source = behind or self._free
            if (not behind and more_free <= 0) or size + source[0].plain_size > bytes_max:
                break
            if behind:
                self.blocked -= 1
            else:
                more_free -= 1
            works.append(source.popleft())
            size += works[-1].plain_size
        return works

    def done(self, works: Sequence[Work]) -> None:
        """A worker has nothing of their keys any more."""
        for key in {self.key_of(work) for work in works} - {0}:
            if behind := self._behind[key]:
                self.blocked -= 1
                self._set_free(behind.popleft())
            else:
                del self._behind[key]

    async def _wait(self) -> None:
        """Return once one is free that is nobody else's."""
        woken = asyncio.get_running_loop().create_future()
        self._waiting.append(woken)
        try:
            await woken
        except asyncio.CancelledError:
            self._waiting.remove(woken)
            self._wake_next()
            raise
        self._waiting.remove(woken)

    def _set_free(self, work: Work) -> None:
        work.ready_time = asyncio.get_running_loop().time()
        self._free.append(work)
        self._wake_next()

    def _wake_next(self) -> None:
        if 0 < len(self._free) <= len(self._waiting) and not self._waiting[len(self._free) - 1].done():
            self._waiting[len(self._free) - 1].set_result(None)

    def key_of(self, work: Work) -> int:
        """Return the key by which a message is ordered; 0 for none."""
        return work.message.key_hash if self._by_key else 0
