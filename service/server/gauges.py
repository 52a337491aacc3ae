"""The gauges of a node, computed when metrics are scraped: shards, disk, log and clients."""

import math
import time
from collections.abc import Mapping

from tallymq.raftlog.node.reclaimer import Reclaimer
from tallymq.raftlog.node.scrubber import Scrubber
from tallymq.raftlog.node.snapshots import HostSnapshots
from tallymq.service.config.settings import ServerSettings
from tallymq.service.controllers.retention import ShardRetention
from tallymq.service.core.admin.groups.group_lags import GroupLags
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.overload.policy import OverloadPolicy
from tallymq.service.core.transactions.sessions import Sessions
from tallymq.service.observability.metrics import Metrics, Samples
from tallymq.service.observability.traffic import Traffic
from tallymq.txn.queries import cross_shard, lookup


def add_gauges(
    metrics: Metrics,
    cluster: Cluster,
    sessions: Sessions,
    consumers: Consumers,
    group_lags: GroupLags,
    retention: Mapping[int, ShardRetention],
) -> None:
    """Register the gauges of the service's components."""
    _add_shard_gauges(metrics, cluster, sessions, consumers)
    _add_time_gauges(metrics, cluster)
    _add_peer_gauges(metrics, cluster)
    _add_lag_gauges(metrics, group_lags)
    _add_disk_gauges(metrics, cluster)
    _add_retention_gauges(metrics, cluster, retention)


def _add_shard_gauges(metrics: Metrics, cluster: Cluster, sessions: Sessions, consumers: Consumers) -> None:
    def in_doubt() -> Samples:
        return [({"shard": str(shard.number)}, lookup.in_doubt_total(shard.view)) for shard in cluster.held()]

    def unanswered() -> Samples:
        for shard in cluster.held():
            yield {"shard": str(shard.number)}, lookup.unanswered_total(shard.view)

    def undelivered() -> Samples:
        # Only for led shards: a follower may learn late that a decision was delivered.
        for shard in cluster.led():
            since_ms = cross_shard.undelivered_since_ms(shard.view)
            yield {"shard": str(shard.number)}, (shard.clock_ms - since_ms) / 1_000 if since_ms else 0

    def leads() -> Samples:
        return [({"shard": str(shard.number)}, float(shard.is_leader)) for shard in cluster.shards.values()]

    def led() -> Samples:
        return [({"shard": str(shard.number)}, float(bool(shard.leader))) for shard in cluster.shards.values()]

    def applied() -> Samples:
        return [({"shard": str(shard.number)}, shard.applied_index) for shard in cluster.held()]

    metrics.gauge("tallymq_transactions_in_doubt", "Undecided transactions", in_doubt)
    metrics.gauge("tallymq_transactions_unanswered", "Transactions with 15 unanswered checks in a row", unanswered)
    oldest = "Age of the oldest decision not yet delivered to a participant"
    metrics.gauge("tallymq_resolutions_undelivered_seconds", oldest, undelivered)
    metrics.gauge("tallymq_shard_leads", "1 if this node leads the shard", leads)
    metrics.gauge("tallymq_shard_has_leader", "1 if this node knows the shard's leader", led)
    metrics.gauge("tallymq_shard_applied_index", "Highest Raft index applied here", applied)
    metrics.gauge("tallymq_sessions", "Producers' sessions open here", lambda: [({}, len(sessions))])
    metrics.gauge("tallymq_subscriptions", "Subscriptions open here", lambda: [({}, consumers.count())])


def _add_time_gauges(metrics: Metrics, cluster: Cluster) -> None:
    def ahead() -> Samples:
        return [({"shard": str(shard.number)}, -shard.clock.error_ms / 1_000) for shard in cluster.led()]

    metrics.gauge("tallymq_shard_time_ahead_seconds", "How far a led shard's time is ahead of most clocks", ahead)


def _add_peer_gauges(metrics: Metrics, cluster: Cluster) -> None:
    def connected() -> Samples:
        peers = cluster.host.connected_peers()
        return [({"peer": each.node}, float(each.node in peers)) for each in cluster.nodes if each.node != cluster.node]

    metrics.gauge("tallymq_peer_connected", "1 if this node is connected to that member", connected)


def _add_lag_gauges(metrics: Metrics, lags: GroupLags) -> None:
    def messages() -> Samples:
        return [({"group": lag.group, "topic": lag.topic}, lag.messages) for lag in lags.shown]

    def ages() -> Samples:
        return [({"group": lag.group, "topic": lag.topic}, lag.age_ms / 1_000) for lag in lags.shown]

    def overdue() -> Samples:
        return [({"group": each.group, "topic": each.topic}, each.overdue_ms / 1_000) for each in lags.overdue]

    def sizes() -> Samples:
        return [({"group": lag.group, "topic": lag.topic}, lag.record_bytes) for lag in lags.shown]

    def drains() -> Samples:
        for lag in lags.shown:
            if lag.not_draining or lag.drain_ms is not None:
                yield {"group": lag.group, "topic": lag.topic}, (lag.drain_ms or math.inf) / 1_000

    metrics.gauge("tallymq_group_lag_bytes", "Estimated size of the messages that a group has not finished", sizes)
    metrics.gauge("tallymq_group_drain_seconds", "Estimated time until a group has caught up, or +Inf", drains)
    metrics.gauge("tallymq_group_lag_messages", "Messages that a group has not finished", messages)
    metrics.gauge("tallymq_group_lag_seconds", "Age of the oldest message that a group has not finished", ages)
    metrics.gauge("tallymq_group_overdue_seconds", "The lag without planned waits", overdue)


def add_overload_gauges(metrics: Metrics, policy: OverloadPolicy) -> None:
    """Register the gauges of overload protection."""
    stage = "0 without overload, 1 slowing backlog reads, 2 also shedding bulk topics, 3 also normal ones"
    metrics.gauge("tallymq_overload_stage", stage, lambda: [({}, policy.stage.value)])
    delay = "Standing delay of new messages; measured only while topic classes are in use"
    metrics.gauge("tallymq_queueing_delay_seconds", delay, lambda: [({}, policy.delay_s)])


def add_capacity_metrics(metrics: Metrics, settings: ServerSettings, traffic: Traffic) -> None:
    """Register the node's traffic, its CPU time and its limit of disk space."""
    metrics.add_collector(traffic.collect)
    metrics.total("tallymq_cpu_seconds", "CPU time of the node's process", time.process_time)
    # A scrape runs on the event loop's thread.
    metrics.total("tallymq_loop_cpu_seconds", "CPU time of the event loop's thread", time.thread_time)
    limit = "Writes are rejected below this much free space"
    metrics.gauge("tallymq_disk_free_min_bytes", limit, lambda: [({}, settings.free_bytes_min)])


def _add_disk_gauges(metrics: Metrics, cluster: Cluster) -> None:
    host = cluster.host
    free = "Free space on the disk of the data directory"
    metrics.gauge("tallymq_disk_free_bytes", free, lambda: [({}, host.free_bytes)])
    refused = "1 if this node rejects writes"
    metrics.gauge("tallymq_writes_refused", refused, lambda: [({}, float(host.write_error is not None))])
    typical = "Median time of a sync in the last nine seconds"
    metrics.gauge("tallymq_disk_sync_seconds", typical, lambda: [({}, host.disk_status.sync_ms / 1_000)])
    pending = "How long the unfinished sync has been running"
    metrics.gauge(
        "tallymq_disk_pending_sync_seconds", pending, lambda: [({}, host.disk_status.pending_sync_ms / 1_000)]
    )


def _add_retention_gauges(metrics: Metrics, cluster: Cluster, retention: Mapping[int, ShardRetention]) -> None:
    def oldest() -> Samples:
        for shard in cluster.held():
            needed = lookup.needed_bodies(shard.view, 0, 1)
            yield {"shard": str(shard.number)}, needed[0] if needed else 0

    def held() -> Samples:
        return [({"shard": str(number)}, each.held) for number, each in retention.items() if each.held is not None]

    metrics.gauge("tallymq_oldest_needed_index", "Oldest Raft index whose bytes are needed, 0 if none is", oldest)
    metrics.gauge("tallymq_retention_held_messages", "Messages past their retention that are kept for a reader", held)
    metrics.total(
        "tallymq_retention_trimmed_batches",
        "Batches trimmed since the start",
        lambda: sum(each.trimmed_batches for each in retention.values()),
    )


def add_log_gauges(metrics: Metrics, figures: Reclaimer) -> None:
    """Register the gauges of log space."""
    metrics.gauge("tallymq_log_bytes", "Disk space used by the log", lambda: [({}, figures.log_bytes)])
    metrics.total("tallymq_log_reclaimed_bytes", "Log space reclaimed since the start", lambda: figures.freed_bytes)
    replayed = "Log replayed at the start"
    metrics.gauge("tallymq_log_start_read_bytes", replayed, lambda: [({}, figures.start_read_bytes)])
    metrics.total("tallymq_log_compacted_bytes", "Bytes copied by segment compaction", lambda: figures.compacted_bytes)
    metrics.gauge(
        "tallymq_log_damaged_segment",
        "Log segment kept because live data in it is damaged, 0 if there is none",
        lambda: [({}, figures.damaged_segment)],
    )


def add_scrub_gauges(metrics: Metrics, scrub: Scrubber, repair: HostSnapshots) -> None:
    """Register the gauges of scrubbing and repair."""
    metrics.total("tallymq_scrubbed_bytes", "Log bytes scrubbed", lambda: scrub.read_bytes)
    metrics.total("tallymq_damaged_bodies", "Damaged bodies found", lambda: scrub.damaged_bodies)
    metrics.total("tallymq_body_repairs", "Damaged bodies repaired from other replicas", lambda: repair.repaired_bodies)
    finished = "When the last full scrub ended, Unix time, 0 if none has"
    metrics.gauge("tallymq_scrub_finished_timestamp_seconds", finished, lambda: [({}, scrub.finished_ms / 1000)])
