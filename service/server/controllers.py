"""Builds the controllers of a node, and subscribes them to the events that give them work."""

from functools import partial
from random import Random

from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.config.settings import ServerSettings
from tallymq.service.controllers.balancing import LeaderBalancer
from tallymq.service.controllers.blocked_keys import BlockedKeys
from tallymq.service.controllers.dead_letter_counts import DeadLetterCounts
from tallymq.service.controllers.dead_letters import Expiry, ShardDeadLetters, expiring_samples
from tallymq.service.controllers.group_expiry import GroupExpiry
from tallymq.service.controllers.leadership_handover import LeadershipHandover
from tallymq.service.controllers.monitor import Monitor, disk_full_ms
from tallymq.service.controllers.node_load import node_load
from tallymq.service.controllers.placement import PlacementController
from tallymq.service.controllers.reconcile import Reconciler
from tallymq.service.controllers.registry import Registry
from tallymq.service.controllers.resets import Resets
from tallymq.service.controllers.retention import ShardRetention
from tallymq.service.controllers.shard_time import ShardTime
from tallymq.service.controllers.stalled_consumers import StalledConsumerScan
from tallymq.service.controllers.stalled_groups import SHOWN_MAX, StalledGroups
from tallymq.service.controllers.stalled_replicas import StalledReplicas
from tallymq.service.controllers.timers import ShardTimers
from tallymq.service.controllers.versions import Versions
from tallymq.service.core.admin.cluster.nodes import Warnings
from tallymq.service.core.admin.groups.group_lags import GroupLags
from tallymq.service.core.alarm import PerShard
from tallymq.service.core.api import Core
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.leaderless import Absences
from tallymq.service.core.transactions.cross_shard import Resolvers
from tallymq.service.server.components import Components
from tallymq.service.server.data_path import DataPath
from tallymq.service.server.events import Events
from tallymq.service.server.gauges import add_gauges


class ShardControllers:
    """Those that keep the messages and groups of the led shards in order."""

    def __init__(
        self, cluster: Cluster, settings: ServerSettings, core: Core, resolvers: Resolvers, events: Events
    ) -> None:
        self.resolvers = resolvers
        self.timers = PerShard(cluster.shards, partial(ShardTimers, cluster))
        self.reconcile = Reconciler(cluster)
        self.versions = Versions(cluster)
        interval_ms, batches_max = settings.retention_interval_ms, settings.trim_batches_max
        self.retention = PerShard(
            cluster.shards, lambda shard: ShardRetention(cluster, shard, interval_ms, batches_max)
        )
        expiry = Expiry(settings.dead_letters_kept_ms)
        self.dead_letters = PerShard(cluster.shards, lambda shard: ShardDeadLetters(cluster, shard, expiry))
        core.metrics.total("tallymq_dead_letters_expired", "Dead letters that expired", lambda: expiry.expired)
        expiring = partial(expiring_samples, self.dead_letters)
        core.metrics.gauge("tallymq_dead_letters_expiring", "Dead letters that expire within three days", expiring)
        self.dead_letter_counts = DeadLetterCounts(cluster)
        counts = self.dead_letter_counts.samples
        core.metrics.gauge("tallymq_dead_letters", "Dead letters on the shards that this node leads", counts)
        self.resets = Resets(cluster)
        self.group_expiry = GroupExpiry(cluster, core.forwarding.router, expiry)
        self.time = ShardTime(cluster, core.forwarding.router, lambda shard: events.leadership(shard, True))
        per_shard = resolvers, self.timers, self.retention, self.dead_letters
        alarms = self.dead_letter_counts.alarm, self.resets.alarm, self.group_expiry.alarm, self.time.alarm
        self.components = Components(*per_shard, self.reconcile, *alarms, self.versions.alarm)
        events.shard_added.subscribe(*(each.add_shard for each in per_shard))
        events.leadership.subscribe(self._leadership)
        events.metadata_changed.subscribe(self.reconcile.metadata_changed, lambda _: self._wake_groups())
        # It may be the last node of a new cluster, whose first calls should not have to wait for a version.
        events.peer_connected.subscribe(lambda _: self.versions.alarm.ring())
        events.peer_disconnected.subscribe(resolvers.peer_disconnected)

    def _leadership(self, shard: int, is_leader: bool) -> None:
        if is_leader:
            self.time.began_to_lead(shard)
            self.group_expiry.began_to_lead(shard)
            self.timers[shard].alarm.ring()
            self.versions.alarm.ring()
            self.dead_letter_counts.began_to_lead()
            self.resolvers.began_to_lead(shard)
            self.reconcile.wake()
            self._wake_groups()

    def _wake_groups(self) -> None:
        self.resets.wake()
        self.group_expiry.wake()


class NodeControllers:
    """Those that register nodes, and place replicas and leaders on them."""

    def __init__(self, cluster: Cluster, settings: ServerSettings, random: Random, events: Events) -> None:
        self.absences = Absences(cluster.node, cluster.host, cluster.leaderless)
        self.registry = Registry(cluster, cluster.nodes, has_members=bool(settings.members))
        self.placing = PlacementController(cluster, self.absences)
        self.balancing = LeaderBalancer(cluster, settings.balance_interval_ms, settings.election_ms_min, random)
        self.leadership_handover = LeadershipHandover(cluster, has_ca_key=settings.peer_ca_key is not None)
        placing = self.placing
        handover = self.leadership_handover.alarm
        self.components = Components(placing.shards, self.registry, placing, self.balancing, handover)
        events.shard_added.subscribe(placing.shards.add_shard)
        events.layout_changed.subscribe(placing.wake, handover.ring)
        events.leadership.subscribe(self._leadership)
        events.membership_changed.subscribe(self._membership_changed)
        events.metadata_changed.subscribe(lambda _: self.registry.wake(), lambda _: placing.metadata_changed())
        events.peer_connected.subscribe(lambda _: placing.peer_connected())
        events.peer_disconnected.subscribe(self.absences.left, self.balancing.peer_disconnected)

    def _leadership(self, shard: int, is_leader: bool) -> None:
        if is_leader:
            self.registry.wake()
            self.placing.wake_shard(shard)
            self.leadership_handover.alarm.ring()

    def _membership_changed(self, shard: int) -> None:
        if shard == METADATA_SHARD:
            self.placing.wake()
        else:
            self.placing.wake_shard(shard)


class Monitors:
    """Those that only observe, for metrics and for the node's report."""

    def __init__(
        self, cluster: Cluster, settings: ServerSettings, core: Core, data: DataPath, shards: ShardControllers
    ) -> None:
        self._free_bytes_min = settings.free_bytes_min
        self._find_topic = cluster.find_topic
        self._handlers = data.consumers.handlers
        self._databases = data.consumers.databases
        self._loop_lags = core.metrics.recent_lags
        median = "Median event loop lag in the last minute"
        core.metrics.gauge("tallymq_loop_lag_median_seconds", median, lambda: [({}, self._loop_lags.median_s)])
        self.group_lags = lags = GroupLags(cluster)
        cluster.leader_changed.subscribe(lags.leader_changed)
        self.monitor = Monitor(cluster, data.traffic, lags, shards.dead_letter_counts)
        router = core.forwarding.router
        self.stalled_groups = StalledGroups(cluster, data.checks.producers, lags, router, core.metrics, data.traffic)
        self.stalled_consumers = StalledConsumerScan(cluster, lags, router, core.metrics)
        self.stalled_replicas = StalledReplicas(cluster, core.metrics)
        self._retention = shards.retention
        self.blocked_keys = BlockedKeys(cluster, core.metrics)
        scans = (
            lags,
            self.monitor,
            self.stalled_groups,
            self.stalled_consumers,
            self.stalled_replicas,
            self.blocked_keys,
        )
        self.components = Components(*(scan.alarm for scan in scans))
        add_gauges(core.metrics, cluster, data.checks.sessions, data.consumers, lags, shards.retention)

    def warnings(self) -> Warnings:
        """Return what the latest scans found."""
        full_ms = disk_full_ms(self.monitor.samples, self._free_bytes_min)
        groups, replicas = self.stalled_groups, self.stalled_replicas.found
        keys, conflicts = self.blocked_keys.found, self._handlers.conflicts()
        return Warnings(
            groups.silent_producers,
            groups.idle_consumers,
            full_ms,
            replicas,
            keys,
            conflicts,
            self.group_lags.unprotected,
            node_load(self.monitor.samples, self._loop_lags.median_s, self.monitor.flows, self._find_topic),
            self.stalled_consumers.found,
            self.stalled_consumers.unread,
            database_conflicts=self._databases.conflicts(),
            unreceived_topics=sorted({topic for each in self._retention.values() for topic in each.unreceived})[
                :SHOWN_MAX
            ],
        )
