"""A consumer's queue of messages that wait for a worker, optionally serialized by key."""

import asyncio
from collections import deque
from collections.abc import Container, Sequence

from tallymq._consume.leases import Leased
from tallymq._consume.received import Work


class WorkQueue:
    """Any worker takes the first ready message. While a worker has a key, later messages of that key wait.

    So a slow handler blocks only its own key. If keys were assigned to workers, it would block all keys of its worker,
    and the whole consumer once their messages had used up the credit.

    `by_key` serializes keys on any topic, and lets a worker take several messages of a key at once. `takes_runs` alone
    serializes them only on a key-ordered topic, and a worker gets one of each key, as it would without runs.
    """

    def __init__(self, *, by_key: bool, takes_runs: bool = False) -> None:
        self._by_key = by_key
        self._takes_runs = takes_runs
        self._free: deque[Work] = deque()
        self._waiting: list[asyncio.Future[None]] = []
        """Idle workers in order of arrival. One is woken for each ready message."""
        self._behind: dict[int, deque[Work]] = {}
        """By key hash, the messages that wait behind another message of their key, which is ready or with a worker."""
        self.blocked = 0
        """How many messages wait behind another of their key."""

    @property
    def is_empty(self) -> bool:
        """Whether no message waits for a worker. Thread-safe."""
        return len(self._free) <= len(self._waiting) and not self.blocked

    def put(self, work: Work) -> None:
        """Add a message."""
        key = self.key_of(work)
        if key in self._behind:
            self._behind[key].append(work)
            self.blocked += 1
            return
        if key:
            self._behind[key] = deque()
        self._set_free(work)

    async def take(self, count_max: int, bytes_max: int) -> list[Work]:
        """Wait for a message and return up to `count_max`. The caller must pass them to `done`.

        The first is taken whatever its size; more only up to `bytes_max`, decompressed.
        """
        if len(self._free) <= len(self._waiting):
            await self._wait()
        works = [self._free.popleft()]
        size = works[0].plain_size
        # Leave one message for each idle worker, and share the rest equally.
        more_free = (len(self._free) - len(self._waiting)) // (len(self._waiting) + 1)
        while len(works) < count_max:
            behind = self._behind.get(self.key_of(works[-1])) if self._by_key else None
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
        """Unblock the keys of these messages."""
        for key in {self.key_of(work) for work in works} - {0}:
            if behind := self._behind[key]:
                self.blocked -= 1
                self._set_free(behind.popleft())
            else:
                del self._behind[key]

    def put_back(self, works: Sequence[Work]) -> None:
        """Before `done`: have another worker take these messages, ahead of the later ones of their keys."""
        for work in reversed(works):
            if key := self.key_of(work):
                self._behind[key].appendleft(work)
                self.blocked += 1
            else:
                work.ready_time = asyncio.get_running_loop().time()
                self._free.appendleft(work)
                self._wake_next()

    def retain(self, key: int, held: Container[Leased]) -> None:
        """Of the messages that wait behind this key, keep only the held ones. The key's worker may never finish."""
        if behind := self._behind.get(key):
            self._behind[key] = deque(work for work in behind if work.leased in held)
            self.blocked -= len(behind) - len(self._behind[key])

    async def _wait(self) -> None:
        """Return once a ready message is reserved for the caller."""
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
        is_ordered = self._by_key or (self._takes_runs and work.message.attempt_token)
        return work.message.key_hash if is_ordered else 0
