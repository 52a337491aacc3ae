"""Keeps the messages of a key in call order while they wait for a route or for space in the send buffer."""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from tallymq._base.records import Outgoing


class Admission:
    """A FIFO queue of callers for each topic and key that has any waiting."""

    def __init__(self) -> None:
        self.queues: dict[tuple[str, bytes], deque[asyncio.Event]] = {}

    @contextmanager
    def queued(self, outgoing: Outgoing) -> Iterator[asyncio.Event]:
        """Yield an event that is set once the key's earlier callers have left. Without a key, it is set at once."""
        is_first = asyncio.Event()
        if not outgoing.key:
            is_first.set()
            yield is_first
            return
        queue = self.queues.setdefault((outgoing.topic, outgoing.key), deque())
        queue.append(is_first)
        queue[0].set()
        try:
            yield is_first
        finally:
            queue.remove(is_first)
            if queue:
                queue[0].set()
            else:
                del self.queues[outgoing.topic, outgoing.key]
