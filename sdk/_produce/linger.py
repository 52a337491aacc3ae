"""Lets decisions that no caller waits for travel with the next frame of messages, and so share its Raft entry.

A decision lingers only if the previous decision on its shard was still unanswered when a frame of messages followed. An
idle client, or one that waits for each message to arrive, therefore sends every decision at once.
"""

import asyncio
from collections.abc import Callable

from tallymq._produce.batcher import BatchAccumulator, Item

LINGER_S = 0.01
LINGER_S_MAX = 0.1
"""The longest linger while messages are queued behind a frame in flight, when another frame is certain to follow."""


class DecisionLinger:
    """Holds the background decisions of one shard, in front of the shard's accumulator of decisions."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, decisions: BatchAccumulator, has_queued_messages: Callable[[], bool]
    ) -> None:
        self._loop = loop
        self._decisions = decisions
        self._has_queued_messages = has_queued_messages
        self.expects_frame = False
        self._timer: asyncio.TimerHandle | None = None
        self.items: list[Item] = []

    def add(self, item: Item) -> None:
        """Hold a decision if a frame is expected to carry it, and otherwise pass it on."""
        if not self.expects_frame:
            self._decisions.add(item)
            return
        self.items.append(item)
        if self._timer is None:
            self._timer = self._loop.call_later(LINGER_S, self._expire, self._loop.time() + LINGER_S_MAX)

    def before_frame(self) -> None:
        """Send the held decisions right ahead of a frame of messages, unless earlier decisions are still in flight."""
        if self._decisions.in_flight:
            self.expects_frame = True
        elif self.items or self._decisions:
            self.expects_frame = True
            self.release()
            self._decisions.flush()

    def release(self) -> None:
        """Pass on the held decisions."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for item in self.items:
            self._decisions.add(item)
        self.items.clear()

    def _expire(self, limit: float) -> None:
        if self._has_queued_messages() and self._loop.time() + LINGER_S <= limit:
            self._timer = self._loop.call_later(LINGER_S, self._expire, limit)
        else:
            self.expects_frame = False
            self.release()
