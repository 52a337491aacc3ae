"""Finds replicas that have entries to store or apply, and make no progress.

A node watches the applied index of its own replicas and, where it leads, the synced index of the connected voters. A
replica is stalled if it had work to do at one scan and its index is the same at the later ones. An idle replica is
never stalled. Learners and receivers of snapshots are left out: they may wait for a rate limit.
"""

import asyncio
from collections.abc import Iterator
from heapq import nlargest

import structlog

from tallymq.service.core.admin.cluster.nodes import StalledReplica
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import HEALTHY, Shard
from tallymq.service.observability.metrics import Metrics, Samples

INTERVAL_MS = 5_000
STALLED_MS_MIN = 15_000
SHOWN_MAX = 100

log = structlog.get_logger("tallymq.service.controllers.stalled_replicas")


class StalledReplicas:
    """Scans the local replicas. The metrics and the node's report read `found`."""

    def __init__(self, cluster: Cluster, metrics: Metrics) -> None:
        self._cluster = cluster
        self.alarm = Alarm(cluster.now_ms, self._scan_now, log)
        self.found: list[StalledReplica] = []
        self._scanned_s = 0.0
        self._waited_ms: dict[tuple[int, str, int], int] = {}
        """For how long each replica with work to do has been at its index, by shard, node and that index."""
        metrics.gauge("tallymq_replica_stalled_seconds", "How long a replica has made no progress", self._samples)

    async def _scan_now(self) -> None:
        before_s, self._scanned_s = self._scanned_s, asyncio.get_running_loop().time()
        # After a pause of this process, the other nodes have not yet had the time to answer.
        await self.scan(min(round((self._scanned_s - before_s) * 1_000), INTERVAL_MS))
        self.alarm.set_due(self._cluster.now_ms() + INTERVAL_MS)

    async def scan(self, passed_ms: int) -> None:
        """Scan once, in time slices. `passed_ms` is the time since the last scan."""
        waited_ms = {}
        connected = self._cluster.host.connected_peers()
        for shard in self._cluster.held():
            for node, index in self._unfinished(shard, connected):
                key = shard.number, node, index
                waited_ms[key] = self._waited_ms[key] + passed_ms if key in self._waited_ms else 0
            await self._cluster.query_slice.pause()
        self._waited_ms = waited_ms
        stalled = [StalledReplica(*key[:2], ms) for key, ms in waited_ms.items() if ms >= STALLED_MS_MIN]
        self.found = nlargest(SHOWN_MAX, stalled, key=lambda each: each.duration_ms)

    def _unfinished(self, shard: Shard, connected: frozenset[str]) -> Iterator[tuple[str, int]]:
        """Yield the node and the index of each replica that has work to do."""
        if shard.health == HEALTHY and shard.applied_index < shard.commit_index:
            yield self._cluster.node, shard.applied_index
        for peer in shard.peer_progress():
            is_behind = peer.synced_index < shard.last_index and not peer.waits_for_snapshot
            if is_behind and peer.member in connected and peer.member in shard.voters:
                yield peer.member, peer.synced_index

    def _samples(self) -> Samples:
        return [({"shard": str(each.shard), "replica": each.node}, each.duration_ms / 1_000) for each in self.found]
