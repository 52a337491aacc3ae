"""Accepts MQTT connections on `listen_mqtt`, and WebSocket connections from the HTTP front."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import structlog
from aiohttp import web

from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.clients.sockets import address_text
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.core.shares.pool import TenantShares
from tallymq.service.core.tasks import Tasks, wait_up_to
from tallymq.service.features.mqtt import CONNECTIONS_MAX, LISTEN, catch_all_of
from tallymq.service.features.mqtt.front.connection import CONNECT_S, Connection
from tallymq.service.features.mqtt.front.packets import PACKET_BYTES_MAX
from tallymq.service.features.mqtt.front.reasons import Reason, Violation
from tallymq.service.features.mqtt.front.streams import Stream, Tcp, Transport, WebSocket
from tallymq.service.features.mqtt.hub import Hub
from tallymq.service.fronts.http.front import ServeWebSocket
from tallymq.service.fronts.listener import Listener
from tallymq.service.fronts.listening import certified_caller

POOL = "mqtt_connections"

log = structlog.get_logger("tallymq.service.features.mqtt.front")


class MqttFront:
    """Serves up to `connections_max` connections, which are those that it has open files for."""

    def __init__(self, settings: ServerSettings, connections_max: int) -> None:
        self._settings = settings
        self._listener = Listener[Connection](
            settings, [LISTEN.key], self._protocol, CONNECT_S, connections_max, demands_certificate=True
        )
        self.bind, self.follow_certificates = self._listener.bind, self._listener.follow_certificates
        self._hub: Hub | None = None
        self._is_draining = False
        self._tasks = Tasks(lambda error: log.error("MQTT connection failed", exc_info=error))

    async def start(self, core: Core, /) -> None:
        """Serve clients."""
        self._hub = Hub(core, catch_all_of(self._settings))
        if (most := self._listener.connections_max) > (limit := CONNECTIONS_MAX.of(self._settings)):
            core.pools.get(POOL, limit, "MQTT connections", Error.TOO_MANY_STREAMS)
        else:
            core.pools.by_name[POOL] = TenantShares(most, "MQTT connections", Error.TOO_MANY_STREAMS)
        core.metrics.gauge(
            "tallymq_mqtt_connections", "Open MQTT connections", lambda: [({}, len(self._listener.open))]
        )
        log.info("serving MQTT", port=self._listener.port, tls=self._listener.has_tls)

    async def drain(self) -> None:
        """End all connections, so that their clients move to another server."""
        self._is_draining = True
        self._listener.close()
        for connection in self._listener.open:
            connection.end(Refused(Error.SHUTTING_DOWN))

    async def stop(self, grace_s: float, /) -> None:
        """Close what remains within `grace_s`."""
        await self._listener.wait_closed()
        await wait_up_to(grace_s, self._tasks.wait())
        self._tasks.cancel()
        await self._tasks.wait()
        if self._hub is not None:
            self._hub.stop()

    async def serve_websocket(self, request: web.Request, caller: Caller, is_cross_origin: bool) -> web.StreamResponse:
        """Upgrade a request, and serve it until it ends. Raises Refused."""
        response = web.WebSocketResponse(protocols=("mqtt",), compress=False, max_msg_size=2 * PACKET_BYTES_MAX)
        raw = request.transport
        if (
            raw is None
            or "mqtt" not in request.headers.get("Sec-WebSocket-Protocol", "")
            or not response.can_prepare(request)
        ):
            raise Refused(Error.MALFORMED_REQUEST, "this path takes WebSocket connections with the subprotocol mqtt")
        await response.prepare(request)
        # aiohttp cancels this handler when the client closes, but the client's last messages must still be stored.
        await asyncio.shield(self._tasks.start(self._serve(WebSocket(response), raw, caller, is_cross_origin)))
        return response

    def _protocol(self) -> asyncio.BaseProtocol:
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(), self._accepted)

    def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        source, tls = (writer.get_extra_info("peername") or ("",))[0], writer.get_extra_info("ssl_object")
        try:
            is_certified = self._settings.client_certificate_required
            caller = certified_caller(source, tls) if is_certified else Caller(source, tls is not None)
        except Refused, OSError:
            writer.transport.abort()
        else:
            self._tasks.start(self._serve(Tcp(reader, writer), writer.transport, caller, needs_password=False))

    async def _serve(
        self, transport: Transport, raw: asyncio.WriteTransport, caller: Caller, needs_password: bool
    ) -> None:
        if self._hub is None or self._is_draining:
            raw.abort()
            return
        stream = Stream(transport, raw)
        address = address_text(*(raw.get_extra_info("peername") or ("", 0))[:2])
        connection = Connection(
            self._hub, stream, caller, partial(self._admitted, self._hub.core, address, caller), needs_password
        )
        if not self._listener.admit(connection, f"{caller.source}:"):
            self._hub.core.metrics.count_call("Mqtt.Connect", Error.TOO_MANY_STREAMS)
            raw.abort()
            return
        try:
            with self._hub.core.draining.call():
                await connection.run()
            await stream.close()
        finally:
            self._listener.remove(connection)
            raw.abort()

    @contextmanager
    def _admitted(
        self, core: Core, address: str, caller: Caller, connection: Connection, principal: Principal, client_id: str
    ) -> Iterator[None]:
        close = partial(
            connection.end, Violation("an administrator closed the connection", Reason.ADMINISTRATIVE_ACTION)
        )
        shares = core.pools.by_name[POOL]
        with shares.hold(principal.name), core.clients.connected(address, "mqtt", principal, close, client_id, caller):
            yield


def build(settings: ServerSettings, connections: int, websockets: dict[str, ServeWebSocket]) -> MqttFront:
    """Return the front, and let it serve WebSocket on the HTTP port."""
    front = MqttFront(settings, connections)
    websockets["/mqtt"] = front.serve_websocket
    return front
