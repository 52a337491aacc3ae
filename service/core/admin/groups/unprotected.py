"""Finds the consumer groups that retention does not wait for, because they have no position."""

from dataclasses import dataclass
from heapq import nsmallest

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.queries.replica_queries import group_pages
from tallymq.txn.consumption.group_options import has_settings
from tallymq.txn.consumption.provisional import held_topics
from tallymq.txn.model.answers import GroupInfo


@dataclass(frozen=True, order=True)
class UnprotectedGroup:
    """A group without a position on a topic that it has settings for or, if `topic` is empty, on any topic."""

    group: str
    topic: str


class UnprotectedScan:
    """One scan: read the groups, and then note every position that the shards have."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._candidates: set[UnprotectedGroup] = set()

    async def read_groups(self) -> None:
        """Read the groups of the metadata shard, if this node leads it."""
        metadata = self._cluster.metadata
        for page in group_pages(metadata) if metadata.is_leader else ():
            for info in filter(None, (record.info for record in page)):
                self._candidates.update(UnprotectedGroup(info.name, topic) for topic in self._expected_topics(info))
                await self._cluster.query_slice.pause()

    def note_position(self, group: str, topic: str) -> None:
        """Note that a group holds the messages of a topic."""
        self._candidates -= {UnprotectedGroup(group, topic), UnprotectedGroup(group, "")}

    def first(self, limit: int) -> list[UnprotectedGroup]:
        """Return the first unprotected groups by name."""
        return nsmallest(limit, self._candidates)

    def _expected_topics(self, info: GroupInfo) -> set[str]:
        """Return the topics on which only a position protects a group. The empty name stands for any topic."""
        settings = filter(has_settings, info.options)
        named = {policy.topic for policy in info.policies} | {each.topic for each in settings if each.topic}
        if not named:
            return {""}
        return {topic for topic in named.difference(held_topics(info.options)) if self._cluster.find_topic(topic)}
