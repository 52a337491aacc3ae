"""Finds the topics that take the most space on this node. It needs no leader, and no write."""

from __future__ import annotations

import asyncio
import heapq
from collections import Counter
from dataclasses import dataclass

from tallymq.service.core.cluster import Cluster
from tallymq.txn.model.answers import QueueInfo
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup, quotas, retention

TOPICS_MAX = 3
PAGE = 100
CACHED_MS = 2_000


@dataclass
class TopicSpace:
    """A topic's replicas on this node. The fields are those of `TopicSpace` in proto/admin.proto."""

    topic: str
    retention_ms: int
    size_bytes: int = 0
    delayed: int = 0
    in_doubt: int = 0
    slowest_group: str = ""
    unfinished: int = 0


class LargestTopics:
    """Scans all local queues. Callers share one scan."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._scanning = asyncio.Lock()
        self._found: list[TopicSpace] = []
        self._stale_ms = 0

    async def find(self) -> list[TopicSpace]:
        """Return the largest topics, largest first."""
        async with self._scanning:
            if self._cluster.now_ms() >= self._stale_ms:
                self._found = await self._scan()
                self._stale_ms = self._cluster.now_ms() + CACHED_MS
            return self._found

    async def _scan(self) -> list[TopicSpace]:
        topics: dict[str, TopicSpace] = {}
        queues: list[tuple[View, QueueInfo]] = []
        for shard in self._cluster.held():
            after = "", 0
            while page := lookup.queues(shard.view, *after, PAGE):
                for queue in page:
                    _add(topics.setdefault(queue.topic, TopicSpace(queue.topic, queue.retention_ms)), shard.view, queue)
                    queues.append((shard.view, queue))
                after = page[-1].topic, page[-1].queue
                await self._cluster.query_slice.pause()
        used = [each for each in topics.values() if each.size_bytes or each.in_doubt]
        largest = heapq.nlargest(TOPICS_MAX, used, key=lambda each: each.size_bytes)
        for space in largest:
            unfinished = Counter[str]()
            for view, queue in queues:
                if queue.topic == space.topic:
                    unfinished += retention.unfinished(view, queue)
                    await self._cluster.query_slice.pause()
            if unfinished:
                space.slowest_group, space.unfinished = unfinished.most_common(1)[0]
        return largest


def _add(space: TopicSpace, view: View, queue: QueueInfo) -> None:
    space.size_bytes += quotas.stored_bytes(view, queue)
    if queue.delayed and not quotas.is_counted(view):
        space.size_bytes += quotas.delayed_bytes(view, queue)
    space.delayed += queue.delayed
    space.in_doubt += queue.in_doubt
