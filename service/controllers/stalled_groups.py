"""Finds producer groups that answer no checks, and lagging consumer groups without consumers.

The metrics and the node's report read the result of the last scan.
"""

import asyncio
from heapq import nlargest

import structlog

from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.admin.cluster.nodes import StalledGroup
from tallymq.service.core.admin.groups.group_lags import GroupLags
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.presence import KEEP_ALIVE_S, Usage
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.host import Shard
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.transactions.producers import Producers
from tallymq.service.core.transactions.shard_checks import FOREVER_MS
from tallymq.service.observability.metrics import Metrics, Samples
from tallymq.service.observability.traffic import Traffic
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.queries import lookup

INTERVAL_MS, INTERVAL_MS_MAX = 15_000, 120_000
PAUSE_FACTOR = 50
"""The pause is this multiple of a scan's duration, within those bounds, so that scanning stays a small load."""
SHOWN_MAX = 100
"""Groups of each kind that are reported. If there are more, those that have stalled for longest are kept."""
HALVES_READ = 16
"""Half batches read from the head of each check queue."""
ANSWER_S = 5.0
ABSENT_MS_MIN = int(1.5 * KEEP_ALIVE_S * 1_000)
"""A consumer that polls, or is behind a gateway, is seen only now and then."""

log = structlog.get_logger("tallymq.service.controllers.stalled_groups")


class StalledGroups:
    """Scans the check queues of the led shards. On the metadata leader it also asks every node about consumers."""

    def __init__(
        self,
        cluster: Cluster,
        producers: Producers,
        lags: GroupLags,
        router: Router,
        metrics: Metrics,
        traffic: Traffic,
    ) -> None:
        self._cluster = cluster
        self._producers = producers
        self._lags = lags
        self._router = router
        self._traffic = traffic
        self.alarm = Alarm(cluster.now_ms, self.refresh, log)
        self._silent_ms: dict[str, int] = {}
        """Since when the checks of each producer group have gone unanswered, in shard time."""
        self._idle_ms: dict[str, int] = {}
        """When each lagging group last had a consumer, in shard time."""
        self.silent_producers: list[StalledGroup] = []
        self.idle_consumers: list[StalledGroup] = []
        metrics.gauge(
            "tallymq_producer_group_unanswered_seconds",
            "How long a producer group has left checks unanswered",
            lambda: _samples(self.silent_producers),
        )
        metrics.gauge(
            "tallymq_group_without_consumers_seconds",
            "How long a group with unfinished messages has had no consumer",
            lambda: _samples(self.idle_consumers),
        )

    async def refresh(self) -> None:
        """Scan once, in time slices."""
        began_ms = self._cluster.now_ms()
        found: dict[str, int] = {}
        for shard in self._cluster.led():
            await self._find_silent(shard, found)
        took_ms = self._cluster.now_ms() - began_ms
        # Checks reorder a queue, so the next scan may see only younger half batches of the same outage.
        self._silent_ms = {group: min(ms, self._silent_ms.get(group, ms)) for group, ms in found.items()}
        self.silent_producers = self._longest(self._silent_ms)
        self._idle_ms = await self._find_idle()
        self.idle_consumers = self._longest(self._idle_ms)
        self.alarm.set_due(self._cluster.now_ms() + min(max(INTERVAL_MS, PAUSE_FACTOR * took_ms), INTERVAL_MS_MAX))

    async def _find_silent(self, shard: Shard, found: dict[str, int]) -> None:
        after = None
        while shard.is_leader and lookup.in_doubt_total(shard.view):
            if not (page := lookup.check_queues(shard.view, after, 1)):
                return
            after = group, _ = page[0].producer_group, page[0].principal
            for half in lookup.check_queue_due(shard.view, *after, FOREVER_MS, HALVES_READ):
                if since_ms := _unanswered_since_ms(half, self._producers.has(after), shard.clock_ms):
                    found[group] = min(since_ms, found.get(group, since_ms))
                    # A new leader has seen no message of the group, but its flow belongs on the dependency map.
                    self._traffic.stored.add((group, half.topic), 0)
            await self._cluster.query_slice.pause()

    async def _find_idle(self) -> dict[str, int]:
        """Return when the lagging groups that have no consumer now last had one, as far as the nodes remember."""
        names = sorted({lag.group for lag in self._lags.shown})
        if not names:
            return {}
        metadata = self._cluster.metadata
        nodes = {self._cluster.node, *metadata.voters, *metadata.learners}
        replies = await asyncio.gather(*(self._ask(node, names) for node in nodes))
        # The consumers of a node that is down move away.
        answers = [each for each in replies if isinstance(each, Usage)]
        now_ms, found = self._cluster.clock_ms, {}
        for name in names:
            seen = [each.idle_ms[name] for each in answers if name in each.idle_ms]
            if not seen:
                # The group may be new, so its time begins with the first scan that found it lagging.
                found[name] = self._idle_ms.get(name, self._lags.scanned_ms)
            elif min(seen) > ABSENT_MS_MIN:
                found[name] = now_ms - min(seen)
        # A group that still had a consumer after the scan may have caught up.
        return {name: seen_ms for name, seen_ms in found.items() if seen_ms <= self._lags.scanned_ms}

    async def _ask(self, node: str, names: list[str]) -> Usage | Refused:
        try:
            return await self._router.at(node, ANSWER_S)(Messaging.group_usage, SYSTEM, names)
        except Refused as refused:
            return refused

    def _longest(self, since_ms: dict[str, int]) -> list[StalledGroup]:
        now_ms = self._cluster.clock_ms
        groups = [StalledGroup(group, max(now_ms - ms, 0)) for group, ms in since_ms.items()]
        return nlargest(SHOWN_MAX, groups, key=lambda each: each.duration_ms)


def _unanswered_since_ms(half: HalfInfo, has_producers: bool, now_ms: int) -> int:
    """Return since when a half batch's checks have gone unanswered, or 0. One check may just be in flight."""
    if half.unanswered > (1 if has_producers else 0):
        return half.last_check_ms if half.unknown else half.first_check_ms
    # Without producers, checks are counted slowly, so a long queue has overdue half batches without any.
    return half.next_check_ms if not has_producers and half.next_check_ms <= now_ms else 0


def _samples(groups: list[StalledGroup]) -> Samples:
    return [({"group": each.group}, each.duration_ms / 1_000) for each in groups]
