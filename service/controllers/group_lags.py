"""How far consumer groups are behind: looked at by the leader of the metadata shard, in the copies of all shards.

One node that adds a topic's queues up shows each group once, and what a group never began counts as well. A group is
behind by its oldest message that is not done with: by their number alone, one that works hard looks like one that is
stuck.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from heapq import nlargest

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.observability.logs import LogThrottle
from tallymq.service.peers.replica_queries import group_floors, group_lags
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.queries import lookup

INTERVAL_MS = 15_000
"""Pause between looks: a scrape costs nothing of them."""
INTERVAL_MS_MAX = 120_000
PAUSE_PER_LOOK = 50
"""The pause is so many times as long as the look, up to the longest: looking must not become the node's main work."""
SHOWN_MAX = 100
"""Groups on topics; of more, those that are behind for longest."""
PAGE = 100
GROUPS_AT_ONCE = 256
"""Looked at on one queue in one turn of the loop: a topic may have one for each process that reads it."""

log = structlog.get_logger("tallymq.service.controllers.group_lags")


@dataclass(frozen=True, order=True)
class GroupLag:
    """A group on a topic: how old the oldest message is that it has not done with, and how many there are."""

    age_ms: int
    messages: int
    group: str
    topic: str


class GroupLags:
    """Looks now and then, while this node leads the metadata shard."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._alarm = Alarm(lambda: cluster.metadata.clock_ms)
        self._shown: list[GroupLag] = []
        self._unknown = LogThrottle()

    @property
    def shown(self) -> list[GroupLag]:
        """As of the last look, the longest behind first; none where another node looks."""
        return self._shown if self._cluster.metadata.is_leader else []

    def start(self) -> None:
        """Begin to look."""
        self._alarm.start(self.look, log)

    def stop(self) -> None:
        """Look no more."""
        self._alarm.close()

    async def look(self) -> None:
        """Look at all topics, with a turn of the loop for others after each queue."""
        shown: list[GroupLag] = []
        after = ""
        metadata = self._cluster.metadata
        began_ms = metadata.clock_ms
        while metadata.is_leader and (page := lookup.topics(metadata.view, after, PAGE)):
            for topic in page:
                shown = nlargest(SHOWN_MAX, shown + await self._lags_of(topic))
            after = page[-1].name
        self._shown = shown
        now_ms = metadata.clock_ms
        pause_ms = min(max(INTERVAL_MS, PAUSE_PER_LOOK * (now_ms - began_ms)), INTERVAL_MS_MAX)
        self._alarm.set_due(now_ms + pause_ms)

    async def _lags_of(self, topic: TopicInfo) -> list[GroupLag]:
        """Return the groups that are behind on a topic, but for queues on shards that nobody can be asked about."""
        floors_of: dict[int, dict[str, int]] = {}
        for queue, number in enumerate(topic.queue_shards):
            with self._told(topic, queue):
                shard = self._cluster.shards[number]
                floors_of[queue] = await self._cluster.query(group_floors, shard, topic.name, queue)
            await asyncio.sleep(0)
        messages = dict.fromkeys((group for floors in floors_of.values() for group in floors), 0)
        age_ms = dict(messages)
        groups = [*messages]
        for queue, floors in floors_of.items():
            shard = self._cluster.shards[topic.queue_shards[queue]]
            clock_ms = shard.clock_ms
            for first in range(0, len(groups), GROUPS_AT_ONCE):
                # Of whoever reads another queue of the topic, what lies on one that it never began counts as well.
                some = {group: floors.get(group, 0) for group in groups[first : first + GROUPS_AT_ONCE]}
                with self._told(topic, queue):
                    for group, lag in (await self._cluster.query(group_lags, shard, topic, queue, some)).items():
                        messages[group] += lag.messages
                        age_ms[group] = max(age_ms[group], clock_ms - lag.visible_ms)
                await asyncio.sleep(0)
        return [GroupLag(age_ms[group], count, group, topic.name) for group, count in messages.items() if count]

    @contextmanager
    def _told(self, topic: TopicInfo, queue: int) -> Iterator[None]:
        """Go on without a queue that nobody can be asked about, and say so: groups are further behind than is shown."""
        try:
            yield
        except Refused as refused:
            if times := self._unknown.count(1, self._cluster.metadata.clock_ms):
                log.warning("group lags are incomplete", topic=topic.name, queue=queue, why=str(refused), times=times)
