"""Builds the broker and the controllers on top of a Raft host, and passes the host's events to them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from random import Random

from tallymq.proto import relay_pb2
from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.auth.authority import Authority
from tallymq.service.config.settings import ServerSettings
from tallymq.service.controllers.access import PolicyKeeper
from tallymq.service.controllers.balancing import LeaderBalancer
from tallymq.service.controllers.dead_letters import DeadLetters
from tallymq.service.controllers.group_expiry import GroupExpiry
from tallymq.service.controllers.monitor import Monitor, disk_full_ms
from tallymq.service.controllers.node_drain import NodeDrain
from tallymq.service.controllers.placement import PlacementController
from tallymq.service.controllers.quotas import Exchange
from tallymq.service.controllers.reconcile import Reconciler
from tallymq.service.controllers.registry import Registry
from tallymq.service.controllers.resets import Resets
from tallymq.service.controllers.retention import Retention
from tallymq.service.controllers.stalled_groups import StalledGroups
from tallymq.service.controllers.timers import Timers
from tallymq.service.core import replica_queries, transaction_queries
from tallymq.service.core.access import SYSTEM, Authorizer, build_authorizer
from tallymq.service.core.admin import delayed
from tallymq.service.core.admin.administration import Administration
from tallymq.service.core.admin.group_lags import GroupLags
from tallymq.service.core.admin.nodes import Warnings
from tallymq.service.core.api import Core
from tallymq.service.core.audit.recorder import Recorder
from tallymq.service.core.broker import Broker
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.consume.delivery import Delivery
from tallymq.service.core.consume.leases import Leases
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.forwarding.directory import NodeDirectory
from tallymq.service.core.forwarding.methods import serve
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.host import Shard
from tallymq.service.core.identity.authenticator import Authenticator
from tallymq.service.core.identity.secrets import open_secrets
from tallymq.service.core.identity.verifier import Verifier, open_tokens
from tallymq.service.core.leaderless import Absences
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.overload.admission import Admission
from tallymq.service.core.overload.pacing import Pacing, Position
from tallymq.service.core.produce.frames import Frames
from tallymq.service.core.produce.identities import Identities
from tallymq.service.core.produce.piggyback import Piggyback
from tallymq.service.core.quotas.enforcer import Enforcer
from tallymq.service.core.quotas.gauges import add_tenant_gauges
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.core.transactions.cross_shard import Resolvers
from tallymq.service.core.transactions.producers import Producers
from tallymq.service.core.transactions.sessions import Sessions
from tallymq.service.features.mirrors.link import GrpcLink
from tallymq.service.features.mirrors.runner import MirrorRunner
from tallymq.service.features.mqtt.keeper import MqttKeeper
from tallymq.service.observability.metrics import Metrics
from tallymq.service.observability.traffic import Traffic
from tallymq.service.peers.remote_shards import RemoteShards
from tallymq.service.peers.resolution_rpc import ResolutionRpc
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


@dataclass
class Parts:
    """The components of one node's service."""

    cluster: Cluster
    metrics: Metrics
    draining: Draining
    remote_shards: RemoteShards
    resolution_rpc: ResolutionRpc
    admission: Admission
    pacing: Pacing
    delivery: Delivery
    consumers: Consumers
    checks: Checks
    timers: Timers
    resolvers: Resolvers
    reconcile: Reconciler
    retention: Retention
    dead_letters: DeadLetters
    group_lags: GroupLags
    registry: Registry
    placing: PlacementController
    balancing: LeaderBalancer
    node_drain: NodeDrain
    broker: Broker
    rpc: Rpc
    audit: Recorder
    core: Core
    mqtt: MqttKeeper
    resets: Resets
    mirrors: MirrorRunner
    quotas: Exchange
    group_expiry: GroupExpiry
    authorizer: Authorizer
    policy_keeper: PolicyKeeper
    monitor: Monitor
    stalled_groups: StalledGroups

    def start(self) -> None:
        """Start the background work: schedulers and controllers."""
        self.broker.verifier.start()
        for node in self.cluster.host.service_peers():
            self.rpc.connected(node)
        self.remote_shards.start()
        self.policy_keeper.start()
        self.audit.start()
        self.checks.start()
        self.timers.start()
        self.resolvers.start()
        self.reconcile.start()
        self.retention.start()
        self.dead_letters.start()
        self.group_lags.start()
        self.mqtt.start()
        self.resets.start()
        self.mirrors.start()
        self.quotas.start()
        self.group_expiry.start()
        self.registry.start()
        self.placing.start()
        self.balancing.start()
        self.node_drain.start()
        self._follow_layout()
        self.monitor.start()
        self.stalled_groups.start()

    def stop(self) -> None:
        """Stop the background work."""
        self.core.forwarding.close()
        self.broker.verifier.stop()
        self.rpc.close()
        self.admission.stop()
        self.remote_shards.close()
        self.policy_keeper.stop()
        self.audit.stop()
        self.checks.stop()
        self.timers.stop()
        self.resolvers.stop()
        self.reconcile.stop()
        self.retention.stop()
        self.dead_letters.stop()
        self.group_lags.stop()
        self.mqtt.stop()
        self.resets.stop()
        self.mirrors.stop()
        self.quotas.stop()
        self.group_expiry.stop()
        self.registry.stop()
        self.placing.stop()
        self.balancing.stop()
        self.node_drain.stop()
        self.monitor.stop()
        self.stalled_groups.stop()

    def effects(self, shard: int, effects: Sequence[Effect]) -> None:
        """Dispatch the effects of an applied entry. Runs on the event loop and must be fast."""
        for effect in effects:
            if isinstance(effect, QueueGrew):
                self.delivery.grew(effect.topic, effect.queue, effect.group)
                self.consumers.watches.grew(shard, effect.topic, effect.group)
                self.cluster.queue_grew(effect.topic, effect.queue)
            elif isinstance(effect, ChecksDue):
                self.checks.due(shard, (effect.producer_group, effect.principal), effect.due_ms)
            elif isinstance(effect, TimersDue):
                self.timers.due(shard, effect.due_ms)
            elif isinstance(effect, CrossShardDue):
                self.resolvers.due(shard, effect.due_ms)
            elif isinstance(effect, GroupChanged):
                self.delivery.wake_group(shard, effect.group)
                self.consumers.watches.end_group(shard, effect.group)
            elif isinstance(effect, MetadataChanged) and shard == METADATA_SHARD:
                self._follow_layout()
                self.authorizer.refresh(self.cluster.metadata.view)
                self.cluster.metadata_changed()
                self.pacing.metadata_changed()
                self.quotas.metadata_changed()
                self.consumers.metadata_changed()
                self.reconcile.metadata_changed()
                self.mirrors.wake()
                self.mqtt.wake()
                self.resets.wake()
                self.group_expiry.wake()
                self.registry.wake()
                self.placing.metadata_changed()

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
            self._add_shard(cluster.host.add_shard(layout.first_configuration(view, number)))
        self.placing.wake()
        self.node_drain.wake()

    def _add_shard(self, shard: Shard) -> None:
        for part in (self.remote_shards, self.checks, self.timers, self.resolvers, self.retention, self.placing):
            part.add_shard(shard)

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
        self.placing.peer_disconnected(node)
        self.balancing.peer_disconnected(node)

    def peer_message(self, node: str, payload: bytes | memoryview) -> None:
        """Handle a message from a peer's service."""
        dispatch_peer_message(node, payload, self.checks.relay, self.resolution_rpc, self.remote_shards, self.rpc)

    def leadership(self, shard: int, is_leader: bool) -> None:
        """Announce a leadership change, and take over the shard's duties if this node is the new leader."""
        self.remote_shards.leadership_changed(shard)
        self.consumers.watches.end_all()
        self.mirrors.wake()
        if is_leader:
            self.delivery.wake_shard(shard)
            if shard == METADATA_SHARD:
                self.broker.admin.groups.filter_claims.began_to_lead()
                self.mqtt.wake()
            self.checks.began_to_lead(shard)
            self.timers.began_to_lead(shard)
            self.dead_letters.counts.began_to_lead()
            self.resolvers.began_to_lead(shard)
            self.reconcile.wake()
            self.resets.wake()
            self.group_expiry.wake()
            self.registry.wake()
            self.placing.wake_shard(shard)
            self.node_drain.wake()

    def membership_changed(self, shard: int) -> None:
        """Resume the work that waits for a shard's membership to change."""
        self.cluster.membership_changed()
        if shard == METADATA_SHARD:
            self.placing.wake()
        else:
            self.placing.wake_shard(shard)


def build_parts(
    cluster: Cluster, settings: ServerSettings, metrics: Metrics, random: Random, authority: Authority | None = None
) -> Parts:
    """Return the components of a node, not yet started."""
    remote_shards = cluster.remote_shards = RemoteShards(cluster, QUERIES, random)
    resolution_rpc = ResolutionRpc(cluster, random, metrics)
    checks = _build_checks(cluster, settings, metrics, random)
    admission = _build_admission(cluster, settings, metrics)
    pacing = Pacing(cluster, metrics, admission.policy)
    delivery = Delivery(cluster, metrics, pacing)
    leases = Leases(cluster, traffic := Traffic(asyncio.get_running_loop().time()))
    consumers = Consumers(cluster, delivery, leases, draining := Draining())
    pacing.wake = partial(_wake, delivery, consumers)
    enforcer = Enforcer(cluster, metrics, admission.would_store)
    authorizer = build_authorizer(settings)
    absences, group_lags = Absences(cluster), GroupLags(cluster)
    admin = Administration(cluster, settings, authorizer, authority, consumers, checks, draining, absences, group_lags)
    admin.nodes.overload_stage = lambda: admission.policy.stage.value
    broker = Broker(
        cluster=cluster,
        authorizer=authorizer,
        verifier=Verifier(cluster, authorizer, open_tokens(settings), open_secrets(settings)),
        frames=_build_frames(cluster, settings, delivery, admission, enforcer, traffic, random),
        checks=checks,
        consumers=consumers,
        leases=leases,
        admin=admin,
        metrics=metrics,
        draining=draining,
    )
    rpc = Rpc(partial(_send_forwarded, cluster))
    retention = Retention(cluster, settings.retention_interval_ms, settings.trim_batches_max)
    add_gauges(metrics, cluster, checks.sessions, consumers, group_lags, retention)
    add_capacity_metrics(metrics, settings, traffic)
    add_tenant_gauges(metrics, cluster, admin.tenants.accounts.tenants)
    return Parts(
        cluster,
        metrics,
        draining,
        remote_shards,
        resolution_rpc,
        admission,
        pacing,
        delivery,
        consumers,
        checks,
        Timers(cluster),
        Resolvers(cluster, resolution_rpc, random),
        Reconciler(cluster),
        retention,
        dead_letters := DeadLetters(cluster, settings.dead_letters_kept_ms, metrics),
        group_lags,
        Registry(cluster, cluster.nodes, has_members=bool(settings.members)),
        PlacementController(cluster, absences),
        LeaderBalancer(cluster, settings.balance_interval_ms, settings.election_ms_min, random),
        NodeDrain(cluster, has_ca_key=settings.peer_ca_key is not None),
        broker,
        rpc,
        Recorder(broker, cluster, authorizer, rpc, settings),
        core := _build_core(cluster, settings, broker, rpc, random),
        MqttKeeper(cluster, broker.mqtt, core),
        Resets(cluster),
        _build_mirrors(cluster, settings, admission, core),
        Exchange(cluster, enforcer, admin.tenants.accounts.ledger, core.connections.counts, rpc),
        GroupExpiry(cluster, core.forwarding.router),
        authorizer,
        PolicyKeeper(cluster, authorizer, rpc),
        Monitor(cluster, traffic, group_lags, dead_letters.counts, admin.monitoring),
        _build_stalled_groups(cluster, settings, admin, checks, group_lags, core, traffic),
    )


def _build_stalled_groups(
    cluster: Cluster,
    settings: ServerSettings,
    admin: Administration,
    checks: Checks,
    lags: GroupLags,
    core: Core,
    traffic: Traffic,
) -> StalledGroups:
    """Return the scan for stalled groups. Its results and the disk's trend go into the node's report."""
    stalled = StalledGroups(cluster, checks.producers, lags, core.forwarding.router, core.metrics, traffic)
    admin.nodes.warnings = lambda: Warnings(
        stalled.silent_producers,
        stalled.idle_consumers,
        disk_full_ms(admin.monitoring.samples, settings.free_bytes_min),
    )
    return stalled


def _build_mirrors(cluster: Cluster, settings: ServerSettings, admission: Admission, core: Core) -> MirrorRunner:
    async def grow(topic: str, queue_count: int) -> None:
        await core.forwarding.admin.topics.update_topic(SYSTEM, topic, TopicChanges(queue_count=queue_count))

    admin = core.broker.admin.mirrors
    admin.at_node = lambda node: core.forwarding.admin_at(node).mirrors
    admin.runner = MirrorRunner(cluster, admission, open_secrets(settings), GrpcLink, grow)
    admin.runner.add_gauges(core.metrics)
    return admin.runner


def _build_checks(cluster: Cluster, settings: ServerSettings, metrics: Metrics, random: Random) -> Checks:
    producers = Producers(asyncio.get_running_loop().time)
    grace_ms, budget = settings.orphan_after_ms, settings.checks_per_session
    return Checks(cluster, Sessions(), producers, metrics, random, grace_ms=grace_ms, budget=budget)


def _build_admission(cluster: Cluster, settings: ServerSettings, metrics: Metrics) -> Admission:
    admission = Admission(cluster, metrics, settings.overload_delay_ms)
    add_overload_gauges(metrics, admission.policy)
    return admission


def _build_frames(
    cluster: Cluster,
    settings: ServerSettings,
    delivery: Delivery,
    admission: Admission,
    quotas: Enforcer,
    traffic: Traffic,
    random: Random,
) -> Frames:
    return Frames(
        cluster,
        Identities(random),
        Piggyback(cluster, delivery),
        admission,
        quotas,
        traffic,
        validate_records=settings.validate_records,
        check_after_ms=settings.check_after_ms,
    )


def _wake(delivery: Delivery, consumers: Consumers, position: Position) -> None:
    delivery.grew(position.topic, position.queue, position.group)
    consumers.watches.grew(position.shard, position.topic, position.group)


def _build_core(cluster: Cluster, settings: ServerSettings, broker: Broker, rpc: Rpc, random: Random) -> Core:
    serve(rpc, broker)
    directory = NodeDirectory(cluster)
    forwarding = ForwardingBroker(
        node=cluster.node,
        cluster_name=cluster.name,
        directory=directory,
        router=Router(directory, rpc, broker),
        check_session=broker.check_session,
        metrics=broker.metrics,
        draining=broker.draining,
        random=random,
    )
    broker.filter_holds = forwarding.filter_holds
    return Core(forwarding, Authenticator(broker.verifier.verify, settings.login_failures_per_second), broker)


def _send_forwarded(cluster: Cluster, node: str, message: bytes) -> bool:
    return cluster.host.send_to_service(node, relay_pb2.Relay(forwarded=message).SerializeToString())
