"""What the page of metrics shows of a node as it is when it is read: its shards, its disk, its log, and its clients."""

from __future__ import annotations

from typing import Protocol

from tallymq.service.controllers.group_lags import GroupLags
from tallymq.service.controllers.retention import Retention
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.transactions.sessions import Sessions
from tallymq.service.observability.metrics import Metrics, Samples
from tallymq.txn.queries import cross_shard, lookup


def add_gauges(
    metrics: Metrics,
    cluster: Cluster,
    sessions: Sessions,
    consumers: Consumers,
    group_lags: GroupLags,
    retention: Retention,
) -> None:
    """Show what the parts of the service know."""
    _add_shard_gauges(metrics, cluster, sessions, consumers)
    _add_lag_gauges(metrics, group_lags)
    _add_disk_gauges(metrics, cluster)
    _add_retention_gauges(metrics, cluster, retention)


def _add_shard_gauges(metrics: Metrics, cluster: Cluster, sessions: Sessions, consumers: Consumers) -> None:
    def in_doubt() -> Samples:
        return [({"shard": str(shard.number)}, lookup.in_doubt_total(shard.view)) for shard in cluster.held()]

    def unanswered() -> Samples:
        for shard in cluster.held():
            yield {"shard": str(shard.number)}, lookup.unanswered_total(shard.view)

    def untold() -> Samples:
        # Their leaders tell them: another copy may hear late that it was done.
        for shard in cluster.led():
            since_ms = cross_shard.untold_since_ms(shard.view)
            yield {"shard": str(shard.number)}, (shard.clock_ms - since_ms) / 1_000 if since_ms else 0

    def leads() -> Samples:
        return [({"shard": str(shard.number)}, float(shard.is_leader)) for shard in cluster.shards.values()]

    def led() -> Samples:
        return [({"shard": str(shard.number)}, float(bool(shard.leader))) for shard in cluster.shards.values()]

    def applied() -> Samples:
        return [({"shard": str(shard.number)}, shard.applied_index) for shard in cluster.held()]

    metrics.gauge("tallymq_transactions_in_doubt", "Transactions nobody has decided", in_doubt)
    metrics.gauge(
        "tallymq_transactions_unanswered", "Those about which 15 checks in a row were not answered", unanswered
    )
    metrics.gauge(
        "tallymq_resolutions_untold_seconds",
        "Age of the oldest decision that a participant is still to be told",
        untold,
    )
    metrics.gauge("tallymq_shard_leads", "1 where this node leads the shard", leads)
    metrics.gauge("tallymq_shard_has_leader", "1 where this node knows who leads the shard", led)
    metrics.gauge("tallymq_shard_applied_index", "Highest Raft index applied here", applied)
    metrics.gauge("tallymq_sessions", "Producers' sessions open here", lambda: [({}, len(sessions))])
    metrics.gauge("tallymq_subscriptions", "Subscriptions open here", lambda: [({}, consumers.count())])


def _add_lag_gauges(metrics: Metrics, lags: GroupLags) -> None:
    def messages() -> Samples:
        return [({"group": lag.group, "topic": lag.topic}, lag.messages) for lag in lags.shown]

    def ages() -> Samples:
        return [({"group": lag.group, "topic": lag.topic}, lag.age_ms / 1_000) for lag in lags.shown]

    metrics.gauge("tallymq_group_lag_messages", "Messages that a group has not done with", messages)
    metrics.gauge("tallymq_group_lag_seconds", "Age of the oldest of them", ages)


def _add_disk_gauges(metrics: Metrics, cluster: Cluster) -> None:
    host = cluster.host
    free = "Free space on the disk of the data directory"
    metrics.gauge("tallymq_disk_free_bytes", free, lambda: [({}, host.free_bytes)])
    refused = "1 where this node refuses writes"
    metrics.gauge("tallymq_writes_refused", refused, lambda: [({}, float(host.refusal is not None))])


def _add_retention_gauges(metrics: Metrics, cluster: Cluster, retention: Retention) -> None:
    def oldest() -> Samples:
        for shard in cluster.held():
            needed = lookup.needed_bodies(shard.view, 0, 1)
            yield {"shard": str(shard.number)}, needed[0] if needed else 0

    def held() -> Samples:
        return [({"shard": str(number)}, messages) for number, messages in retention.held.items()]

    metrics.gauge("tallymq_oldest_needed_index", "Oldest Raft index whose bytes are needed, 0 if none is", oldest)
    metrics.gauge(
        "tallymq_retention_held_messages", "Messages past their retention that a group has not done with", held
    )
    metrics.gauge(
        "tallymq_trimmed_batches", "Batches trimmed since the start", lambda: [({}, retention.trimmed_batches)]
    )


class LogFigures(Protocol):
    """What a host says of the room its log takes."""

    @property
    def log_bytes(self) -> int:
        """Bytes of all files."""

    @property
    def freed_bytes(self) -> int:
        """Bytes given back since the start."""

    @property
    def start_read_bytes(self) -> int:
        """Bytes that the start had to read."""

    @property
    def carried_bytes(self) -> int:
        """Bytes copied since the start to give others back."""

    @property
    def damaged_segment(self) -> int:
        """A file that is kept because needed bytes in it are damaged, 0 if there is none."""


def add_log_gauges(metrics: Metrics, figures: LogFigures) -> None:
    """Show how much room the log takes, and what became free."""
    metrics.gauge("tallymq_log_bytes", "Room that the log takes", lambda: [({}, figures.log_bytes)])
    metrics.gauge("tallymq_log_freed_bytes", "Log given back since the start", lambda: [({}, figures.freed_bytes)])
    read_again = "Log read and applied again at the start"
    metrics.gauge("tallymq_log_start_read_bytes", read_again, lambda: [({}, figures.start_read_bytes)])
    metrics.gauge(
        "tallymq_log_carried_bytes", "Bodies copied to free their files", lambda: [({}, figures.carried_bytes)]
    )
    metrics.gauge(
        "tallymq_log_damaged_segment",
        "File of the log kept because needed bytes in it are damaged, 0 if none is",
        lambda: [({}, figures.damaged_segment)],
    )


class ScrubFigures(Protocol):
    """What a host says of the search for damage in its log."""

    @property
    def read_bytes(self) -> int:
        """Bytes read since the start."""

    @property
    def damaged_bodies(self) -> int:
        """Entries found damaged since the start."""

    @property
    def finished_ms(self) -> int:
        """When the last pass ended, Unix milliseconds, 0 if there was none."""


class RepairFigures(Protocol):
    """What a host says of bodies that other nodes had whole."""

    @property
    def repaired_bodies(self) -> int:
        """Since the start."""


def add_scrub_gauges(metrics: Metrics, scrub: ScrubFigures, repair: RepairFigures) -> None:
    """Show what was searched for damage, what was found, and what was repaired."""
    metrics.gauge("tallymq_scrub_read_bytes", "Log searched for damage", lambda: [({}, scrub.read_bytes)])
    metrics.gauge("tallymq_scrub_damaged_bodies", "Damaged bodies found", lambda: [({}, scrub.damaged_bodies)])
    metrics.gauge(
        "tallymq_scrub_finished_seconds",
        "When the whole log was last searched for damage, Unix time, 0 if it never was",
        lambda: [({}, scrub.finished_ms / 1000)],
    )
    metrics.gauge(
        "tallymq_repaired_bodies", "Damaged bodies got from other nodes", lambda: [({}, repair.repaired_bodies)]
    )
