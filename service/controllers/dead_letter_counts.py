"""Counts the dead letters on the shards that this node leads, for the metrics. A scrape reads the last result."""

import asyncio
from collections import Counter

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.queries.replica_queries import POSITIONS_AT_ONCE
from tallymq.service.observability.metrics import Samples
from tallymq.service.observability.traffic import PAIRS_MAX
from tallymq.txn.model import keys
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import CursorState

INTERVAL_MS, INTERVAL_MS_MAX = 15_000, 120_000
TAKEOVER_MS = 1_000
"""The delay lets one scan cover all shards of a failover."""
PAUSE_FACTOR = 50
"""The pause is this multiple of a scan's duration, within those bounds, so that scanning stays a small load."""
SHOWN_MAX = 100
"""Pairs of group and topic that are reported. If there are more, those with the most dead letters are kept."""

log = structlog.get_logger("tallymq.service.controllers.dead_letter_counts")


class DeadLetterCounts:
    """Scans the group positions of the led shards periodically."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.alarm = Alarm(lambda: cluster.metadata.clock_ms, self.refresh, log)
        self._by_shard: dict[int, Counter[tuple[str, str]]] = {}

    @property
    def is_complete(self) -> bool:
        """Whether the last scan has covered every shard that this node leads."""
        return all(shard.number in self._by_shard for shard in self._cluster.led())

    def by_pair(self) -> Counter[tuple[str, str]]:
        """Return the counts by group and topic, without the shards that another node has taken over since.

        Up to `PAIRS_MAX` pairs per shard that have a position but no dead letters are included with 0.
        """
        total = Counter[tuple[str, str]]()
        for number, counts in self._by_shard.items():
            if self._cluster.shards[number].is_leader:
                total.update(counts)
        return total

    def samples(self) -> Samples:
        """Return the largest counts."""
        largest = self.by_pair().most_common(SHOWN_MAX)
        return [({"group": group, "topic": topic}, count) for (group, topic), count in largest if count]

    def began_to_lead(self) -> None:
        """Scan soon, because the previous leader no longer reports the shard."""
        self.alarm.set_due(self._cluster.metadata.clock_ms + TAKEOVER_MS)

    async def refresh(self) -> None:
        """Scan once, in time slices."""
        now_s = asyncio.get_running_loop().time
        began_s, by_shard = now_s(), {}
        for shard in self._cluster.led():
            counts = by_shard[shard.number] = Counter[tuple[str, str]]()
            start, end = keys.CURSORS, keys.end_of(keys.CURSORS)
            while shard.is_leader and (page := reading(shard.view).range(start, end, POSITIONS_AT_ONCE, CursorState)):
                for _, cursor in page:
                    if cursor.dead_letters or len(counts) < PAIRS_MAX:
                        counts[cursor.group, cursor.topic] += cursor.dead_letters
                start = page[-1][0] + b"\0"
                await self._cluster.query_slice.pause()
        self._by_shard = by_shard
        pause_ms = int(PAUSE_FACTOR * (now_s() - began_s) * 1_000)
        self.alarm.set_due(self._cluster.metadata.clock_ms + min(max(INTERVAL_MS, pause_ms), INTERVAL_MS_MAX))
