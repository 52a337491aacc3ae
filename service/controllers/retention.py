"""Lets the oldest messages go: the leader of each shard looks at its queues and proposes TrimQueue for what is past.

What goes is decided by the rules (`txn.trimming`), at one place of the log. Here is only when to look, and how much at
once. What a group has not done with stays, however old: it is counted as held.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import TypeVar

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.txn.model.answers import QueueInfo
from tallymq.txn.model.commands import TrimQueue
from tallymq.txn.model.outcomes import QueueTrimmed
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup
from tallymq.txn.queries.apply_cost import EFFORT_MAX

PAGE = 100
"""Queues read at once; after each that was looked at others get their turn of the loop."""
PAUSE_PER_LOOK, PAUSE_MS_MAX = 20, 60_000
"""The pause is so many times as long as the look, up to the longest: with ten thousand topics a look takes a second.
What it waits for does not count: the busier a node is, the more there is to trim."""

_FIRST = ("", 0)

Answer = TypeVar("Answer")

log = structlog.get_logger("tallymq.service.controllers.retention")


class ShardRetention:
    """Retention of one shard; works while this node leads it."""

    def __init__(self, cluster: Cluster, shard: Shard, interval_ms: int, batches_max: int) -> None:
        self.number = shard.number
        self._cluster = cluster
        self._shard = shard
        self._interval_ms = interval_ms
        self._batches_max = min(batches_max, EFFORT_MAX)
        self.alarm = Alarm(lambda: shard.clock_ms)
        self.trimmed_batches = 0
        # As far as the present look has come, how long it took and what it found held until there, and what the last
        # one found.
        self._after = _FIRST
        self._took_s = 0.0
        self._held_until_there = 0
        self._held: int | None = None

    @property
    def held(self) -> int | None:
        """Messages past their retention that a group has not done with, as of the last look; None: not looked here."""
        return self._held if self._shard.is_leader else None

    async def run(self) -> None:
        """Trim what is past, every interval, for ever."""
        await self.alarm.serve(self._look, log.bind(work="retention", shard=self._shard.number))

    async def _look(self) -> None:
        """Look at each queue; where one is refused, the next look goes on behind it, or the last would never go."""
        while self._shard.is_leader and (page := self._ask(lambda view: lookup.queues(view, *self._after, PAGE))):
            for info in page:
                self._after = info.topic, info.queue
                if not info.dropping:
                    self._held_until_there += await self._trim(info)
                await asyncio.sleep(0)
        self._held = self._held_until_there if self._shard.is_leader else None
        pause_ms = min(int(PAUSE_PER_LOOK * self._took_s * 1_000), PAUSE_MS_MAX)
        self._held_until_there, self._took_s, self._after = 0, 0.0, _FIRST
        self.alarm.set_due(self._shard.clock_ms + max(self._interval_ms, pause_ms))

    def _ask(self, question: Callable[[View], Answer]) -> Answer:
        """Ask the state of the shard, and count how long that took."""
        began_s = time.monotonic()
        answer = question(self._shard.view)
        self._took_s += time.monotonic() - began_s
        return answer

    async def _trim(self, info: QueueInfo) -> int:
        """Trim one queue as far as it may be now; return how many messages a group holds."""
        topic, queue, first_offset = info.topic, info.queue, info.first_offset
        while True:
            until = self._ask(
                lambda view: lookup.trim_until(view, topic, queue, self._shard.clock_ms, self._batches_max)
            )
            if until <= first_offset or self._ask(lambda view: lookup.is_held(view, topic, queue)):
                return max(until - first_offset, 0)
            command = TrimQueue(topic, info.topic_id, queue, until, self._batches_max)
            result = await self._cluster.require(self._shard, command)
            if not isinstance(result, QueueTrimmed):
                return 0
            self.trimmed_batches += result.removed
            first_offset = result.first_offset
            if result.removed < self._batches_max:
                return max(until - first_offset, 0)


class Retention:
    """Retention by time and by bytes, for every shard that this node leads."""

    def __init__(self, cluster: Cluster, interval_ms: int, batches_max: int) -> None:
        self._shards = [ShardRetention(cluster, shard, interval_ms, batches_max) for shard in cluster.shards.values()]
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def trimmed_batches(self) -> int:
        """Batches trimmed since the start."""
        return sum(each.trimmed_batches for each in self._shards)

    @property
    def held(self) -> dict[int, int]:
        """By shard that this node leads, messages past their retention that a group has not done with."""
        return {each.number: each.held for each in self._shards if each.held is not None}

    def start(self) -> None:
        """Begin to look."""
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(each.run()) for each in self._shards]

    def stop(self) -> None:
        """Look no more."""
        for task in self._tasks:
            task.cancel()
        for each in self._shards:
            each.alarm.close()
