"""Lets topics take turns at a connection pool that is too small for all their handlers.

A pool serves its waiters in order, so the many workers of a slow topic would stand before the one of a quick topic.
"""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

log = logging.getLogger("tallymq")


class PoolQueue:
    """Admits as many handlers as one pool has connections. Belongs to the engine's loop."""

    def __init__(self, size: Callable[[], int]) -> None:
        self._size = size
        self._concurrency: Counter[str] = Counter()
        self._running: Counter[str] = Counter()
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}
        """By topic. The topic that was served last comes last."""
        self._has_warned = False

    def set_concurrency(self, by_topic: Counter[str]) -> None:
        """Record how many handlers may want a connection, and warn once if they cannot all have one."""
        self._concurrency = by_topic
        if by_topic.total() > self._size() and not self._has_warned:
            self._has_warned = True
            log.warning(
                "The handlers of %s have a total concurrency of %d, but their pool has %d connections. Enlarge the "
                "pool, or lower concurrency=",
                ", ".join(by_topic),
                by_topic.total(),
                self._size(),
            )

    @property
    def is_needed(self) -> bool:
        """Whether one topic can keep another waiting."""
        return len(self._concurrency) > 1 and self._concurrency.total() > self._size()

    @asynccontextmanager
    async def turn(self, topic: str) -> AsyncIterator[None]:
        """Wait until a handler of this topic may take a connection, and count it as running during the block."""
        admitted = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(topic, deque()).append(admitted)
        self._admit()
        try:
            await admitted
            yield
        finally:
            if not admitted.cancelled():
                self._running[topic] -= 1
                self._admit()

    def _admit(self) -> None:
        while self._waiting and self._running.total() < self._size():
            topic = min(self._waiting, key=lambda each: self._running[each])
            waiters = self._waiting.pop(topic)
            first = waiters.popleft()
            if waiters:
                self._waiting[topic] = waiters
            if not first.cancelled():
                self._running[topic] += 1
                first.set_result(None)
