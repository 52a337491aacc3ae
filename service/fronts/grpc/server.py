"""The gRPC listener of a node. Every gRPC service shares its port, TLS settings, health checks and reflection."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

import grpc
from google.protobuf.descriptor import FileDescriptor
from grpc_health.v1 import health_pb2

from tallymq.service.auth.certificates import check_server_certificate, self_signed
from tallymq.service.auth.reloading import FileGroup
from tallymq.service.config.settings import Address, ServerSettings
from tallymq.service.core.api import Core
from tallymq.service.core.clients.sockets import listener_at
from tallymq.service.fronts.grpc.accepting import make_server
from tallymq.service.fronts.grpc.calls import GenericHandler
from tallymq.service.fronts.grpc.fields import RECEIVE_BYTES_MAX
from tallymq.service.fronts.grpc.standard import Standard
from tallymq.service.fronts.listening import listen_failure, refuse_taken_port

GRPC_OPTIONS: tuple[tuple[str, int], ...] = (
    ("grpc.max_receive_message_length", RECEIVE_BYTES_MAX),
    ("grpc.max_send_message_length", RECEIVE_BYTES_MAX),
    # Fail instead of sharing a port that another process holds.
    ("grpc.so_reuseport", 0),
    # The window is what a client can make the server buffer for a call that is not being read. Left to itself, gRPC
    # grows it beyond `grpc_window_bytes`.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    # gRPC's core limits the wait for a ping's answer by this option, whose default is a minute.
    ("grpc.http2.ping_timeout_ms", 10_000),
    ("grpc.keepalive_permit_without_calls", 1),
    # Clients may ping every 5 s, with or without an open call. The margin is for pings that the network bunches up.
    ("grpc.http2.min_ping_interval_without_data_ms", 2_500),
)


class GrpcService(NamedTuple):
    """A service that a front adds to the listener."""

    name: str
    files: Sequence[FileDescriptor]
    """The proto files to publish by reflection, dependencies first. Without any, the service is not listed."""
    handler: Callable[[Core], GenericHandler]


class GrpcFront:
    """Serves gRPC services on the address in the setting `key`.

    With `always_tls`, a server that has no certificate makes a self-signed one, for clients that do not verify it.
    """

    def __init__(
        self,
        settings: ServerSettings,
        services: Sequence[GrpcService],
        connections_max: int,
        key: str = "listen",
        *,
        always_tls: bool = False,
    ) -> None:
        self.address: Address = getattr(settings, key)
        """After `bind`, with the port that was actually bound."""
        self._settings = settings
        self._services = services
        self._key = key
        self._connections_max = connections_max
        self._always_tls = always_tls
        files = [file for service in services for file in service.files]
        self._standard = Standard(tuple(service.name for service in services if service.files), files)
        limits = {
            "grpc.max_allowed_incoming_connections": connections_max,
            "grpc.http2.lookahead_bytes": settings.grpc_window_bytes,
        }
        self._server = make_server((*GRPC_OPTIONS, *limits.items()))
        # gRPC's core points to these credentials without holding a reference.
        self._credentials: grpc.ServerCredentials | None = None
        self._reloaded: deque[grpc.ServerCertificateConfiguration] = deque(maxlen=1)

    async def bind(self) -> None:
        """Take the port. Raises StartFailedError or SettingsError."""
        listen = self.address
        problem = await refuse_taken_port(listen, self._key)
        try:
            if self._settings.server_certificate is None and self._always_tls:
                self._credentials = grpc.ssl_server_credentials([self_signed(self._settings.node)])
                port = self._server.add_secure_port(str(listen), self._credentials)
            elif self._settings.server_certificate is None:
                port = self._server.add_insecure_port(str(listen))
            else:
                self._credentials = grpc.dynamic_ssl_server_credentials(
                    self._load_certificate(),
                    self._take_reloaded,  # type: ignore[arg-type]  # The stubs omit None, which means no change.
                    self._settings.client_certificate_required,
                )
                port = self._server.add_secure_port(str(listen), self._credentials)
        except RuntimeError:
            raise listen_failure(self._key, listen, problem) from None
        self.address = Address(listen.host, port)

    def follow_certificates(self, files: FileGroup, /) -> None:
        """Use reloaded certificates for new connections."""
        if self._settings.server_certificate is not None:
            files.add(self._load_certificate, self._reloaded.append)

    def add_unlisted(self, handler: GenericHandler) -> None:
        """Before `start`, add a service that is not for clients, and so has no health status and no reflection."""
        self._server.add_generic_rpc_handlers((handler,))

    async def set_serving(self, is_serving: bool) -> None:
        """Set what health checks report."""
        statuses = health_pb2.HealthCheckResponse
        await self._standard.set_health(statuses.SERVING if is_serving else statuses.NOT_SERVING)

    async def start(self, core: Core) -> None:
        """Accept calls."""
        listener = await asyncio.to_thread(listener_at, self.address.host, self.address.port)
        core.clients.grpc_limits[listener] = self._connections_max
        handlers = tuple(service.handler(core) for service in self._services)
        self._server.add_generic_rpc_handlers(handlers + self._standard.handlers(core))
        await self._server.start()
        await self.set_serving(True)

    async def drain(self) -> None:
        """Tell health checks that the node is going away."""
        await self.set_serving(False)

    async def stop(self, grace_s: float) -> None:
        """Close the port. Calls still open after `grace_s`, such as health watches and reflection, are cancelled."""
        await self._server.stop(grace_s)

    def _take_reloaded(self) -> grpc.ServerCertificateConfiguration | None:
        """Return a reloaded certificate, once. gRPC calls this on one of its threads before every handshake."""
        try:
            return self._reloaded.pop()
        except IndexError:
            return None

    def _load_certificate(self) -> grpc.ServerCertificateConfiguration:
        settings = self._settings
        assert settings.server_certificate is not None
        assert settings.server_key is not None
        check_server_certificate(settings)
        pair = (settings.server_key.read_bytes(), settings.server_certificate.read_bytes())
        ca = settings.client_ca.read_bytes() if settings.client_ca is not None else None
        return grpc.ssl_server_certificate_configuration([pair], ca)
