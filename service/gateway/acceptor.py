"""A node's end of the links: authenticates gateways on the client port and gives each a `Backend`."""

import asyncio
import ssl
import time
from dataclasses import dataclass
from functools import partial

import grpc
import structlog

from tallymq.raftlog.transport.acceptor import HANDSHAKES_MAX, first_of_busiest
from tallymq.raftlog.transport.failure_log import FailureLog
from tallymq.raftlog.transport.tls import accepting_context
from tallymq.service.auth.certificates import peer_files
from tallymq.service.auth.reloading import Reloader
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.admin.cluster.nodes import GatewayStatus
from tallymq.service.core.broker import Broker
from tallymq.service.core.clients.sockets import address_of_peer
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.identity.authenticator import certified_principal
from tallymq.service.fronts.grpc.calls import GenericHandler, caller_of
from tallymq.service.fronts.grpc.intake import Context
from tallymq.service.gateway.admission import Admission, GatewayHello, GatewayRejected, NodeHello
from tallymq.service.gateway.backend import Backend
from tallymq.service.gateway.link import HANDSHAKE_S, PLAIN_METHOD, SERVICE, TLS_METHOD, Link, LinkClosed

log = structlog.get_logger("tallymq.service.gateway")


@dataclass(frozen=True)
class _Linked:
    hello: GatewayHello
    since_s: float
    backend: Backend


class GatewayAcceptor:
    """The gRPC service that gateways link to."""

    def __init__(
        self, settings: ServerSettings, cluster: Cluster, broker: Broker, reloader: Reloader, addresses: set[str]
    ) -> None:
        files = peer_files(settings)
        self._tls = accepting_context(files) if files is not None else None
        self._admission = Admission(settings)
        self._gateways_max = settings.gateways_max
        self._addresses = addresses
        """Where the linked gateways connect from."""
        self._cluster = cluster
        self._make_backend = partial(Backend, broker, cluster, settings.sessions_max)
        self._handshakes: dict[asyncio.Timeout, str] = {}
        self._linked: dict[Link, _Linked] = {}
        self._failures = FailureLog(asyncio.get_running_loop().time)
        reloader.server.add(partial(Admission, settings), self._use_admission)
        if files is not None:
            reloader.peer.add(partial(accepting_context, files), self._use_tls)

    def handler(self) -> GenericHandler:
        """Return the handler to register with the gRPC server."""

        async def plain(_requests: object, context: Context) -> None:
            await self._serve(context, is_tls=False)

        async def tls(_requests: object, context: Context) -> None:
            await self._serve(context, is_tls=True)

        stream = grpc.stream_stream_rpc_method_handler
        return grpc.method_handlers_generic_handler(SERVICE, {PLAIN_METHOD: stream(plain), TLS_METHOD: stream(tls)})

    def statuses(self) -> list[GatewayStatus]:
        """Return the linked gateways, sorted by name."""
        now_s = time.monotonic()
        found = [
            GatewayStatus(
                linked.hello.name,
                linked.hello.client_address,
                linked.hello.http_address,
                linked.hello.version,
                linked.hello.uptime_ms + int((now_s - linked.since_s) * 1_000),
                linked.hello.clients.is_public and not linked.hello.clients.requires_certificate,
                linked.backend.routes.cut_nodes(),
            )
            for linked in self._linked.values()
        ]
        return sorted(found, key=lambda status: status.gateway)

    def links(self) -> dict[str, Rpc]:
        """Return the means to call each linked gateway, by name."""
        return {linked.hello.name: linked.backend.rpc for linked in self._linked.values()}

    def _use_admission(self, admission: Admission) -> None:
        self._admission = admission

    def _use_tls(self, context: ssl.SSLContext) -> None:
        self._tls = context

    async def _serve(self, context: Context, *, is_tls: bool) -> None:
        link, address = Link(context.read, context.write), context.peer()
        is_local = not certified_principal(caller_of(context)).is_public
        try:
            hello = await self._handshake(link, address, is_tls=is_tls, is_local=is_local)
            if self._cluster.node in hello.linked_nodes:
                await link.send_hello(NodeHello(self._cluster.node, self._cluster.name))
            else:
                self._addresses.add(address_of_peer(address))
                await self._run(link, hello, has_certificate=is_tls)
        except GatewayRejected as rejection:
            self._failures.note_unaccepted(address, f"as a gateway, {rejection}")
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, str(rejection))
        except LinkClosed as closed:
            await context.abort(grpc.StatusCode.ABORTED, str(closed))
        except grpc.aio.InternalError:
            # gRPC raises this if the gateway disconnects during a write.
            return
        finally:
            self._addresses.discard(address_of_peer(address))

    async def _handshake(self, link: Link, address: str, *, is_tls: bool, is_local: bool) -> GatewayHello:
        """Return the hello of an acceptable gateway. Raises GatewayRejected, LinkClosed."""
        if len(self._handshakes) >= HANDSHAKES_MAX:
            evicted = first_of_busiest(self._handshakes)
            del self._handshakes[evicted]
            if not evicted.expired():
                evicted.reschedule(0)
        timeout = asyncio.timeout(HANDSHAKE_S)
        self._handshakes[timeout] = address
        try:
            async with timeout:
                return await self._authenticate(link, is_tls=is_tls, is_local=is_local)
        except TimeoutError:
            raise LinkClosed("the handshake timed out") from None
        finally:
            self._handshakes.pop(timeout, None)

    async def _authenticate(self, link: Link, *, is_tls: bool, is_local: bool) -> GatewayHello:
        if not self._gateways_max:
            raise GatewayRejected("the node accepts no gateways: its gateways_max is 0")
        try:
            certificate = None
            if is_tls:
                if self._tls is None:
                    raise GatewayRejected("the node has no peer_certificate and peer_ca: give both ends one, or none")
                certificate = await link.start_tls(self._tls, server_side=True)
            self._admission.check_certificate(certificate, is_local=is_local)
            hello = await link.receive_hello(GatewayHello)
        except LinkClosed as closed:
            raise GatewayRejected(str(closed)) from None
        self._admission.check_hello(hello, has_certificate=is_tls)
        if any(each.node == hello.name for each in self._cluster.nodes):
            raise GatewayRejected(f"{hello.name} is the name of a node: choose another with --node")
        return hello

    async def _run(self, link: Link, hello: GatewayHello, *, has_certificate: bool) -> None:
        if self._cluster.host.is_removed:
            raise LinkClosed(f"{self._cluster.node} was removed from its cluster")
        if len(self._linked) >= self._gateways_max:
            raise LinkClosed(f"the node already has {len(self._linked)} gateways, which is its gateways_max")
        backend = self._make_backend(hello, link.send, has_certificate=has_certificate)
        self._linked[link] = _Linked(hello, time.monotonic(), backend)
        log.info("gateway connected", gateway=hello.name, address=hello.client_address)
        try:
            await link.send_hello(NodeHello(self._cluster.node, self._cluster.name))
            await link.run(backend.received)
        finally:
            del self._linked[link]
            backend.close()
            log.info("gateway disconnected", gateway=hello.name)
