"""Accepts connections on `listen_rocketmq_remoting`."""

import asyncio

import structlog

from tallymq.service.config.addresses import ANYWHERE
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.remoting import ADVERTISE, CONNECTIONS_MAX, LISTEN, LISTEN_VIP
from tallymq.service.features.remoting.front.connection import Connection
from tallymq.service.features.remoting.front.requests import Requests
from tallymq.service.fronts.listener import Listener

HANDSHAKE_S = 10.0

log = structlog.get_logger("tallymq.service.features.remoting.front")


class RemotingFront:
    """Serves up to `connections_max` connections."""

    def __init__(self, settings: ServerSettings, connections_max: int) -> None:
        self._settings = settings
        keys = [each.key for each in (LISTEN, LISTEN_VIP) if each.of(settings)]
        self._listener = Listener[Connection](settings, keys, self._protocol, HANDSHAKE_S, connections_max)
        self.follow_certificates = self._listener.follow_certificates
        self._requests: Requests | None = None
        self._all_closed: asyncio.Future[None] | None = None
        self._tasks = Tasks(lambda error: log.error("a task of the remoting front failed", exc_info=error))

    async def bind(self) -> None:
        """Take the port. Raises StartFailedError or SettingsError."""
        advertised = ADVERTISE.of(self._settings)
        if advertised and (not advertised.port or advertised.host in ANYWHERE):
            raise SettingsError(f"{ADVERTISE.key} is {advertised}, which no client can dial")
        await self._listener.bind()

    async def start(self, core: Core, /) -> None:
        """Serve clients."""
        self._requests = Requests(core, self._tasks, self._settings, self._listener.connections_max)
        core.metrics.gauge(
            "tallymq_remoting_connections",
            "Open connections of remoting clients",
            lambda: [({}, len(self._listener.open))],
        )
        log.info("serving RocketMQ's remoting protocol", port=self._listener.port, tls=self._listener.has_tls)

    async def drain(self) -> None:
        """Answer the requests in progress and close all connections, so that their clients move to another server."""
        self._listener.close()
        self._all_closed = asyncio.get_running_loop().create_future()
        if self._listener.open and self._requests is not None:
            self._requests.core.draining.wait_for(self._all_closed)
        for connection in self._listener.open:
            connection.finish()

    async def stop(self, grace_s: float, /) -> None:
        """Close what remains within `grace_s`."""
        await self._listener.wait_closed()
        if self._listener.open and self._all_closed is not None:
            await asyncio.wait({self._all_closed}, timeout=grace_s)
        for connection in list(self._listener.open):
            connection.cancel()
        self._tasks.cancel()
        await self._tasks.wait()

    def _protocol(self) -> asyncio.BaseProtocol:
        return Connection(self._opened, self._closed, self._settings.cluster)

    def _opened(self, connection: Connection) -> Requests | None:
        if self._requests is None or self._all_closed is not None:
            return None
        if self._listener.admit(connection, connection.client.address):
            return self._requests
        self._requests.core.metrics.count_call("Remoting.Connect", Error.TOO_MANY_STREAMS)
        return None

    def _closed(self, connection: Connection) -> None:
        self._listener.remove(connection)
        if not self._listener.open and self._all_closed is not None:
            self._all_closed.set_result(None)


def build(settings: ServerSettings, connections: int, _websockets: object) -> RemotingFront:
    """Return the front."""
    return RemotingFront(settings, min(connections, CONNECTIONS_MAX.of(settings)))
