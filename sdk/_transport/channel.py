"""Calls and streams to a node with grpclib, and a client's channels by address.

The client must survive a fork, and grpcio's threads and locks do not. With grpcio 1.85.1 every forked child hangs or,
with GRPC_ENABLE_FORK_SUPPORT=1, those forked during a call. grpclib is just as fast for this workload.
"""

import asyncio
import contextlib
import copy
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import asynccontextmanager
from typing import Any

from google.protobuf.message import Message as Protobuf
from grpclib.client import Stream
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError, StreamTerminatedError
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError as Http2Error

from tallymq._base.credential import CredentialSource
from tallymq._transport.attempts import Attempts
from tallymq._transport.bearer import Bearer
from tallymq._transport.dial import ADVERTISE_HINT
from tallymq._transport.errors import (
    BROKEN,
    DENIED,
    UNAUTHENTICATED,
    CredentialReplaced,
    StreamCut,
    Unreachable,
    error_of_status,
)
from tallymq._transport.http2 import Connection
from tallymq._transport.keepalive import SILENT_PROBES
from tallymq._transport.light import LightConnection
from tallymq._transport.tls import Credentials
from tallymq.exceptions import (
    OutcomeUnknown,
    Unavailable,
    error_of_refusal,
    refusal_error,
)
from tallymq.proto import CLUSTER_KEY, FORWARD_KEY, FORWARD_TO_LEADER, light, messaging_pb2
from tallymq.proto.credentials import AUTHORIZATION_KEY
from tallymq.proto.refusals import Error
from tallymq.types import Tls

MESSAGING = "/tallymq.v1.Messaging/"
ADMIN = "/tallymq.v1.Admin/"
CLAIM_GROUP = "/tallymq.v1.Broker/ClaimGroup"
FORWARDING = " (forwarding)"
"""Appended to an address, names the channel on which that node forwards each call to the leader."""
_CUT = f"Stream reset by remote party, error_code: {ErrorCodes.INTERNAL_ERROR}"
"""grpclib's text for the reset that nginx sends."""

OPEN_TIMEOUT_S = 10.0
"""The timeout for opening a stream. grpclib does not notice a lost connection while it waits for buffer space."""


@contextlib.contextmanager
def _status_first(stream: Stream[Any, Any]) -> Iterator[None]:
    """If a write fails because the server has ended the call, raise the call's status instead."""
    try:
        yield
    except Http2Error:
        stream._maybe_raise()
        raise


class OpenStream[Reply: Protobuf]:
    """A bidirectional stream."""

    _bearer: Bearer | None = None

    def __init__(self, stream: Stream[Any, Reply], bearer: Bearer | None = None, credential: str = "") -> None:
        self._stream = stream
        self._bearer = bearer
        self._credential = credential

    async def check_replaced(self, error_name: str) -> None:
        """Raise CredentialReplaced if this error rejects the stream's credential and there is a newer one."""
        if error_name == UNAUTHENTICATED and self._bearer and await self._bearer.has_replaced(self._credential):
            raise CredentialReplaced("The credential was replaced.")

    async def write(self, message: bytes | Protobuf) -> None:
        """Send one message, waiting for flow control. It is dropped if the server has ended the stream."""
        if self._stream._stream.trailers is None:
            await self._stream.send_message(message)

    async def end(self) -> None:
        """Half-close: send no more, but `read` continues until the server ends the stream. Raises one of BROKEN."""
        # Unlike grpclib's other operations, its end() would not notice a lost connection while it waits to write.
        with self._stream._wrapper:
            await self._stream.end()

    async def read(self) -> Reply | None:
        """Return the next message, None at the end. Raises TallyError, or one of BROKEN."""
        try:
            if (reply := await self._stream.recv_message()) is None:
                self._stream._maybe_raise()
        except GRPCError as error:
            problem = error_of_status(error)
            await self.check_replaced(problem.name)
            raise problem from error
        return reply


class LightStream(OpenStream[messaging_pb2.ProduceReply]):
    """A Produce stream on the light transport."""

    def __init__(self, connection: LightConnection, bearer: Bearer | None, credential: str) -> None:
        self._connection = connection
        self._bearer = bearer
        self._credential = credential

    async def write(self, message: bytes | Protobuf) -> None:
        """Send one message, waiting for flow control. It is dropped if the connection is closed."""
        await self._connection.write(light.DATA, message if isinstance(message, bytes) else message.SerializeToString())

    async def end(self) -> None:
        """Half-close: send no more, but `read` continues until the server ends the stream."""
        await self._connection.write(light.END)

    async def read(self) -> messaging_pb2.ProduceReply | None:
        """Return the next message, None at the end. Raises TallyError, or one of BROKEN."""
        kind, payload = await self._connection.read()
        if kind == light.DATA:
            return messaging_pb2.ProduceReply.FromString(payload)
        if not payload:
            return None
        problem = error_of_refusal(messaging_pb2.Refusal.FromString(payload))
        await self.check_replaced(problem.name)
        raise problem

    def close(self) -> None:
        """Close the connection, and discard further replies."""
        self._connection.abort()


class NodeChannel:
    """The channel to one address. It connects on first use and reconnects after a loss.

    After a reconnect the address may belong to another cluster with the same topic and group names. The client would
    then exchange messages with it and answer its checks from the wrong database. So every call names its cluster.
    Checking once per connection is not enough: a proxy can keep the connection while the node behind it is replaced.
    """

    def __init__(self, address: str, credentials: Credentials | None, channels: Channels) -> None:
        self.address = address
        self._channels = channels
        hint = "" if address in channels.seeds else ADVERTISE_HINT
        self._channel = Connection(address, credentials, hint, credentials is None and channels.sends_secrets)
        self._forward_to = ""

    def forwarding(self, target: str) -> NodeChannel:
        """Return a channel over the same connection whose calls the node forwards; see FORWARD_KEY for `target`."""
        channel = copy.copy(self)
        channel.address, channel._forward_to = self.address + FORWARDING, target
        return channel

    @property
    def is_connected(self) -> bool:
        """Whether a connection is open."""
        return bool(self._channel.live)

    async def why_unreachable(self, timeout_s: float) -> str:
        """Connect if needed. Return why that failed, or ""."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._channel.__connect__()
        except Unreachable, TimeoutError:
            return self._channel.connect_reason or "no answer"
        return ""

    async def close_if_cut_off(self, timeout_s: float) -> bool:
        """If the address has stopped answering, close the connection, record a connection error, and return True."""
        return await self._channel.close_if_cut_off(timeout_s)

    @contextlib.contextmanager
    def another_server(self) -> Iterator[NodeChannel]:
        """Yield a channel with a new connection to this address, which is closed at the end unless it is adopted."""
        other = copy.copy(self)
        with self._channel.trial() as other._channel:
            yield other

    def adopt(self, other: NodeChannel) -> None:
        """Replace the connection by that of `another_server`. Open calls fail."""
        self._channel.adopt(other._channel)

    def leave_server_if_idle(self) -> None:
        """Close the connection unless it has open calls. Behind a name or a balancer, the next may reach another."""
        self._channel.leave_server_if_idle()

    async def unary[Reply: Protobuf](
        self, path: str, request: Protobuf, reply_type: type[Reply], timeout_s: float
    ) -> Reply:
        """Make one call. Raises TallyError: Unavailable if it was not sent, OutcomeUnknown if it was not answered."""
        was_connected, bearer, attempts = False, self._channels.bearer, Attempts()
        try:
            async with asyncio.timeout(timeout_s):
                credential = await bearer.current() if bearer else ""
                await self._channel.__connect__()
                was_connected = True
                while True:
                    try:
                        return await self._call(path, request, reply_type, credential, timeout_s)
                    except GRPCError as error:
                        problem = error_of_status(error)
                        if not (bearer and problem.name == UNAUTHENTICATED and await bearer.has_replaced(credential)):
                            raise attempts.final(problem) from error
                        attempts.failed(problem)
                        credential = await bearer.current()
        except BROKEN as error:
            if not was_connected:
                reason = str(error) or self._channel.connect_error or f"{self.address} cannot be reached: no answer."
                raise Unavailable(reason) from error
            raise OutcomeUnknown(f"{self.address} did not answer: {str(error) or 'time-out'}.") from error

    async def _call[Reply: Protobuf](
        self, path: str, request: Protobuf, reply_type: type[Reply], credential: str, timeout_s: float
    ) -> Reply:
        # grpclib rounds down, above 10 s to seconds. The server must not give up before the client.
        told_s = timeout_s + (1 if timeout_s > 9 else 0.001) if self._channels.sends_deadlines else None
        opening = self._request(path, Cardinality.UNARY_UNARY, type(request), reply_type, credential, told_s)
        async with opening as stream:
            with _status_first(stream):
                await stream.send_message(request, end=True)
            reply = await stream.recv_message()
        if reply is None:
            raise OutcomeUnknown(f"{self.address} ended the call without an answer.")
        return reply

    @asynccontextmanager
    async def stream[Reply: Protobuf](self, path: str, reply_type: type[Reply]) -> AsyncIterator[OpenStream[Reply]]:
        """Open a stream for the duration of the block. Raises one of BROKEN."""
        bearer = self._channels.bearer
        credential = await bearer.current() if bearer else ""
        await self._channel.__connect__()
        request = self._request(path, Cardinality.STREAM_STREAM, bytes, reply_type, credential)
        opened = OpenStream(request, bearer, credential)
        try:
            async with request as stream:
                async with asyncio.timeout(OPEN_TIMEOUT_S):
                    await stream.send_request()
                try:
                    with _status_first(stream):
                        yield opened
                finally:
                    # Discard further replies. Without the cancel, leaving would wait for the server to end the stream.
                    with contextlib.suppress(*BROKEN):
                        await stream.cancel()
                    # It fails on a stream that the server has closed, whose status `read` has reported.
                    stream._cancel_done = True
        except GRPCError as error:
            problem = error_of_status(error)
            await opened.check_replaced(problem.name)
            if problem.name in DENIED and "grpc-status" not in dict(request._stream.headers or ()):
                # A write failed first, so replies that came before the status may be unread.
                problem.definite = False
            raise problem from error
        except StreamTerminatedError as error:
            if str(error) == _CUT:
                raise StreamCut("the stream was reset") from error
            raise

    async def open_light(self, offer: messaging_pb2.LightOffer, is_waiting: Callable[[], bool]) -> LightStream | None:
        """Open the Produce stream that a node has offered, or return None unless the node is reached directly.

        `is_waiting` tells whether replies are due. Raises TallyError, or one of BROKEN.
        """
        bearer = self._channels.bearer
        credential = await bearer.current() if bearer else ""
        headers = {**self._metadata(credential), light.TICKET_KEY: offer.ticket}
        connection = await self._channel.connect_light(offer, headers, is_waiting)
        return None if connection is None else LightStream(connection, bearer, credential)

    def _request[Reply: Protobuf](
        self,
        path: str,
        cardinality: Cardinality,
        request_type: type[Any],
        reply_type: type[Reply],
        credential: str,
        timeout_s: float | None = None,
    ) -> Stream[Any, Reply]:
        metadata = self._metadata(credential)
        return self._channel.request(path, cardinality, request_type, reply_type, metadata=metadata, timeout=timeout_s)

    def _metadata(self, credential: str) -> dict[str, str]:
        metadata = {CLUSTER_KEY: self._channels.cluster} if self._channels.cluster else {}
        if credential:
            metadata[AUTHORIZATION_KEY] = "Bearer " + credential
        if self._forward_to:
            metadata[FORWARD_KEY] = self._forward_to
        return metadata

    def close(self) -> None:
        """Close the connection."""
        self._channel.close()

    def abandon(self) -> None:
        """In a forked child, drop the parent's connection without sending anything.

        The child's copy of the socket must be closed, or the broker would not notice when the parent dies.
        """
        for protocol in self._channel.live:
            protocol.abandon()


class Channels:
    """The channels of one client, by address."""

    cluster = ""
    """The expected cluster name: the configured one, or else that of the first node that answers."""
    bearer: Bearer | None = None
    sends_secrets = False
    """If so, a channel connects without TLS only on loopback. Set it before the first call."""
    sends_deadlines = False
    """Whether a call tells the server its timeout."""
    _connections: Collection[Connection] = ()

    def __init__(
        self, tls: Tls | None, cluster: str = "", seeds: Collection[str] = (), source: CredentialSource | None = None
    ) -> None:
        self.bearer = Bearer(source) if source else None
        self.sends_secrets = source is not None
        self.cluster = cluster
        self.seeds = seeds
        """The addresses that the program gave. Any other address was advertised by a node."""
        self._credentials = None if tls is None else Credentials(tls)
        self._channels: dict[str, NodeChannel] = {}

    def of(self, address: str) -> NodeChannel:
        """Return the channel to this address."""
        channel = self._channels.get(address)
        if channel is None and address.endswith(FORWARDING):
            channel = self._channels[address] = self.of(address.removesuffix(FORWARDING)).forwarding(FORWARD_TO_LEADER)
        elif channel is None:
            channel = self._channels[address] = NodeChannel(address, self._credentials, self)
            self._connections = (*self._connections, channel._channel)
        return channel

    def connect_errors(self) -> dict[str, str]:
        """Return, by address, why the latest connection attempt has not succeeded."""
        return {each.address: each.connect_error for each in self._connections if each.connect_error}

    @property
    def has_expired_certificate(self) -> bool:
        """Whether a node has refused the latest connection to it, and the client's certificate has expired."""
        return any(each.has_expired_certificate for each in self._connections)

    def probe(self, addresses: Collection[str]) -> None:
        """Probe the open connections to these addresses that are quiet. Call it at a steady pace."""
        for each in self._connections:
            if (each.address in addresses or each.address + FORWARDING in addresses) and each.current is not None:
                each.current.probe()

    def ignored_probes(self, address: str) -> int:
        """Return how many probes in a row the open connection to this address has ignored."""
        address = address.removesuffix(FORWARDING)
        return max((each.ignored_probes for each in self._connections if each.address == address), default=0)

    def is_silent(self, address: str) -> bool:
        """Return whether the node is frozen or cut off, as far as probes have shown."""
        return self.ignored_probes(address) >= SILENT_PROBES

    def is_failing(self, address: str) -> bool:
        """Return whether the node is silent, or the latest attempt to connect to it has not succeeded."""
        return self.is_silent(address) or address.removesuffix(FORWARDING) in self.connect_errors()

    def cancel_connecting(self) -> None:
        """Fail the calls that wait for a connection, so that their callers choose an address again."""
        for each in self._connections:
            if each.connecting is not None:
                each.connecting.cancel()

    async def disconnect(self) -> None:
        """Close the connections. The next call on a channel opens a new one."""
        for each in self._connections:
            each.close()
        await self.wait_closed()

    def pin_cluster(self, cluster: str) -> None:
        """Record the cluster that answered. Raises Refused for a wrong one."""
        if self.cluster not in ("", cluster):
            raise refusal_error(
                Error.OTHER_CLUSTER, f"The node belongs to cluster {cluster!r}, not to {self.cluster!r}."
            )
        self.cluster = cluster

    def watch(self, is_settled: Callable[[int], bool]) -> None:
        """Offer a test for whether the client is idle, given its number of listening streams."""

    def passed(self, step: str) -> None:
        """Report that a transaction has passed a step. A transport that injects faults may raise here."""

    def close(self) -> None:
        """Close all channels."""
        for channel in self._channels.values():
            channel.close()
        self._channels.clear()
        if self.bearer:
            self.bearer.close()

    async def wait_closed(self) -> None:
        """Wait until the connection attempts that close() cancelled have ended."""
        attempts = [task for each in self._connections for task in each.tasks]
        attempts += [self.bearer.loading] if self.bearer and self.bearer.loading else []
        await asyncio.gather(*attempts, return_exceptions=True)

    def abandon(self) -> None:
        """See NodeChannel.abandon."""
        for channel in self._channels.values():
            channel.abandon()
