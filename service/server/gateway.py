"""One gateway: binds its ports, links to the nodes, then serves the same fronts as a node. It writes no file."""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from random import SystemRandom
from typing import Any, cast

import structlog

from tallymq.service.auth.reloading import Reloader
from tallymq.service.config.addresses import announced
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.core.admin.access.users import AccessAdmin
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.forwarding.clients import serve_clients
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.identity.authenticator import Authenticator
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.shares.memory import MemoryAlarm
from tallymq.service.core.shares.pools import Pools
from tallymq.service.features import admin_handlers
from tallymq.service.gateway.admission import PROTOCOL_VERSION, ClientRules, GatewayHello, GatewayRejected, client_rules
from tallymq.service.gateway.dialer import NodeLinks
from tallymq.service.gateway.directory import GatewayDirectory
from tallymq.service.gateway.identities import RemoteVerifier
from tallymq.service.gateway.link import LinkClosed
from tallymq.service.gateway.sessions import ClientSessions
from tallymq.service.gateway.standing import RemoteStanding
from tallymq.service.observability.metrics import Metrics
from tallymq.service.server.components import Components, Step, in_background
from tallymq.service.server.serving import Serving
from tallymq.service.version import VERSION

QUIET_S = 2.0
"""How long a starting gateway waits before it prints what it is waiting for."""
POLL_S = 0.05

log = structlog.get_logger("tallymq.service")


class Gateway:
    """Starts and stops a gateway."""

    def __init__(self, settings: ServerSettings) -> None:
        self.settings = settings
        self.core: Core | None = None
        self.reloader = Reloader(settings)
        self._started_s = time.monotonic()
        self._clients = client_rules(settings)
        self._version = VERSION
        self._metrics = Metrics()
        self._serving = Serving(settings, self._metrics, self._report, self.reloader)
        self._links = NodeLinks(settings, self._hello, self)
        self._rpc = Rpc(self._links.send)
        self._directory = GatewayDirectory(self._rpc, self._links.set_nodes)
        self._directory.revoked.subscribe(self._links.revoke)
        self._sessions = ClientSessions(settings.node, self._rpc)
        self._standing = RemoteStanding(
            lambda principal: cast("Core", self.core).forwarding.call(AccessAdmin.get_auth_status, principal),
            lambda principal: cast("Core", self.core).forwarding.route(principal),
        )
        self._pools = Pools(self._standing.is_administrator, settings.request_bytes_max)
        self._components = Components()
        self._metrics.gauge("tallymq_gateway_linked", "Whether the gateway has a link to a node", self._link_samples)
        self._metrics.gauge("tallymq_gateway_ready", "Whether it reaches the cluster", lambda: [({}, self.is_ready)])
        self._metrics.gauge("tallymq_gateway_sessions", "Check sessions", lambda: [({}, self._sessions.count)])

    @property
    def address(self) -> str:
        """The address of the gRPC port, once it is bound."""
        return str(self._serving.grpc.address)

    @property
    def api_url(self) -> str:
        """Where the HTTP API is served once it is bound, or "" if it is not."""
        return self._serving.http.api_url

    @property
    def is_ready(self) -> bool:
        """Whether it reaches the leader of any shard. One shard's outage must not take all gateways out of service."""
        return self._directory.is_fresh and not self._links.nodes.isdisjoint(self._directory.leaders.values())

    async def start(self, on_waiting: Callable[[str], None]) -> None:
        """Return once clients are served, however long the cluster takes. Meanwhile `on_waiting` gets each new reason.

        Raises StartFailedError, or SettingsError, also if the nodes reject this gateway.
        """
        memory = MemoryAlarm(self.settings.memory_alarm_bytes, self._pools, self._metrics)
        memory.changed.subscribe(lambda raised: self.core.clients.set_memory_alarm(raised) if self.core else None)
        memory.grew.subscribe(lambda tenants: self.core.clients.shed(tenants) if self.core else None)
        self._components = Components(
            Step(self._serving.bind, self._serving.stop),
            Step(self._follow_certificates),
            self.reloader,
            self._links,
            in_background(self._directory.run),
            Step(partial(self._wait_for_cluster, on_waiting)),
            Step(stop=self._standing.close),
            memory,
            Step(self._build_core, lambda: self.core.forwarding.close() if self.core else None),
            Step(lambda: self._serving.start(cast("Core", self.core)), self._serving.stop),
            in_background(self._publish_readiness),
        )
        await self._components.start()

    async def stop(self, grace_s: float) -> None:
        """Drain, then close the ports and the links."""
        self._serving.grace_s = grace_s
        await self._components.stop()

    # NodeListener

    def connected(self, node: str) -> None:
        """Begin to send calls to a node."""
        self._rpc.connected(node)

    def received(self, node: str, payload: bytes | memoryview) -> None:
        """Handle a node's message. Raises LinkClosed if it is malformed."""
        try:
            self._rpc.received(node, payload)
        except Refused as error:
            raise LinkClosed(error.message) from None

    def disconnected(self, node: str, *, was_silent: bool) -> None:
        """Fail the calls to a node, so that they are retried elsewhere."""
        self._directory.note_unlinked(node, was_silent=was_silent)
        self._rpc.disconnected(node)

    # Internals

    def _follow_certificates(self) -> None:
        self._links.follow_certificates(self.reloader)
        self.reloader.server.add(partial(client_rules, self.settings), self._use_client_rules)

    async def _wait_for_cluster(self, on_waiting: Callable[[str], None]) -> None:
        reported: set[str] = set()
        while True:
            is_late = time.monotonic() - self._started_s >= QUIET_S
            # Briefly wait for the remaining links too, so that the first calls need no retry.
            if self.is_ready and (is_late or self._links.nodes >= self._directory.nodes.keys()):
                return
            failures = self._links.failures
            rejections = [(at, each) for at, each in failures.items() if isinstance(each, GatewayRejected)]
            if rejections and not self._links.nodes and failures.keys() >= set(self.settings.upstream):
                raise SettingsError("the node at {} rejects this gateway: {}".format(*rejections[0]))
            reason = "; ".join(sorted(f"{address}: {failure}" for address, failure in failures.items()))
            if is_late and reason not in reported:
                reported.add(reason)
                on_waiting(reason or ("no shard has a leader yet" if self._links.nodes else "no node has answered yet"))
            await asyncio.sleep(POLL_S)

    async def _publish_readiness(self) -> None:
        """Keep the gRPC health service in step with /health."""
        was_ready = True
        while not self._serving.is_draining:
            if self.is_ready != was_ready:
                was_ready = not was_ready
                if was_ready:
                    log.info("reaches the cluster again")
                else:
                    log.warning("does not reach the cluster")
                await self._serving.grpc.set_serving(was_ready)
            await asyncio.sleep(5 * POLL_S)

    def _build_core(self) -> None:
        forwarding = ForwardingBroker(
            node=self.settings.node,
            cluster_name=self._links.cluster,
            directory=self._directory,
            router=Router(self._directory, self._rpc, None),
            check_session=self._sessions.open,
            metrics=self._metrics,
            draining=Draining(),
            pools=self._pools,
            random=SystemRandom(),
        )
        verifier = RemoteVerifier(forwarding.call, has_certificate=self.settings.peer_certificate is not None)
        authenticator = Authenticator(verifier.verify, self.settings.login_failures_per_second)
        self.core = Core(forwarding, authenticator, self._standing, admin_handlers)
        serve_clients(self._rpc, self.core.clients)

    def _use_client_rules(self, rules: ClientRules) -> None:
        self._clients = rules

    def _hello(self) -> GatewayHello:
        return GatewayHello(
            PROTOCOL_VERSION,
            self.settings.node,
            cluster="",
            version=self._version,
            client_address=announced(self.settings.advertise or self._serving.grpc.address),
            http_address=announced(self.settings.listen_http or self.settings.listen_metrics),
            uptime_ms=int((time.monotonic() - self._started_s) * 1_000),
            clients=self._clients,
        )

    def _link_samples(self) -> list[tuple[dict[str, str], float]]:
        return [({"peer": node}, node in self._links.nodes) for node in sorted(self._directory.nodes)]

    def _report(self) -> tuple[bool, dict[str, Any]]:
        """Return whether clients are served, and details."""
        state = "stopping" if self._serving.is_draining else "starting" if self.core is None else "serving"
        state = "disconnected" if state == "serving" and not self.is_ready else state
        return state == "serving", {
            "gateway": self.settings.node,
            "cluster": self._links.cluster or None,
            "state": state,
            "nodes": {node: node in self._links.nodes for node in sorted(self._directory.nodes)},
            "failures": {str(address): str(failure) for address, failure in self._links.failures.items()},
        }
