"""Builds the broker and the controllers on top of a Raft host, and passes the host's events to them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from random import Random

from tallymq.proto import relay_pb2
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.auth.authority import Authority
from tallymq.service.config.settings import ServerSettings
from tallymq.service.controllers.access import PolicyKeeper
from tallymq.service.controllers.balancing import LeaderBalancer
from tallymq.service.controllers.dead_letter_counts import DeadLetterCounts
from tallymq.service.controllers.dead_letters import Expiry, ShardDeadLetters, expiring_samples
from tallymq.service.controllers.group_expiry import GroupExpiry
from tallymq.service.controllers.monitor import Monitor, disk_full_ms
from tallymq.service.controllers.node_drain import NodeDrain
from tallymq.service.controllers.placement import PlacementController
from tallymq.service.controllers.quotas import Exchange
from tallymq.service.controllers.reconcile import Reconciler
from tallymq.service.controllers.registry import Registry
from tallymq.service.controllers.resets import Resets
from tallymq.service.controllers.retention import ShardRetention
from tallymq.service.controllers.stalled_groups import StalledGroups
from tallymq.service.controllers.timers import ShardTimers
from tallymq.service.core import replica_queries, transaction_queries
from tallymq.service.core.access import build_authorizer
from tallymq.service.core.admin.cluster.connections import ConnectionAdmin
from tallymq.service.core.admin.cluster.nodes import Warnings
from tallymq.service.core.admin.groups.group_lags import GroupLags
from tallymq.service.core.admin.topics import delayed
from tallymq.service.core.administration import Administration
from tallymq.service.core.alarm import PerShard
from tallymq.service.core.api import Core
from tallymq.service.core.audit.recorder import Recorder
from tallymq.service.core.broker import Broker
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.consume.delivery import Delivery
from tallymq.service.core.consume.leases import Leases
from tallymq.service.core.dispatch import Dispatcher
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.forwarding.clients import RemoteClients, serve_clients
from tallymq.service.core.forwarding.directory import NodeDirectory
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.identity.authenticator import Authenticator
from tallymq.service.core.identity.secrets import open_secrets
from tallymq.service.core.identity.standing import LocalStanding
from tallymq.service.core.identity.verifier import Verifier, open_tokens
from tallymq.service.core.leaderless import Absences
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.overload.admission import Admission
from tallymq.service.core.overload.pacing import Pacing, Position
from tallymq.service.core.produce.frames import Frames
from tallymq.service.core.produce.identities import Identities
from tallymq.service.core.produce.piggyback import Piggyback
from tallymq.service.core.produce.sources import Sources
from tallymq.service.core.quotas.enforcer import Enforcer
from tallymq.service.core.quotas.gauges import add_tenant_gauges
from tallymq.service.core.shares.memory import MemoryAlarm
from tallymq.service.core.shares.pools import Pools
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.core.transactions.cross_shard import Resolvers
from tallymq.service.core.transactions.producers import Producers
from tallymq.service.core.transactions.rollback_holds import RollbackHolds
from tallymq.service.core.transactions.sessions import Sessions
from tallymq.service.features import admin_handlers
from tallymq.service.features.interface import Node
from tallymq.service.observability.metrics import Metrics
from tallymq.service.observability.traffic import Traffic
from tallymq.service.peers.remote_shards import RemoteShards
from tallymq.service.peers.resolution_rpc import ResolutionRpc
from tallymq.service.server.components import Components, Step
from tallymq.service.server.features import LoadedFeatures
from tallymq.service.server.gauges import add_capacity_metrics, add_gauges, add_overload_gauges
from tallymq.service.server.peer_dispatch import dispatch_peer_message
from tallymq.txn.metadata import layout
from tallymq.txn.model.types import (
    ChecksDue,
    CrossShardDue,
    Effect,
    GroupChanged,
    MetadataChanged,
    QueueGrew,
    TimersDue,
)

QUERIES = (*replica_queries.QUERIES, *transaction_queries.QUERIES, *delayed.QUERIES)
"""The queries that a node may send to the replicas of another."""


class Parts:
    """The service of one node. `components` starts and stops its background work."""

    def __init__(
        self,
        cluster: Cluster,
        settings: ServerSettings,
        metrics: Metrics,
        random: Random,
        authority: Authority | None = None,
    ) -> None:
        self.cluster, self.metrics = cluster, metrics
        self._secrets = open_secrets(settings)
        self.authorizer = build_authorizer(settings)
        self._standing = LocalStanding(self.authorizer)
        cluster.pools = Pools(self._standing.is_administrator, settings.request_bytes_max)
        self._build_broker(settings, random, authority)
        self._build_forwarding(settings, random)
        self._build_controllers(settings, random)
        parts = self.authorizer, self.admission, self.broker, self.core, self.consumers, self.pacing, self._traffic
        node = Node(settings, self._secrets, cluster, *parts)
        self.features = LoadedFeatures(node)
        self.broker.dispatcher.load = self.features.load
        add_gauges(metrics, cluster, self.checks.sessions, self.consumers, self.group_lags, self.retention)
        add_overload_gauges(metrics, self.admission.policy)
        add_capacity_metrics(metrics, settings, self._traffic)
        add_tenant_gauges(metrics, cluster, self.admin.tenants.accounts.tenants)
        counts = self.dead_letter_counts.samples
        metrics.gauge("tallymq_dead_letters", "Dead letters on the shards that this node leads", counts)
        controllers = self.timers, self.retention, self.dead_letters, self.placing.shards
        self._per_shard = self.checks.shards, self.resolvers, *controllers
        self.memory = MemoryAlarm(settings.memory_alarm_bytes, cluster.pools, metrics)
        self.memory.on_change = self.admission.set_memory_alarm
        self.memory.on_growth = self.core.clients.shed
        self.components = Components(
            self.memory,
            self.verifier,
            Step(self._connect_peers, self.rpc.close),
            Step(self.remote_shards.start, self.remote_shards.close),
            Step(stop=self.admission.stop),
            Step(stop=self.core.forwarding.close),
            self.policy_keeper,
            self.audit,
            Step(stop=self.checks.stop),
            *self._per_shard,
            self.reconcile,
            self.dead_letter_counts.alarm,
            self.group_lags.alarm,
            self.resets.alarm,
            self.quotas,
            self.group_expiry.alarm,
            self.registry,
            self.placing,
            self.balancing,
            self.node_drain.alarm,
            Step(self._follow_layout),
            self.monitor.alarm,
            self.stalled_groups.alarm,
            self.features,
        )

    def _build_broker(self, settings: ServerSettings, random: Random, authority: Authority | None) -> None:
        cluster, metrics, now_s = self.cluster, self.metrics, asyncio.get_running_loop().time
        self.remote_shards = cluster.remote_shards = RemoteShards(cluster, QUERIES, random)
        self.resolution_rpc = ResolutionRpc(cluster, random, metrics)
        grace_ms, budget = settings.orphan_after_ms, settings.checks_per_session
        self.checks = Checks(
            cluster,
            Sessions(),
            Producers(now_s),
            metrics,
            random,
            grace_ms=grace_ms,
            budget=budget,
            reserved_interval_ms=settings.rocketmq_check_interval_ms,
        )
        self.admission = Admission(cluster, metrics, settings.overload_delay_ms, settings.queue_bytes_max)
        self.pacing = Pacing(cluster, metrics, self.admission.policy)
        self.pacing.wake = self._resume_reads
        self.delivery = Delivery(cluster, metrics, self.pacing)
        self._traffic = Traffic(now_s())
        self.draining = Draining()
        leases = Leases(cluster, self._traffic)
        self.consumers = Consumers(cluster, self.delivery, leases, self.draining)
        self._enforcer = Enforcer(cluster, metrics, self.admission.would_store)
        self._absences = Absences(cluster)
        self.group_lags = GroupLags(cluster)
        self.verifier = Verifier(cluster, self.authorizer, open_tokens(settings), self._secrets)
        self.rpc = Rpc(partial(_send_forwarded, cluster))
        self.audit = Recorder(cluster, self.authorizer, metrics, self.rpc, settings)
        dispatcher = Dispatcher(cluster, self.authorizer, self.verifier, self.audit, metrics, self.draining)
        self.rpc.serve_others = dispatcher.serve
        dispatcher.add(Sources(cluster))
        dispatcher.add(RollbackHolds(cluster, self.authorizer, self.checks, settings))
        used = self.consumers, self.checks, self.draining, self._absences, self.group_lags
        self.admin = Administration(dispatcher, cluster, settings, self.authorizer, authority, *used)
        self.admin.nodes.overload_stage = lambda: self.admission.policy.stage.value
        frames = Frames(
            cluster,
            Identities(random),
            Piggyback(cluster, self.delivery),
            self.admission,
            self._enforcer,
            self._traffic,
            validate_records=settings.validate_records,
            check_after_ms=settings.check_after_ms,
            reserved_check_after_ms=max(settings.check_after_ms, settings.rocketmq_check_interval_ms),
        )
        self.broker = Broker(
            cluster=cluster,
            authorizer=self.authorizer,
            dispatcher=dispatcher,
            frames=frames,
            checks=self.checks,
            consumers=self.consumers,
            leases=leases,
            metrics=metrics,
            draining=self.draining,
        )

    def _build_forwarding(self, settings: ServerSettings, random: Random) -> None:
        cluster, broker = self.cluster, self.broker
        directory = NodeDirectory(cluster)
        forwarding = ForwardingBroker(
            node=cluster.node,
            cluster_name=cluster.name,
            directory=directory,
            router=Router(directory, self.rpc, broker.call),
            check_session=broker.check_session,
            metrics=self.metrics,
            draining=self.draining,
            pools=cluster.pools,
            random=random,
        )
        broker.use_filter_holds(forwarding.filter_holds)
        authenticator = Authenticator(self.verifier.verify, settings.login_failures_per_second)
        self.core = Core(forwarding, authenticator, self._standing, admin_handlers, broker)
        self.remote_clients = RemoteClients(self.rpc)
        serve_clients(self.rpc, self.core.clients)
        broker.dispatcher.add(ConnectionAdmin(cluster, self.core.clients, self.remote_clients))

    def _build_controllers(self, settings: ServerSettings, random: Random) -> None:
        cluster, admin, lags, traffic = self.cluster, self.admin, self.group_lags, self._traffic
        router, connections = self.core.forwarding.router, self.core.connections.counts
        self.timers = PerShard(cluster.shards, partial(ShardTimers, cluster))
        self.resolvers = Resolvers(cluster, self.resolution_rpc, random)
        self.reconcile = Reconciler(cluster)
        interval_ms, batches_max = settings.retention_interval_ms, settings.trim_batches_max
        self.retention = PerShard(
            cluster.shards, lambda shard: ShardRetention(cluster, shard, interval_ms, batches_max)
        )
        expiry = Expiry(settings.dead_letters_kept_ms, "dead_letters_kept_ms" in settings.explicit_keys)
        self.dead_letters = PerShard(cluster.shards, lambda shard: ShardDeadLetters(cluster, shard, expiry))
        self.metrics.total("tallymq_dead_letters_expired", "Dead letters that expired", lambda: expiry.expired)
        expiring = partial(expiring_samples, self.dead_letters)
        self.metrics.gauge("tallymq_dead_letters_expiring", "Dead letters that expire within three days", expiring)
        self.dead_letter_counts = DeadLetterCounts(cluster)
        self.registry = Registry(cluster, cluster.nodes, has_members=bool(settings.members))
        self.placing = PlacementController(cluster, self._absences)
        self.balancing = LeaderBalancer(cluster, settings.balance_interval_ms, settings.election_ms_min, random)
        self.node_drain = NodeDrain(cluster, has_ca_key=settings.peer_ca_key is not None)
        self.resets = Resets(cluster)
        ledger = admin.tenants.accounts.ledger
        self.quotas = Exchange(cluster, self._enforcer, self.metrics, ledger, connections, self.rpc)
        self.group_expiry = GroupExpiry(cluster, router, expiry)
        self.policy_keeper = PolicyKeeper(cluster, self.authorizer, self.rpc)
        self.monitor = Monitor(cluster, traffic, lags, self.dead_letter_counts, admin.monitoring)
        self.stalled_groups = StalledGroups(cluster, self.checks.producers, lags, router, self.metrics, traffic)
        admin.nodes.warnings = lambda: Warnings(
            self.stalled_groups.silent_producers,
            self.stalled_groups.idle_consumers,
            disk_full_ms(admin.monitoring.samples, settings.free_bytes_min),
        )

    def _connect_peers(self) -> None:
        for node in self.cluster.host.service_peers():
            self.rpc.connected(node)
            self.checks.relay.peer_connected(node)

    def _resume_reads(self, position: Position) -> None:
        self.delivery.grew(position.topic, position.queue, position.group)
        self.consumers.watches.grew(position.shard, position.topic, position.group)

    def effects(self, shard: int, effects: Sequence[Effect]) -> None:
        """Dispatch the effects of an applied entry. Runs on the event loop and must be fast."""
        for effect in effects:
            if isinstance(effect, QueueGrew):
                # A new leader wakes all the dispatchers of its shard.
                if self.cluster.shards[shard].is_leader:
                    self.delivery.grew(effect.topic, effect.queue, effect.group)
                self.consumers.watches.grew(shard, effect.topic, effect.group)
                self.cluster.queue_grew(effect.topic, effect.queue)
            elif isinstance(effect, ChecksDue):
                self.checks.due(shard, (effect.producer_group, effect.principal), effect.due_ms)
            elif isinstance(effect, TimersDue):
                self.timers[shard].alarm.set_due(effect.due_ms)
            elif isinstance(effect, CrossShardDue):
                self.resolvers.due(shard, effect.due_ms)
            elif isinstance(effect, GroupChanged):
                self.delivery.wake_group(shard, effect.group)
                self.consumers.watches.end_group(shard, effect.group)
            elif isinstance(effect, MetadataChanged) and shard == METADATA_SHARD:
                self._follow_layout()
                self.authorizer.refresh(self.cluster.metadata.view)
                self.cluster.metadata_changed(effect)
                self.pacing.metadata_changed()
                self.quotas.metadata_changed()
                self.consumers.metadata_changed(effect)
                self.reconcile.metadata_changed(effect)
                self.resets.wake()
                self.group_expiry.wake()
                self.registry.wake()
                self.placing.metadata_changed()
                self.features.wake(shard)

    def _follow_layout(self) -> None:
        """Put a new layout into effect. This is synchronous, so that no call sees a topic before its shards."""
        cluster, view = self.cluster, self.cluster.metadata.view
        stored = layout.current(view)
        if stored.version <= cluster.layout.version:
            return
        was_fully_replicated, cluster.layout = cluster.is_fully_replicated, stored
        if was_fully_replicated and not cluster.is_fully_replicated:
            cluster.host.use_partial_replication()
            self.remote_shards.start()
        for number in range(len(cluster.shards), stored.shard_count):
            shard = cluster.host.add_shard(layout.first_configuration(view, number))
            for each in (self.remote_shards, *self._per_shard):
                each.add_shard(shard)
        self.placing.wake()
        self.node_drain.alarm.ring()

    def peer_connected(self, node: str) -> None:
        """Handle a new connection to a peer's service."""
        self.authorizer.peer_connected()
        self.checks.relay.peer_connected(node)
        self.rpc.connected(node)
        self.remote_shards.peer_connected(node)
        self.placing.peer_connected()

    def peer_disconnected(self, node: str) -> None:
        """Handle the loss of that connection."""
        self.checks.relay.peer_disconnected(node)
        self.rpc.disconnected(node)
        self.remote_shards.peer_disconnected(node)
        self.resolvers.peer_disconnected(node)
        self._absences.left(node)
        self.balancing.peer_disconnected(node)

    def peer_message(self, node: str, payload: bytes | memoryview) -> None:
        """Handle a message from a peer's service."""
        dispatch_peer_message(node, payload, self.checks.relay, self.resolution_rpc, self.remote_shards, self.rpc)

    def leadership(self, shard: int, is_leader: bool) -> None:
        """Announce a leadership change, and take over the shard's duties if this node is the new leader."""
        self.remote_shards.leadership_changed(shard)
        self.consumers.watches.end_all()
        if is_leader:
            self.delivery.wake_shard(shard)
            if shard == METADATA_SHARD:
                self.admin.groups.filter_claims.began_to_lead()
            self.checks.began_to_lead(shard)
            self.timers[shard].alarm.ring()
            self.dead_letter_counts.began_to_lead()
            self.resolvers.began_to_lead(shard)
            self.reconcile.wake()
            self.resets.wake()
            self.group_expiry.wake()
            self.registry.wake()
            self.placing.wake_shard(shard)
            self.node_drain.alarm.ring()
        # Last, because it may import a feature, which fails if the process has run out of open files.
        self.features.wake(shard)

    def membership_changed(self, shard: int) -> None:
        """Resume the work that waits for a shard's membership to change."""
        self.cluster.membership_changed()
        if shard == METADATA_SHARD:
            self.placing.wake()
        else:
            self.placing.wake_shard(shard)


def _send_forwarded(cluster: Cluster, node: str, message: bytes) -> bool:
    return cluster.host.send_to_service(node, relay_pb2.Relay(forwarded=message).SerializeToString())
