"""Finds the topics on which a group with consumers does nothing: it acknowledges nothing there, or does not read them.

Each topic is judged by itself, because the handlers of a service share its group. The scan runs on the metadata leader,
on the result of the last lag scan. The metrics and the node's report read `found` and `unread`.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from heapq import nlargest

import structlog

from tallymq.service.controllers.stalled_groups import ABSENT_MS_MIN, ANSWER_S, INTERVAL_MS, SHOWN_MAX
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.admin.cluster.nodes import StalledConsumers, UnreadTopic
from tallymq.service.core.admin.groups.group_lags import GroupLags
from tallymq.service.core.admin.groups.overdue import OverdueGroup
from tallymq.service.core.admin.groups.rate_limits import HOUR_MS
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.leases import Leases, TopicActivity
from tallymq.service.core.consume.presence import Usage
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.messaging import Messaging
from tallymq.service.observability.metrics import Metrics
from tallymq.service.observability.traffic import Pair
from tallymq.txn.consumption.group import on_topic
from tallymq.txn.consumption.group_options import is_paused, options_of
from tallymq.txn.model.answers import GroupInfo
from tallymq.txn.queries import lookup

STALLED_MS_MIN = 60_000

log = structlog.get_logger("tallymq.service.controllers.stalled_consumers")


class StalledConsumerScan:
    """Asks every node about the consumers and the acknowledgements of the groups that lag."""

    def __init__(self, cluster: Cluster, lags: GroupLags, router: Router, metrics: Metrics) -> None:
        self._cluster = cluster
        self._lags = lags
        self._router = router
        self.alarm = Alarm(cluster.now_ms, self.scan, log)
        self._excused_ms: dict[Pair, int] = {}
        """When each lagging pair was last seen paused or without consumers. It cannot have stalled for longer."""
        self._unread_ms: dict[Pair, int] = {}
        """Since when each lagging pair has had no consumer."""
        self.found: list[StalledConsumers] = []
        self.unread: list[UnreadTopic] = []
        metrics.gauge(
            "tallymq_group_stalled_seconds",
            "How long a group with due messages and consumers has acknowledged nothing",
            lambda: [({"group": each.group}, each.duration_ms / 1_000) for each in self.found],
        )
        metrics.gauge(
            "tallymq_group_topic_unread_seconds",
            "How long a group with consumers has had none on a topic with unfinished messages",
            lambda: [({"group": each.group, "topic": each.topic}, each.duration_ms / 1_000) for each in self.unread],
        )

    async def scan(self) -> None:
        """Scan once."""
        lagging = {(each.group, each.topic): each for each in self._lags.overdue}
        usages, activities = await self._ask_all([*lagging]) if lagging else ([], {})
        now_ms = self._cluster.now_ms()
        present = {group for usage in usages for group, ms in usage.idle_ms.items() if ms <= ABSENT_MS_MIN}
        self._unread_ms = {
            pair: self._unread_ms.get(pair, now_ms - activity.since_consumer_ms)
            for pair, activity in activities.items()
            if activity.since_consumer_ms > ABSENT_MS_MIN
        }
        self._excused_ms = {pair: ms for pair, ms in self._excused_ms.items() if pair in lagging}
        stalled, unread = [], []
        for pair, lag in lagging.items():
            group = lookup.group(self._cluster.metadata.view, lag.group)
            if group is None or lag.group not in present:
                # `stalled_groups` reports a group without any consumer.
                self._excused_ms[pair] = now_ms
            elif pair in self._unread_ms:
                self._excused_ms[pair] = now_ms
                duration_ms = now_ms - self._unread_ms[pair]
                # A consumer that was still there after the lag scan may have caught up.
                is_lag_current = duration_ms >= self._cluster.metadata.clock_ms - self._lags.scanned_ms
                if is_lag_current and duration_ms >= _patience_ms(group, lag.topic):
                    unread.append(UnreadTopic(lag.group, lag.topic, duration_ms))
            elif is_paused(group, lag.topic):
                self._excused_ms[pair] = now_ms
            elif stall := self._stall(group, lag, activities[pair], now_ms):
                stalled.append(stall)
        self.found = _one_for_each_group(stalled)
        self.unread = nlargest(SHOWN_MAX, unread, key=lambda each: each.duration_ms)
        self.alarm.set_due(now_ms + INTERVAL_MS)

    def _stall(
        self, group: GroupInfo, lag: OverdueGroup, activity: TopicActivity, now_ms: int
    ) -> StalledConsumers | None:
        """Return the stall on a topic that has consumers and is not paused, if there is one."""
        unexcused_ms = now_ms - self._excused_ms.get((lag.group, lag.topic), -HOUR_MS)
        duration_ms = min(activity.since_acknowledgement_ms, max(lag.overdue_ms, lag.throttled_ms), unexcused_ms)
        # A handler that fails is not merely slow, however long its lease is.
        patience_ms = STALLED_MS_MIN if lag.error else _patience_ms(group, lag.topic)
        if duration_ms < patience_ms + _spacing_ms(group, lag.topic):
            return None
        return StalledConsumers(lag.group, duration_ms, lag.topic, lag.error)

    async def _ask_all(self, pairs: list[Pair]) -> tuple[list[Usage], Mapping[Pair, TopicActivity]]:
        """Return each node's usage of the groups, and each pair's latest activity on any node."""
        metadata = self._cluster.metadata
        nodes = sorted({self._cluster.node, *metadata.voters, *metadata.learners})
        replies = await asyncio.gather(*(self._ask(node, pairs) for node in nodes))
        # The shards of a node that is down move, and its consumers with them.
        answers = [each for each in replies if not isinstance(each, Refused)]
        latest = {
            pair: TopicActivity(
                min(activities[number].since_consumer_ms for _, activities in answers),
                min(activities[number].since_acknowledgement_ms for _, activities in answers),
            )
            for number, pair in enumerate(pairs if answers else ())
        }
        return [usage for usage, _ in answers], latest

    async def _ask(self, node: str, pairs: list[Pair]) -> tuple[Usage, list[TopicActivity]] | Refused:
        call = self._router.at(node, ANSWER_S)
        groups = sorted({group for group, _ in pairs})
        try:
            usage = await call(Messaging.group_usage, SYSTEM, groups)
            return usage, await call(Leases.topic_activity, SYSTEM, pairs)
        except Refused as refused:
            return refused


def _patience_ms(group: GroupInfo, topic: str) -> int:
    """Return how long a handler may show no sign of progress. A group states with its lease that it needs longer."""
    return max(STALLED_MS_MIN, on_topic(group, topic).lease_ms)


def _spacing_ms(group: GroupInfo, topic: str) -> int:
    """Return the longest pause between two messages that a rate limit causes."""
    rates = [options_of(group, scope).max_rate_per_hour for scope in ("", topic)]
    return max((HOUR_MS // rate for rate in rates if rate), default=0)


def _one_for_each_group(stalled: Sequence[StalledConsumers]) -> list[StalledConsumers]:
    """Return the longest stall of each group, preferably one with an error, which names the group's other stalls."""
    by_group: dict[str, list[StalledConsumers]] = {}
    for each in sorted(stalled, key=lambda each: (not each.error, -each.duration_ms)):
        by_group.setdefault(each.group, []).append(each)
    named = [replace(first, other_topics=[each.topic for each in rest]) for first, *rest in by_group.values()]
    return nlargest(SHOWN_MAX, named, key=lambda each: each.duration_ms)
