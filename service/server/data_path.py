"""Builds what stores, checks and delivers messages on the shards that a node leads."""

import asyncio
from random import Random

from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.consume.delivery import Delivery
from tallymq.service.core.consume.leases import Leases
from tallymq.service.core.consume.presence import Presence
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.overload.admission import Admission
from tallymq.service.core.overload.pacing import Pacing, Position
from tallymq.service.core.produce.frames import Frames
from tallymq.service.core.produce.identities import Identities
from tallymq.service.core.produce.piggyback import Piggyback
from tallymq.service.core.quotas.enforcer import Enforcer
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.core.transactions.producers import Producers
from tallymq.service.core.transactions.sessions import Sessions
from tallymq.service.observability.metrics import Metrics
from tallymq.service.observability.traffic import Traffic
from tallymq.service.server.events import Events
from tallymq.service.server.gauges import add_capacity_metrics, add_overload_gauges


class DataPath:
    """The parts behind the broker."""

    def __init__(
        self, cluster: Cluster, settings: ServerSettings, metrics: Metrics, random: Random, events: Events
    ) -> None:
        now_s = asyncio.get_running_loop().time
        self.checks = Checks(
            cluster,
            Sessions(),
            Producers(now_s),
            metrics,
            random,
            grace_ms=settings.orphan_after_ms,
            budget=settings.checks_per_session,
            reserved_interval_ms=settings.rocketmq_check_interval_ms,
        )
        self.admission = Admission(cluster, metrics, settings.overload_delay_ms, settings.queue_bytes_max)
        self.pacing = Pacing(cluster, metrics, self.admission.policy, self._resume_reads)
        self.delivery = Delivery(cluster, metrics, self.pacing)
        self.traffic = Traffic(now_s())
        self.draining = Draining()
        presence = Presence()
        self.leases = Leases(cluster, self.traffic, presence)
        self.consumers = Consumers(cluster, self.delivery, self.leases, presence, self.draining)
        self.enforcer = Enforcer(cluster, metrics, self.admission.would_store)
        self.frames = Frames(
            cluster,
            Identities(random),
            Piggyback(cluster, self.delivery),
            self.admission,
            self.enforcer,
            self.traffic,
            validate_records=settings.validate_records,
            check_after_ms=settings.check_after_ms,
            reserved_check_after_ms=max(settings.check_after_ms, settings.rocketmq_check_interval_ms),
        )
        add_overload_gauges(metrics, self.admission.policy)
        add_capacity_metrics(metrics, settings, self.traffic)
        events.leadership.subscribe(self._leadership)
        events.shard_added.subscribe(self.checks.shards.add_shard)
        events.metadata_changed.subscribe(lambda _: self.pacing.metadata_changed(), self.consumers.metadata_changed)
        events.peer_connected.subscribe(self.checks.forwarder.peer_connected)
        events.peer_disconnected.subscribe(self.checks.forwarder.peer_disconnected)

    def stop(self) -> None:
        """Cancel the background work of admission and delivery."""
        self.admission.stop()
        self.delivery.unfiltered.close()

    def _leadership(self, shard: int, is_leader: bool) -> None:
        self.consumers.watches.end_all()
        self.consumers.handlers.leadership_changed()
        self.consumers.databases.leadership_changed()
        if is_leader:
            self.delivery.wake_shard(shard)
            self.consumers.open_leases.began_to_lead(shard)
            self.checks.began_to_lead(shard)

    def _resume_reads(self, position: Position) -> None:
        self.delivery.grew(position.shard, position.topic, position.queue, position.group)
        self.consumers.watches.grew(position.shard, position.topic, position.queue, position.group)
