"""One node: binds its ports, starts the Raft host, then serves. It drains, then stops in reverse order."""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from random import SystemRandom
from typing import Any

from tallymq.proto.broker_logic.model import NodeAddress
from tallymq.raftlog.maintenance.disk_speed import HUNG_MS
from tallymq.raftlog.node.host import Host, HostListener
from tallymq.raftlog.node.shard_builder import wall_ms
from tallymq.raftlog.settings import HostSettings, Member
from tallymq.raftlog.transport.tls import accepting_context, check_own, dialling_context
from tallymq.service.auth.authority import Authority, AuthorityUnusable
from tallymq.service.auth.certificates import peer_files
from tallymq.service.auth.join_identity import JoinIdentity, join_identity
from tallymq.service.auth.reloading import Reloader
from tallymq.service.bootstrap.renewal import Renewal
from tallymq.service.bootstrap.signing import KeySetting, SignerAnnouncements
from tallymq.service.config.addresses import dialable, reached_at
from tallymq.service.config.settings import ServerSettings
from tallymq.service.controllers.access import Recovery
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import HEALTHY, Shard
from tallymq.service.fronts.listening import StartFailedError
from tallymq.service.observability.metrics import Metrics
from tallymq.service.server.components import Component, Components, Step, in_background
from tallymq.service.server.events import Events
from tallymq.service.server.gauges import add_log_gauges, add_scrub_gauges
from tallymq.service.server.serving import Serving
from tallymq.service.server.wiring import Parts
from tallymq.service.version import VERSION

READY_S_MAX = 2.5
"""How long a standalone node waits to lead its shards before it reports that it is ready."""
CROWDED_CALLS = 200
"""Ending this many open calls and streams takes about as long as a leadership transfer."""


StartHost = Callable[[HostSettings, HostListener, str], Awaitable[Any]]


class Node:
    """Starts and stops a node. `failed` resolves to the reason if the node has to exit."""

    def __init__(self, settings: ServerSettings, start_host: StartHost = Host.start) -> None:
        self.settings = settings
        self.address = settings.listen
        self.api_url = ""
        self.failed: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.host: Any = None
        self.parts: Parts | None = None
        self.events = Events()
        self.events.stopped.subscribe(self._fail)
        self.reloader = Reloader(settings)
        self._ca_key = KeySetting(settings, self.reloader.authority)
        self._authority: Authority | None = None
        self.renewal: Renewal | None = None
        self._start_host = start_host
        self._metrics = Metrics()
        self._serving = Serving(settings, self._metrics, self._report, self.reloader)
        self._service = Components()
        self._components = Components(
            Step(self._check_certificates),
            Step(self._bind, self._serving.stop),
            Step(self._open_host, self._close_host),
            Step(self._start_service, lambda: self._service.stop()),
        )

    async def start(self) -> None:
        """Return once clients are served. Raises StartFailedError, SettingsError, or an error of the host."""
        await self._components.start()

    async def step_down_if_crowded(self) -> None:
        """Before a drain that will take long, transfer the leaderships: a draining leader serves no new call.

        A node with few calls keeps them until it stops, so that the calls in flight finish where they began.
        """
        if self.parts is not None and self.parts.core.draining.in_flight >= CROWDED_CALLS:
            await self.host.transfer_leaderships()

    async def drain(self, grace_s: float) -> None:
        """Reject new calls, and wait up to `grace_s` for those in flight."""
        await self._serving.drain(grace_s)

    async def stop(self, grace_s: float | None = None) -> None:
        """Drain, then stop the fronts, the background work and the host."""
        self._serving.grace_s = self.settings.drain_ms_max / 1_000 if grace_s is None else grace_s
        await self._components.stop()

    def reload(self) -> None:
        """Read `peer_ca_key` and the certificates again, as SIGHUP asks."""
        self._ca_key.read_again()
        self.reloader.request()

    def term_of(self, number: int) -> int | None:
        """Return a shard's current term, or None before the host has started or if there is no such shard."""
        shard = None if self.host is None else self.host.shards.get(number)
        return None if shard is None else shard.term

    def _fail(self, reason: str) -> None:
        if not self.failed.done():
            self.failed.set_result(reason)

    def _check_certificates(self) -> None:
        if (files := peer_files(self.settings)) is not None:
            # Check before any file is created: with another node's certificate, every peer would reject this node.
            check_own(files, self.settings.node)
        try:
            self._authority = self._ca_key.open()
        except AuthorityUnusable as error:
            raise StartFailedError(str(error)) from None

    async def _bind(self) -> None:
        await self._serving.bind()
        self.address, self.api_url = self._serving.grpc.address, self._serving.http.api_url

    async def _open_host(self) -> None:
        self.host = await self._start_host(host_settings(self.settings), self.events, VERSION)
        await self._wait_for_leadership()

    async def _close_host(self) -> None:
        if self.host is not None:
            await self.host.stop()

    async def _wait_for_leadership(self) -> None:
        """Wait until a standalone node leads all its shards, so that clients never see it without leaders.

        Skipped if its cluster has grown since: peers announce their leadership on connecting, and the components must
        exist by then to receive that.
        """
        has_grown = any(len(shard.configuration.places) > 1 for shard in self.host.shards.values())
        if has_grown or len(self.settings.members) > 1 or self.settings.joins:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(READY_S_MAX):
                while not all(shard.is_leader for shard in self.host.shards.values()):  # noqa: ASYNC110 - once, at start
                    await asyncio.sleep(0.005)

    async def _start_service(self) -> None:
        cluster = Cluster(
            node=self.settings.node,
            name=self.settings.cluster,
            host=self.host,
            nodes=self._nodes(),
            now_ms=now_ms,
            wall_ms=wall_ms,
            replication_factor=self.settings.copies,
            holds_upgrades=self.host.holds_upgrades,
        )
        add_log_gauges(self._metrics, self.host.reclaiming)
        add_scrub_gauges(self._metrics, self.host.scrubbing, self.host.snapshots)
        self.parts = Parts(
            cluster, self.settings, self._metrics, SystemRandom(), self.events, self.reloader, self._authority
        )
        self._service = self._list_service(self.parts)
        await self._service.start()

    def _list_service(self, parts: Parts) -> Components:
        """Return the components that need the host."""
        self._serving.grpc.add_unlisted(parts.gateways.handler())
        return Components(
            parts.components,
            in_background(Recovery(self.settings.data, parts.core.forwarding.call).run),
            *self._follow_certificates(parts),
            Step(partial(self._serving.start, parts.core), self._serving.stop),
        )

    def _follow_certificates(self, parts: Parts) -> list[Component]:
        """Return the components that keep the certificates in use current."""
        admin, reloader = parts.admin, self.reloader

        def use_identity(identity: JoinIdentity) -> None:
            admin.membership.identity = replace(identity, can_sign=admin.nodes.can_sign)

        def use_authority(authority: Authority | None) -> None:
            assert self.renewal is not None
            admin.joining.authority = self.renewal.signer.authority = authority
            can_sign = authority is not None
            admin.nodes.can_sign = parts.nodes.leadership_handover.has_ca_key = can_sign
            use_identity(admin.membership.identity)
            announcements.announce(can_sign)

        if (files := peer_files(self.settings)) is None:
            return [reloader]
        reloader.peer.add(
            lambda: (accepting_context(files), dialling_context(files)), lambda both: self.host.use_tls(*both)
        )
        reloader.peer.add(partial(join_identity, self.settings), use_identity)
        self.renewal = Renewal(self.settings, parts.cluster, parts.rpc, self._authority)
        announcements = SignerAnnouncements(parts.cluster, parts.rpc, can_sign=admin.nodes.can_sign)
        reloader.authority.add(self._ca_key.open, use_authority)
        parts.nodes.registry.revoked.subscribe(parts.access.authorizer.open_calls.recheck)
        return [self.renewal, announcements, reloader]

    def _nodes(self) -> list[NodeAddress]:
        settings = self.settings
        if not settings.members:
            client = settings.advertise or self.address
            # A standalone node has no peer port.
            return [NodeAddress(settings.node, dialable(str(client)), "")]
        return [
            NodeAddress(member.node, dialable(str(member.client)), dialable(str(member.peer)), member.zone)
            for member in settings.members
        ]

    def _report(self) -> tuple[bool, dict[str, Any]]:
        """Return whether all local replicas are healthy, and details. A node need not lead any shard.

        A node that rejects writes is healthy: it serves reads and lets other nodes lead, and `refusal` gives the
        reason. A removed node is not, because it has nothing to serve, nor is one that still waits for the grants.
        Nor is a node whose disk hangs: it counts towards no quorum, so a rollout or an eviction must not stop another.
        """
        if self.parts is None or self._serving.is_draining:
            return False, {"node": self.settings.node, "state": "stopping" if self._serving.is_draining else "starting"}
        cluster = self.parts.cluster
        shards = [
            {"shard": shard.number, "leader": shard.leader, "health": _health(shard, cluster)}
            for shard in cluster.shards.values()
        ]
        host = cluster.host
        is_healthy = all(_health(shard, cluster) == HEALTHY for shard in cluster.held())
        is_healthy = is_healthy and self.parts.access.authorizer.has_started()
        is_hung = host.disk_status.pending_sync_ms >= HUNG_MS
        error = None if host.write_error is None else str(host.write_error)
        details = {"node": self.settings.node, "cluster": self.settings.cluster, "refusal": error, "shards": shards}
        if host.is_removed or is_hung:
            return False, details | {"state": "removed" if host.is_removed else "disk hung"}
        return is_healthy, details


def _health(shard: Shard, cluster: Cluster) -> str:
    """Return the health of the local replica, if there is one, or that the shard has no leader."""
    health = shard.health if cluster.holds(shard) else HEALTHY
    return health if shard.leader or health != HEALTHY else "no leader"


def now_ms() -> int:
    """Return the Unix milliseconds at the start of the process, plus the time since. This clock never jumps."""
    return _STARTED_AHEAD_MS + time.monotonic_ns() // 1_000_000


_STARTED_AHEAD_MS = wall_ms() - time.monotonic_ns() // 1_000_000


def host_settings(settings: ServerSettings) -> HostSettings:
    """Return the Raft host's settings."""
    return HostSettings(
        node=settings.node,
        cluster=settings.cluster,
        data_directory=settings.data,
        shard_count=settings.shards,
        replication_factor=settings.copies,
        members=tuple(Member(member.node, member.peer.host, member.peer.port) for member in settings.members),
        joins=settings.joins,
        reached=reached_at(settings),
        admits=settings.peer_ca_key is not None,
        holds_upgrades=settings.hold_upgrades,
        listen_host=settings.listen_peers.host,
        listen_port=settings.listen_peers.port,
        tls=peer_files(settings),
        heartbeat_ms=settings.heartbeat_ms,
        election_ms_min=settings.election_ms_min,
        election_ms_max=settings.election_ms_max,
        entry_bytes_max=settings.entry_bytes_max,
        queue_bytes_max=settings.queue_bytes_max,
        segment_bytes=settings.segment_bytes,
        flush_log_bytes=settings.flush_log_bytes,
        flush_interval_ms=settings.flush_interval_ms,
        free_bytes_min=settings.free_bytes_min,
        ballast_bytes=settings.ballast_bytes,
        compaction_share_percent=settings.carry_share_percent,
        compaction_bytes_per_second=settings.carry_bytes_per_second,
        log_kept_bytes=settings.log_kept_bytes,
        rebuilds_damaged=settings.rebuild_damaged,
        scrub_bytes_per_second=settings.scrub_bytes_per_second,
        scrub_interval_ms=settings.scrub_interval_ms,
        snapshot_bytes_per_second=settings.snapshot_bytes_per_second,
    )
