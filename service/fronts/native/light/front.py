"""Admits the HTTP Upgrade to the light transport by the rules of a gRPC call, and serves its stream."""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from http import HTTPStatus

from aiohttp import web

from tallymq.proto import light
from tallymq.service.auth.reloading import FileGroup
from tallymq.service.config.settings import Address, ServerSettings
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.clients.sockets import address_text, listener_at
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.fronts.grpc.calls import check_headers, log
from tallymq.service.fronts.grpc.intake import Intake
from tallymq.service.fronts.native.light.connection import LightConnection
from tallymq.service.fronts.native.messaging import SERVICE, Messaging, calls_max
from tallymq.service.fronts.native.offers import Offers

LISTED_PROTOCOL = "light"
"""What the list of connections shows."""
RPC = "Produce"


class LightFront:
    """Serves at most `connections_max` connections, with a pool's margins. It has no port of its own.

    After `bind`, `addresses` returns where the node listens for gRPC and for the HTTP API, if it has one.
    """

    def __init__(
        self,
        settings: ServerSettings,
        offers: Offers,
        connections_max: int,
        addresses: Callable[[], tuple[Address, Address | None]],
    ) -> None:
        self._settings = settings
        self._offers = offers
        self._connections_max = connections_max
        self._addresses = addresses
        self._core: Core | None = None
        self._open: dict[asyncio.Task[object], asyncio.Transport] = {}
        """The task and the transport of each connection."""

    async def bind(self) -> None:
        """Do nothing: the HTTP front has the port."""

    def follow_certificates(self, _files: FileGroup, /) -> None:
        """Do nothing: the HTTP front has the certificates."""

    async def start(self, core: Core, /) -> None:
        """Begin to offer the transport."""
        self._core = core
        self._messaging = Messaging(core.broker, core, self._settings)
        self._intake = Intake(core, SERVICE, calls_max(self._settings))
        self._connections = core.pools.get(
            "light_connections", self._connections_max, "light connections", Error.TOO_MANY_STREAMS, takes_memory=True
        )
        grpc_address, http_address = self._addresses()
        if http_address is not None:
            listener = await asyncio.to_thread(listener_at, http_address.host, http_address.port)
            self._offers.open(grpc_address.port, listener)

    async def drain(self) -> None:
        """Do nothing: the core ends the streams."""

    async def stop(self, grace_s: float, /) -> None:
        """Close the connections whose clients have not closed them within `grace_s`."""
        if self._open:
            await asyncio.wait(self._open, timeout=grace_s)
        for transport in self._open.values():
            transport.abort()

    async def serve(self, request: web.Request, caller: Caller, _is_cross_origin: bool) -> web.StreamResponse:
        """Serve a request that has passed the HTTP listener's guard. Raises Refused, but only before the Upgrade.

        No web page can obtain a ticket, so the origin does not matter.
        """
        if (core := self._core) is None:
            raise Refused(Error.NOT_READY)
        if request.method != "GET" or request.headers.get("Upgrade") != light.PROTOCOL:
            raise Refused(Error.MALFORMED_REQUEST, f"this path takes only a GET with `Upgrade: {light.PROTOCOL}`")
        credentials = check_headers([(key.lower(), value) for key, value in request.headers.items()], core.cluster_name)
        grpc_peer = self._offers.peer_of(request.headers.get(light.TICKET_KEY, ""), caller)
        principal = await core.authenticator.authenticate(caller, credentials)
        await core.standing.admit(principal)
        if (transport := request.transport) is None:
            raise asyncio.CancelledError
        response = web.StreamResponse(
            status=HTTPStatus.SWITCHING_PROTOCOLS, headers={"Connection": "Upgrade", "Upgrade": light.PROTOCOL}
        )
        with ExitStack() as connected:
            connected.enter_context(self._connections.hold(principal.name))
            # A drain waits for the stream's replies, but not for a client that is slow to close.
            with core.draining.call(), self._intake.counted(RPC, principal):
                self._register(core, transport, principal, caller, connected)
                connection = LightConnection(transport, grpc_peer, core.pools.request_bytes, principal.name)
                await response.prepare(request)
                refused = await self._run(connection, principal)
            core.metrics.count_call(RPC, refused.name if refused else "OK")
            await connection.end(refused)
        return response

    def _register(
        self, core: Core, transport: asyncio.Transport, principal: Principal, caller: Caller, connected: ExitStack
    ) -> None:
        """List the connection until `connected` exits, which closes it."""
        task = asyncio.current_task()
        assert task is not None
        self._open[task] = transport
        connected.callback(self._open.pop, task)
        connected.callback(transport.abort)
        address = address_text(*transport.get_extra_info("peername")[:2])
        listed = core.clients.connected(address, LISTED_PROTOCOL, principal, transport.abort, caller=caller)
        connected.enter_context(listed)
        core.clients.add_call(address, principal, LISTED_PROTOCOL)

    async def _run(self, connection: LightConnection, principal: Principal) -> Refused | None:
        """Serve the stream, and return the error that has ended it."""
        try:
            await self._messaging.produce(connection, principal)
        except Exception as error:  # noqa: BLE001 - every failure is reported to the client as an error code
            refused = from_exception(error)
            if refused.name == Error.INTERNAL_ERROR:
                log.error("call failed", rpc=RPC, exc_info=error)
            return refused
        return None
