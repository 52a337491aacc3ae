"""Tells the pollers of other nodes and gateways when a fetch from this node may find something new."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from tallymq.proto.broker_logic.validation import WAIT_MS_MAX, check_range
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tallymq.txn.model.types import ALL_METADATA, MetadataChanged


class _Watch(NamedTuple):
    group: str
    shards: Sequence[int]


class Watches:
    """The open watches of one node, by topic. A watch leases nothing, and may end although nothing has changed."""

    def __init__(self, cluster: Cluster, draining: Draining) -> None:
        self._cluster = cluster
        self._draining = draining
        self._open: dict[str, dict[asyncio.Future[None], _Watch]] = {}

    def count(self, group: str) -> int:
        """Return how many pollers of a group wait here."""
        return sum(watch.group == group for watches in self._open.values() for watch in watches.values())

    async def wait(self, group: str, topic: str, shards: Sequence[int], wait_ms: int) -> None:
        """Wait until a queue of the topic on `shards` may have new messages for the group, or `wait_ms` has passed.

        Raises Refused unless this node leads all the shards. The watch is registered before the first suspension, so it
        sees every message that a later fetch could miss.
        """
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        self._draining.check()
        for shard in map(self._cluster.shard_of_handle, shards):
            if not shard.is_leader:
                raise self._cluster.not_leader(shard)
        news = asyncio.get_running_loop().create_future()
        watches = self._open.setdefault(topic, {})
        watches[news] = _Watch(group, shards)
        try:
            with Tasks() as tasks:
                await tasks.until_first(self._draining, news, timeout_s=wait_ms / 1_000)
        finally:
            del watches[news]
            if not watches:
                del self._open[topic]

    def grew(self, shard: int, topic: str, group: str) -> None:
        """End the watches of one group, or of all groups if `group` is empty, on a shard with new messages."""
        if topic in self._open:
            for news, watch in self._open[topic].items():
                if shard in watch.shards and group in ("", watch.group) and not news.done():
                    news.set_result(None)

    def end_group(self, shard: int, group: str) -> None:
        """End a group's watches on a shard, because its options changed."""
        for topic in self._open:
            self.grew(shard, topic, group)

    def metadata_changed(self, changed: MetadataChanged) -> None:
        """End the watches of changed topics and groups.

        Other watches continue, because each ended watch causes a fetch.
        """
        topics, groups = set(changed.topics), set(changed.groups)
        for topic, watches in self._open.items():
            for news, watch in watches.items():
                if (changed.everything or topic in topics or watch.group in groups) and not news.done():
                    news.set_result(None)

    def end_all(self) -> None:
        """End all watches, because leaders have changed."""
        self.metadata_changed(ALL_METADATA)
