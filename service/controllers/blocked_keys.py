"""Finds keys whose decided messages have long waited behind a transaction in doubt.

A key is named by that transaction, not by its bytes: those may be personal data, and the report needs no right to read
messages.
"""

from heapq import nlargest

import structlog

from tallymq.proto.broker_logic.model import encode_id
from tallymq.service.core.admin.cluster.nodes import BlockedKey
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.observability.metrics import Metrics, Samples
from tallymq.txn.queries import lookup
from tallymq.txn.queries.blocked_keys import blocking_record

INTERVAL_MS = 15_000
BLOCKED_MS_MIN = 60_000
PAGE = 16
HALVES_MAX = 1_024
"""How many of a shard's oldest half batches in doubt are examined."""
SHOWN_MAX = 100

log = structlog.get_logger("tallymq.service.controllers.blocked_keys")


class BlockedKeys:
    """Scans the led shards. The metrics and the node's report read `found`, which has one key for each topic."""

    def __init__(self, cluster: Cluster, metrics: Metrics) -> None:
        self._cluster = cluster
        self.alarm = Alarm(cluster.now_ms, self.scan, log)
        self.found: list[BlockedKey] = []
        text = "Age of a topic's oldest transaction in doubt that blocks a key"
        metrics.gauge("tallymq_key_blocked_seconds", text, self._samples)

    async def scan(self) -> None:
        """Scan once, in time slices."""
        by_topic: dict[str, BlockedKey] = {}
        for shard in self._cluster.led():
            if lookup.in_doubt_total(shard.view):
                await self._scan_shard(shard, by_topic)
        self.found = nlargest(SHOWN_MAX, by_topic.values(), key=lambda each: each.duration_ms)
        self.alarm.set_due(self._cluster.now_ms() + INTERVAL_MS)

    async def _scan_shard(self, shard: Shard, by_topic: dict[str, BlockedKey]) -> None:
        after = 0, 0
        for _ in range(HALVES_MAX // PAGE):
            if not shard.is_leader or not (page := lookup.halves(shard.view, after, in_doubt_only=True, limit=PAGE)):
                return
            for half in page:
                after, age_ms = (half.index, half.batch), shard.clock_ms - half.prepared_ms
                if age_ms < BLOCKED_MS_MIN or not shard.is_leader:
                    return
                is_oldest = half.topic not in by_topic or age_ms > by_topic[half.topic].duration_ms
                if is_oldest and (record := blocking_record(shard.view, half)) is not None:
                    transaction_id = encode_id(half.instance, half.sequence, half.first_position + record)
                    by_topic[half.topic] = BlockedKey(half.topic, transaction_id, age_ms, half.producer_group)
                await self._cluster.query_slice.pause()

    def _samples(self) -> Samples:
        return [({"topic": each.topic}, each.duration_ms / 1_000) for each in self.found]
