"""Builds the service of a node on top of a Raft host."""

from collections.abc import Sequence
from functools import partial
from random import Random

from tallymq.proto import relay_pb2
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.auth.authority import Authority
from tallymq.service.auth.reloading import Reloader
from tallymq.service.bootstrap.peer_setups import PeerSetups
from tallymq.service.config.settings import ServerSettings
from tallymq.service.controllers.expiring_credentials import ExpiringCredentials
from tallymq.service.controllers.quotas import Exchange
from tallymq.service.core.admin.cluster.connections import ConnectionAdmin
from tallymq.service.core.admin.cluster.erasure import ErasureAdmin
from tallymq.service.core.admin.cluster.monitoring import MonitoringAdmin
from tallymq.service.core.admin.cluster.nodes import ReportSources
from tallymq.service.core.admin.cluster.setup import Setups
from tallymq.service.core.admin.groups import unfinished
from tallymq.service.core.admin.topics import delayed
from tallymq.service.core.api import Core
from tallymq.service.core.broker import Broker
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.dispatch import Dispatcher
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.forwarding.clients import RemoteClients, serve_clients
from tallymq.service.core.forwarding.directory import NodeDirectory
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.forwarding.rpc import Rpc, Served
from tallymq.service.core.identity.authenticator import Authenticator
from tallymq.service.core.overload.policy import Stage
from tallymq.service.core.produce.sources import Sources
from tallymq.service.core.queries import replica_queries, transaction_queries
from tallymq.service.core.quotas.gauges import add_tenant_gauges
from tallymq.service.core.shares.memory import MemoryAlarm
from tallymq.service.core.transactions.cross_shard import Resolvers
from tallymq.service.core.transactions.rollback_holds import RollbackHolds
from tallymq.service.features import admin_handlers
from tallymq.service.features.interface import Node
from tallymq.service.gateway.acceptor import GatewayAcceptor
from tallymq.service.observability.metrics import Metrics
from tallymq.service.peers.link_reports import LinkReports
from tallymq.service.peers.remote_shards import RemoteShards
from tallymq.service.peers.resolution_rpc import ResolutionRpc
from tallymq.service.server.access import Access
from tallymq.service.server.administration import Administration
from tallymq.service.server.components import Components, Step
from tallymq.service.server.controllers import Monitors, NodeControllers, ShardControllers
from tallymq.service.server.data_path import DataPath
from tallymq.service.server.events import Events
from tallymq.service.server.features import LoadedFeatures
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

QUERIES = (*replica_queries.QUERIES, *transaction_queries.QUERIES, *delayed.QUERIES, *unfinished.QUERIES)
"""The queries that a node may send to the replicas of another."""


class Parts:
    """The service of one node. `components` starts and stops its background work.

    Each part is built from those before it, and so gets an event only after they have handled it.
    """

    def __init__(
        self,
        cluster: Cluster,
        settings: ServerSettings,
        metrics: Metrics,
        random: Random,
        events: Events | None = None,
        reloader: Reloader | None = None,
        authority: Authority | None = None,
    ) -> None:
        events, reloader = events or Events(), reloader or Reloader(settings)
        self.cluster, self.events = cluster, events
        # The dispatcher comes later, because its audit log uses this link.
        self.rpc = rpc = Rpc(partial(_send_forwarded, cluster), self._serve)
        self.access = access = Access(cluster, settings, metrics, rpc, reloader)
        self.remote_shards = remote = cluster.remote_shards = RemoteShards(cluster, QUERIES, random)
        resolution = ResolutionRpc(cluster, random, metrics)
        events.leadership.subscribe(lambda shard, _: remote.leadership_changed(shard))
        events.leader_changed.subscribe(cluster.leader_changed)
        events.shard_added.subscribe(remote.add_shard)
        events.membership_changed.subscribe(lambda _: cluster.versions.membership_changed())
        events.peer_connected.subscribe(lambda _: access.authorizer.peer_connected())
        self.data = data = DataPath(cluster, settings, metrics, random, events)
        events.peer_connected.subscribe(rpc.connected, remote.peer_connected)
        events.peer_disconnected.subscribe(rpc.disconnected, remote.peer_disconnected)
        self.link_reports = links = LinkReports(cluster)
        events.peer_connected.subscribe(links.peer_changed)
        events.peer_disconnected.subscribe(links.peer_changed)
        receivers = data.checks.forwarder, resolution, remote, links, rpc
        events.peer_message.subscribe(partial(dispatch_peer_message, *receivers))
        self.broker, self.core = broker, core = self._build_core(settings, metrics, random)
        self.gateways = GatewayAcceptor(settings, cluster, broker, reloader, core.clients.links)
        self.shards = ShardControllers(cluster, settings, core, Resolvers(cluster, resolution, random), events)
        self.nodes = NodeControllers(cluster, settings, random, events)
        links.link_cut.subscribe(self.nodes.leadership_handover.alarm.ring)
        events.metadata_changed.subscribe(lambda _: links.alarm.ring())
        self.monitors = Monitors(cluster, settings, core, data, self.shards)
        self.admin = self._build_admin(settings, reloader, authority)
        accounts = self.admin.tenants.accounts
        add_tenant_gauges(metrics, cluster, accounts.tenants)
        self.quotas = Exchange(cluster, data.enforcer, metrics, accounts.ledger, core.connections.counts, rpc)
        events.metadata_changed.subscribe(lambda _: self.quotas.metadata_changed())
        # Last, because an event may import a feature, which fails if the process has run out of open files.
        used = access.authorizer, data.admission, broker, core, data.consumers, data.pacing, data.traffic
        self.features = LoadedFeatures(Node(settings, access.secrets, cluster, *used), events)
        events.applied.subscribe(self._applied)
        self.memory = MemoryAlarm(settings.memory_alarm_bytes, access.pools, metrics)
        self.memory.changed.subscribe(data.admission.set_memory_alarm)
        self.memory.changed.subscribe(core.clients.set_memory_alarm)
        self.memory.grew.subscribe(core.clients.shed)
        self.components = Components(
            self.memory,
            access.verifier,
            Step(self._connect_peers, rpc.close),
            Step(remote.start, remote.close),
            links.alarm,
            Step(stop=data.stop),
            Step(stop=core.forwarding.close),
            access.policy_keeper,
            access.audit,
            Step(stop=data.checks.stop),
            data.checks.shards,
            self.shards.components,
            self.quotas,
            self.nodes.components,
            Step(self._follow_layout),
            self.monitors.components,
            self.expiring_credentials.alarm,
            self.features,
        )

    def _build_core(self, settings: ServerSettings, metrics: Metrics, random: Random) -> tuple[Broker, Core]:
        cluster, access, data = self.cluster, self.access, self.data
        dispatcher = Dispatcher(cluster, access.authorizer, access.verifier, access.audit, metrics, data.draining)
        dispatcher.add(Sources(cluster))
        dispatcher.add(data.delivery.unfiltered)
        dispatcher.add(RollbackHolds(cluster, access.authorizer, data.checks, settings))
        directory = NodeDirectory(cluster)
        forwarding = ForwardingBroker(
            node=cluster.node,
            cluster_name=cluster.name,
            directory=directory,
            router=Router(directory, self.rpc, dispatcher.call),
            check_session=lambda principal, options: broker.check_session(principal, options),
            metrics=metrics,
            draining=data.draining,
            pools=access.pools,
            random=random,
        )
        broker: Broker = Broker(
            cluster=cluster,
            authorizer=access.authorizer,
            dispatcher=dispatcher,
            frames=data.frames,
            checks=data.checks,
            consumers=data.consumers,
            leases=data.leases,
            filter_holds=forwarding.filter_holds,
            handler_watches=forwarding.handler_watches,
            pools=access.pools,
            metrics=metrics,
            draining=data.draining,
        )
        data.delivery.unfiltered.connect(forwarding.at)
        data.delivery.unfiltered.met_filter.subscribe(forwarding.filter_holds.release_soon)
        authenticator = Authenticator(access.verifier.verify, settings.login_failures_per_second)
        core = Core(forwarding, authenticator, access.standing, admin_handlers, broker)
        serve_clients(self.rpc, core.clients)
        self.events.peer_disconnected.subscribe(lambda _: core.route_feed.wake())
        return broker, core

    def _build_connections(self) -> ExpiringCredentials:
        """Build what looks at the clients of this node, of its gateways and of the other nodes."""
        clients = self.core.clients
        connections = ConnectionAdmin(self.cluster, clients, RemoteClients(self.rpc, self.gateways.links))
        self.broker.dispatcher.add(connections)
        self.access.verifier.expiring_login.subscribe(clients.note_login)
        return ExpiringCredentials(self.cluster, self.access.authorizer, connections, self.core.metrics)

    def _build_admin(self, settings: ServerSettings, reloader: Reloader, authority: Authority | None) -> Administration:
        cluster, data, monitors, dispatcher = self.cluster, self.data, self.monitors, self.broker.dispatcher
        self.expiring_credentials = self._build_connections()
        dispatcher.add(ErasureAdmin(cluster, self.core.forwarding.at, self.shards.retention))
        dispatcher.add(MonitoringAdmin(cluster.node, settings.data, monitors.monitor.samples, monitors.monitor.flows))
        sources = ReportSources(
            gateways=self.gateways.statuses,
            overload_stage=self._overload_stage,
            memory_alarm=lambda: self.memory.is_raised,
            warnings=monitors.warnings,
            expiry_ms=reloader.expiry_ms,
            setups=Setups(cluster, settings, reloader),
            expiring_credentials=self.expiring_credentials.found,
            refused_names=self.core.clients.refused_names.recent,
        )
        setups = PeerSetups(cluster, sources.setups, self.rpc)
        used = data.consumers, data.checks, data.draining, self.nodes.absences, monitors.group_lags, sources, setups
        shared = self.access.authorizer, self.core.pools, self.core.forwarding.at, authority, *used
        admin = Administration(dispatcher, cluster, settings, *shared)
        self.events.leadership.subscribe(admin.groups.filter_claims.leadership)
        return admin

    def _overload_stage(self) -> int:
        """The memory alarm sheds normal topics too."""
        stage = Stage.SHED_NORMAL if self.memory.is_raised else self.data.admission.policy.stage
        return stage.value

    def _serve(self, method: str) -> Served:
        return self.broker.dispatcher.serve(method)

    def _connect_peers(self) -> None:
        for node in self.cluster.host.connected_peers():
            self.rpc.connected(node)
            self.data.checks.forwarder.peer_connected(node)

    def _applied(self, shard: int, effects: Sequence[Effect]) -> None:
        """Dispatch the effects of an applied entry. Runs on the event loop and must be fast."""
        for effect in effects:
            if isinstance(effect, QueueGrew):
                # A new leader wakes all the dispatchers of its shard.
                if self.cluster.shards[shard].is_leader:
                    self.data.delivery.grew(shard, effect.topic, effect.queue, effect.group)
                self.data.consumers.watches.grew(shard, effect.topic, effect.queue, effect.group)
                self.cluster.queue_grew(effect.topic, effect.queue)
            elif isinstance(effect, ChecksDue):
                self.data.checks.due(shard, (effect.producer_group, effect.principal), effect.due_ms)
            elif isinstance(effect, TimersDue):
                self.shards.timers[shard].alarm.set_due(effect.due_ms)
            elif isinstance(effect, CrossShardDue):
                self.shards.resolvers.due(shard, effect.due_ms)
            elif isinstance(effect, GroupChanged):
                self.data.delivery.wake_group(shard, effect.group)
                self.data.consumers.watches.end_group(shard, effect.group)
                if shard == METADATA_SHARD:
                    self.data.consumers.databases.group_changed(effect.group)
            elif isinstance(effect, MetadataChanged) and shard == METADATA_SHARD:
                self._follow_layout()
                self.access.authorizer.refresh(self.cluster.metadata.view)
                self.cluster.metadata_changed(effect)
                self.events.metadata_changed(effect)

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
            self.events.shard_added(cluster.host.add_shard(layout.first_configuration(view, number)))
        self.events.layout_changed()


def _send_forwarded(cluster: Cluster, node: str, message: bytes) -> bool:
    return cluster.host.send_to_service(node, relay_pb2.Relay(forwarded=message).SerializeToString())
