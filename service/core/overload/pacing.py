"""Holds back leases: to keep a group's rate, and under overload to slow consumers that read a backlog."""

import asyncio
from collections.abc import Callable
from time import monotonic
from typing import NamedTuple

from tallymq.proto.broker_logic.limits import GroupLimits, Rates, rates_of
from tallymq.proto.broker_logic.validation import RECORDS_MAX
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.overload.admission import led_share
from tallymq.service.core.overload.policy import OverloadPolicy
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.model.outcomes import LeasedSpan
from tallymq.txn.model.types import TopicClass
from tallymq.txn.queries import lookup

BACKLOG_AGE_MS = 30_000
"""A consumer reads a backlog if its first deliveries are older than this."""
BACKLOG_PAUSE_S = 0.5
"""Under overload, such a group gets one lease per queue in this time."""
RATES_CACHED_MAX = 100_000


class Position(NamedTuple):
    """A group on a queue."""

    shard: int
    topic: str
    queue: int
    group: str


class Pacing:
    """Its state outlives dispatchers, which a fetch creates anew. `wake` is called when a position may lease again."""

    def __init__(
        self, cluster: Cluster, metrics: Metrics, policy: OverloadPolicy, wake: Callable[[Position], None]
    ) -> None:
        self._wake = wake
        self._cluster = cluster
        self._metrics = metrics
        self._policy = policy
        self._limits = GroupLimits()
        self._rates: dict[tuple[str, str], Rates] = {}
        self._throttled: dict[str, dict[Position, None]] = {}
        self._slowed: set[Position] = set()

    def metadata_changed(self) -> None:
        """Forget the cached rates."""
        self._rates.clear()

    def allowance(self, position: Position) -> int:
        """Return how many messages may be leased now. After 0, `wake` follows."""
        if position in self._slowed:
            return 0
        rates = self._rates.get((position.group, position.topic))
        if rates is None:
            rates = self._read_rates(position)
        if not rates:
            return RECORDS_MAX
        records, wait_s = self._limits.allowance(rates, self._share(position), monotonic())
        if not records:
            if position.group not in self._throttled:
                asyncio.get_running_loop().call_later(wait_s, self._wake_group, position.group)
            self._throttled.setdefault(position.group, {})[position] = None
        return records

    def count(self, position: Position, records: int) -> None:
        """Count messages that are about to be leased, or with a negative number those that were not found."""
        if rates := self._rates.get((position.group, position.topic)):
            self._limits.count(rates, self._share(position), records, monotonic())

    def leased(self, position: Position, newest: LeasedSpan) -> None:
        """Under overload, pause a position whose lease came from a backlog. Critical topics are exempt."""
        if not self._policy.stage or newest.attempt > 1 or position in self._slowed:
            return
        topic = self._cluster.find_topic(position.topic)
        is_backlog = self._cluster.shards[position.shard].clock_ms - newest.visible_ms > BACKLOG_AGE_MS
        if is_backlog and topic is not None and topic.options.topic_class != TopicClass.CRITICAL:
            self._slowed.add(position)
            self._metrics.backlog_reads_slowed.inc()
            asyncio.get_running_loop().call_later(BACKLOG_PAUSE_S, self._resume, position)

    def _read_rates(self, position: Position) -> Rates:
        if len(self._rates) >= RATES_CACHED_MAX:
            self._rates.clear()
        rates = rates_of(lookup.group(self._cluster.metadata.view, position.group), position.topic)
        self._rates[position.group, position.topic] = rates
        return rates

    def _share(self, position: Position) -> float:
        topic = self._cluster.find_topic(position.topic)
        return 1.0 if topic is None else led_share(self._cluster, topic)

    def _resume(self, position: Position) -> None:
        self._slowed.discard(position)
        self._wake(position)

    def _wake_group(self, group: str) -> None:
        # In the order in which they began to wait, so that a queue with a long backlog does not starve the others.
        for position in self._throttled.pop(group):
            self._wake(position)
