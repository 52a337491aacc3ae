"""A mirror's gRPC connection to its source.

It connects only to the configured servers, which forward each call to the leader. The source may therefore be behind
gateways or a load balancer, and cannot redirect the mirror, with its credential, to another address.
"""

import grpc
from google.protobuf.message import Message

from tallymq.proto import CLUSTER_KEY, FORWARD_KEY, FORWARD_TO_LEADER, admin_pb2, admin_pb2_grpc
from tallymq.proto.credentials import AUTHORIZATION_KEY
from tallymq.service.bootstrap.calls import CHANNEL_OPTIONS
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.lifecycle import time_left_s
from tallymq.service.features.mirrors.model import Login, Page, Read, SourceTopic
from tallymq.service.features.mirrors.wire import fields_of, struct_of
from tallymq.service.fronts.grpc.fields import RECEIVE_BYTES_MAX
from tallymq.txn.model.mirror import Mirror

DESCRIBE_S = 30.0
READ_S = 300.0
"""Long enough for full pages on a slow link. Keepalive pings detect a dead connection sooner."""

_OPTIONS = (
    *CHANNEL_OPTIONS,
    ("grpc.max_receive_message_length", RECEIVE_BYTES_MAX),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
    # The default backoff grows to two minutes, which would prolong every outage.
    ("grpc.max_reconnect_backoff_ms", 3_000),
    ("grpc.use_local_subchannel_pool", 1),
)
_UNREACHABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


class GrpcLink:
    """Implements `Link`. It uses one server, and fails over to the next after an error."""

    def __init__(self, mirror: Mirror, login: Login) -> None:
        self._servers = mirror.servers
        self._channels = [_channel(server, mirror, login) for server in mirror.servers]
        self._stubs = [admin_pb2_grpc.AdminStub(channel) for channel in self._channels]
        self._current = 0
        bearer = login.credential and f"Bearer {login.credential}"
        metadata = {FORWARD_KEY: FORWARD_TO_LEADER, CLUSTER_KEY: mirror.source, AUTHORIZATION_KEY: bearer}
        self._metadata = tuple((key, value) for key, value in metadata.items() if value)

    async def describe(self, topic: str, groups: tuple[str, ...]) -> SourceTopic:
        """Describe a topic. The timeout is shorter than the operator's, so that the operator sees the cause."""
        timeout_s = min(time_left_s() or DESCRIBE_S, DESCRIBE_S) / (len(self._servers) + 1)
        request = admin_pb2.GetMirrorSourceRequest(topic=topic, groups=groups)
        return struct_of(SourceTopic, await self._call("GetMirrorSource", request, timeout_s))

    async def read(self, request: Read) -> Page:
        """Return the next page of a stream."""
        encoded = admin_pb2.BrowseForMirrorRequest(**fields_of(request))
        return struct_of(Page, await self._call("BrowseForMirror", encoded, READ_S))

    async def close(self) -> None:
        """Disconnect."""
        for channel in self._channels:
            await channel.close(grace=None)

    async def _call(self, method: str, request: Message, timeout_s: float) -> Message:
        failures = []
        for number in [*range(self._current, len(self._servers)), *range(self._current)]:
            call = getattr(self._stubs[number], method)
            try:
                reply: Message = await call(request, timeout=timeout_s, metadata=self._metadata)
            except grpc.aio.AioRpcError as error:
                failures.append((error.code() in _UNREACHABLE, f"{self._servers[number]}: {_reason(error)}"))
            else:
                self._current = number
                return reply
        # Prefer an error that a server returned to a connection failure.
        raise Refused(Error.MIRROR_SOURCE_FAILED, min(failures)[1])


def _reason(error: grpc.aio.AioRpcError) -> str:
    if error.code() is grpc.StatusCode.UNIMPLEMENTED:
        return "its version does not support mirrors"
    return "no answer" if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED else error.details() or error.code().name


def _channel(server: str, mirror: Mirror, login: Login) -> grpc.aio.Channel:
    # With an explicit scheme, gRPC cannot take a host name for another kind of target.
    target = f"dns:///{server}"
    if not mirror.tls_ca:
        return grpc.aio.insecure_channel(target, _OPTIONS)
    pem = [each.encode() or None for each in (mirror.tls_ca, login.tls_key, mirror.tls_certificate)]
    return grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(*pem), _OPTIONS)
