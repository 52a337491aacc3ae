"""Finds the topics that take the most space on this node. It needs no leader, and no write."""

import asyncio
import heapq
from collections import Counter
from dataclasses import dataclass

from tallymq.service.core.cluster import Cluster
from tallymq.txn.model.answers import QueueInfo
from tallymq.txn.model.types import View
from tallymq.txn.queries import dead_letter_space, lookup, quotas, retention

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
    dead_letter_group: str = ""
    dead_letters: int = 0
    dead_letter_bytes: int = 0
    outside_queues_bytes: int = 0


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
                    await self._cluster.query_slice.pause()
                after = page[-1].topic, page[-1].queue
        used = [each for each in topics.values() if each.size_bytes or each.in_doubt]
        largest = heapq.nlargest(TOPICS_MAX, used, key=lambda each: each.size_bytes)
        for space in largest:
            await self._name_groups(space, [(view, queue) for view, queue in queues if queue.topic == space.topic])
        return largest

    async def _name_groups(self, space: TopicSpace, queues: list[tuple[View, QueueInfo]]) -> None:
        """Find the group with the most unfinished messages, and the one whose dead letters are the largest."""
        unfinished = Counter[str]()
        dead_letters = Counter[str]()
        dead_letter_bytes = Counter[str]()
        for view, queue in queues:
            unfinished += retention.unfinished(view, queue)
            for each in dead_letter_space.of_queue(view, queue):
                dead_letters[each.group] += each.messages
                dead_letter_bytes[each.group] += each.shared_bytes + each.own_bytes
            await self._cluster.query_slice.pause()
        if unfinished:
            space.slowest_group, space.unfinished = unfinished.most_common(1)[0]
        if dead_letter_bytes:
            space.dead_letter_group, space.dead_letter_bytes = dead_letter_bytes.most_common(1)[0]
            space.dead_letters = dead_letters[space.dead_letter_group]


def _add(space: TopicSpace, view: View, queue: QueueInfo) -> None:
    outside_bytes = _outside_bytes(view, queue)
    space.size_bytes += queue.record_bytes + outside_bytes
    space.outside_queues_bytes += outside_bytes
    space.delayed += queue.delayed
    space.in_doubt += queue.in_doubt


def _outside_bytes(view: View, queue: QueueInfo) -> int:
    """Return the size of what a queue stores besides its visible messages."""
    dead_letters = [*dead_letter_space.of_queue(view, queue)]
    if quotas.is_counted(view):
        # A quota charges for a dead letter and also for its message, but the disk has them once.
        twice_bytes = sum(each.shared_bytes for each in dead_letters)
        return max(quotas.stored_bytes(view, queue) - queue.record_bytes - twice_bytes, 0)
    delayed_bytes = quotas.delayed_bytes(view, queue) if queue.delayed else 0
    return delayed_bytes + sum(each.own_bytes for each in dead_letters)
