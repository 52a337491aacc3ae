"""The part of a lag scan that tells a planned wait from a delay.

A message is old, but not overdue, while its handler has put it off, or a pause or a rate limit holds its group back.
"""

from collections.abc import Mapping, Sequence
from heapq import heappush, heappushpop
from typing import NamedTuple

from tallymq.proto.broker_logic.lag import GroupLag
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import Lag, groups_overdue
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.queries.unfinished import Overdue

SHOWN_MAX = 100


class OverdueGroup(NamedTuple):
    """A group on a topic. `error` is the last error of one of its oldest due messages, if there is any."""

    overdue_ms: int
    group: str
    topic: str
    error: str = ""
    has_planned_wait: bool = False
    """Whether its oldest message is in a planned wait, or its age is still the result of one."""
    throttled_ms: int = 0
    """What `overdue_ms` would be if the group's rate limit did not excuse it."""


class OverdueScan:
    """One scan. For each topic, call `read_queue` for its queues, and then `finish` for its groups."""

    def __init__(self, cluster: Cluster, previous: Sequence[OverdueGroup], elapsed_ms: int) -> None:
        self._cluster = cluster
        # Once a planned wait ends, the messages behind it look as overdue as they are old.
        self._limits_ms = {
            (each.group, each.topic): each.overdue_ms + max(elapsed_ms, 0) for each in previous if each.has_planned_wait
        }
        self._open: dict[tuple[str, str], OverdueGroup] = {}
        self._most_overdue: list[OverdueGroup] = []

    async def read_queue(self, shard: Shard, topic: TopicInfo, queue: int, lags: Mapping[str, Lag]) -> None:
        """Note what is overdue for the groups that lag on a queue. Raises Refused."""
        cluster = self._cluster
        clock_ms = shard.clock_ms
        found: dict[str, Overdue] = await cluster.query(groups_overdue, shard, topic, queue, [*lags])
        for group, overdue in found.items():
            known = self._open.get((group, topic.name), OverdueGroup(0, group, topic.name))
            overdue_ms = max(known.overdue_ms, clock_ms - overdue.since_ms)
            self._open[group, topic.name] = known._replace(overdue_ms=overdue_ms, error=known.error or overdue.error)

    def finish(self, lag: GroupLag, *, is_throttled: bool) -> int:
        """Return for how long a group has had an overdue message on a topic. `is_throttled`: it is at its limit."""
        pair = lag.group, lag.topic
        found = self._open.pop(pair, OverdueGroup(0, *pair))
        overdue_ms = min(found.overdue_ms, self._limits_ms.get(pair, found.overdue_ms), max(lag.age_ms, 0))
        if lag.paused:
            overdue_ms = 0
        elif is_throttled and not found.error:
            found = found._replace(throttled_ms=found.overdue_ms)
            overdue_ms = 0
        found = found._replace(overdue_ms=overdue_ms, has_planned_wait=overdue_ms < lag.age_ms)
        (heappush if len(self._most_overdue) < SHOWN_MAX else heappushpop)(self._most_overdue, found)
        return overdue_ms

    def result(self, shown: Sequence[GroupLag]) -> list[OverdueGroup]:
        """Return the most overdue groups, and those of the reported lags, most overdue first."""
        found = {(each.group, each.topic): each for each in self._most_overdue}
        for lag in shown:
            overdue_ms = lag.overdue_ms or 0
            own = OverdueGroup(overdue_ms, lag.group, lag.topic, has_planned_wait=overdue_ms < lag.age_ms)
            found.setdefault((lag.group, lag.topic), own)
        return sorted(found.values(), reverse=True)
