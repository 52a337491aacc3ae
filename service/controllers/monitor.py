"""Samples the node every ten seconds for its history, and derives the flow rates and the disk's trend."""

import asyncio
import statistics
import time
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

import structlog

from tallymq.service.controllers.dead_letter_counts import DeadLetterCounts
from tallymq.service.core.admin.cluster.monitoring import (
    INTERVAL_MS,
    SAMPLES_MAX,
    ConsumerFlow,
    Flows,
    ProducerFlow,
    Sample,
)
from tallymq.service.core.admin.groups.group_lags import GroupLags
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.observability.traffic import PAIRS_MAX, Traffic, quantile_s
from tallymq.txn.queries import lookup

TREND_MS_MIN = 15 * 60_000
"""The disk's trend needs this much history, because space is taken and freed a segment at a time."""
FULL_MS_MAX = 366 * 86_400_000

log = structlog.get_logger("tallymq.service.controllers.monitor")


class _Totals(NamedTuple):
    """The counters at one time. `counts` has the fields of `Sample` that are differences."""

    counts: dict[str, int]
    latencies: list[int]


class Monitor:
    """Appends to `samples` at multiples of the interval, so that those of all nodes line up."""

    def __init__(self, cluster: Cluster, traffic: Traffic, lags: GroupLags, dead: DeadLetterCounts) -> None:
        self._cluster = cluster
        self._traffic = traffic
        self._lags = lags
        self._dead = dead
        self.samples = deque[Sample](maxlen=SAMPLES_MAX)
        self.alarm = Alarm(cluster.wall_ms, self.sample, log)
        self._now_s = asyncio.get_running_loop().time
        self._before: _Totals | None = None

    async def sample(self) -> None:
        """Record the interval since the last call. The first call only reads the counters."""
        now_ms, now = self._cluster.wall_ms(), self._totals()
        if self._before is not None:
            self.samples.append(self._between(self._before, now, now_ms))
            self._traffic.tick(self._now_s())
        self._before = now
        # The margin keeps a timer that fires early from sampling twice.
        self.alarm.set_due((now_ms + INTERVAL_MS * 11 // 10) // INTERVAL_MS * INTERVAL_MS)

    def _totals(self) -> _Totals:
        traffic = self._traffic
        counts = {
            "interval_ms": round(self._now_s() * 1_000),
            "stored": traffic.stored.total,
            "prepared": traffic.prepared,
            "stored_bytes": traffic.stored_bytes,
            "acknowledged": traffic.acknowledged.total,
            "failed": traffic.failed.total,
            "cpu_ms": round(time.process_time() * 1_000),
            "loop_cpu_ms": round(time.thread_time() * 1_000),
        }
        return _Totals(counts, list(traffic.latencies))

    def _between(self, before: _Totals, now: _Totals, now_ms: int) -> Sample:
        host, lags = self._cluster.host, self._lags.shown
        counts = {name: count - before.counts[name] for name, count in now.counts.items()}
        latencies = [count - earlier for count, earlier in zip(now.latencies, before.latencies, strict=True)]
        return Sample(
            time_ms=now_ms,
            **counts | {"interval_ms": max(counts["interval_ms"], 1)},
            write_p50_us=round(quantile_s(latencies, 0.5) * 1e6),
            write_p99_us=round(quantile_s(latencies, 0.99) * 1e6),
            in_doubt=sum(lookup.in_doubt_total(shard.view) for shard in self._cluster.led()),
            dead_letters=self._dead.by_pair().total(),
            lag_messages=sum(lag.messages for lag in lags),
            lag_ms=max([0, *(lag.age_ms for lag in lags)]),
            free_bytes=host.free_bytes,
            log_bytes=host.log_bytes,
            has_lags=self._lags.is_known,
            is_partial=not self._dead.is_complete or any(not each.leader for each in self._cluster.held()),
        )

    def flows(self) -> Flows:
        """Return the current rates between groups and topics."""
        now_s, traffic, find_topic = self._now_s(), self._traffic, self._cluster.find_topic
        producers = [ProducerFlow(*pair, rate) for pair, rate in traffic.stored.rates(now_s).items()]
        acknowledged, failed, dead = (
            traffic.acknowledged.rates(now_s),
            traffic.failed.rates(now_s),
            self._dead.by_pair(),
        )
        # The scan of positions leaves out deleted groups, and finds idle ones.
        view = self._cluster.metadata.view
        pairs = {*dead, *(pair for pair in {*acknowledged, *failed} - dead.keys() if lookup.group(view, pair[0]))}
        consumers = [ConsumerFlow(*pair, acknowledged.get(pair, 0), failed.get(pair, 0), dead[pair]) for pair in pairs]
        consumers.sort(key=lambda flow: (-flow.dead_letters, -flow.failed_per_minute, -flow.acknowledged_per_minute))
        return Flows(
            self._cluster.node,
            [flow for flow in producers if find_topic(flow.topic)][:PAIRS_MAX],
            [flow for flow in consumers[:PAIRS_MAX] if find_topic(flow.topic)],
            is_partial=not self._dead.is_complete,
        )


def disk_full_ms(samples: Sequence[Sample], free_bytes_min: int) -> int | None:
    """Return the time until writes are rejected, at the trend of the free space; None unless it is known to fall."""
    if len(samples) < 2 or samples[-1].time_ms - samples[0].time_ms < TREND_MS_MIN:
        return None
    first_ms, free_bytes = samples[0].time_ms, [sample.free_bytes for sample in samples]
    slope = statistics.linear_regression([sample.time_ms - first_ms for sample in samples], free_bytes).slope
    return min(round(max(free_bytes[-1] - free_bytes_min, 0) / -slope), FULL_MS_MAX) if slope < 0 else None
