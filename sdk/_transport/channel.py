"""The grpclib adapter: calls and streams to one node over one HTTP/2 connection.

The client must survive a fork, and grpcio's threads and locks do not. With grpcio 1.85.1 every forked child hangs or,
with GRPC_ENABLE_FORK_SUPPORT=1, those forked during a call. grpclib is just as fast for this workload.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import os
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypeVar, cast

from google.protobuf.message import DecodeError
from google.protobuf.message import Message as Protobuf
from google.rpc import error_details_pb2
from grpclib.client import Channel, Handler, Stream
from grpclib.config import Configuration
from grpclib.const import Cardinality, Status
from grpclib.encoding.base import CodecBase
from grpclib.encoding.proto import ProtoStatusDetailsCodec
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from grpclib.protocol import H2Protocol
from h2.config import H2Configuration
from h2.errors import ErrorCodes
from h2.events import RemoteSettingsChanged, StreamReset
from h2.exceptions import NoAvailableStreamIDError
from h2.exceptions import ProtocolError as Http2Error
from hyperframe.frame import GoAwayFrame

from tallymq._base.credential import CredentialSource, local_only
from tallymq._transport.attempts import Attempts
from tallymq._transport.bearer import Bearer
from tallymq._transport.dial import ADVERTISE_HINT, Resolver, connect_first, split_address
from tallymq._transport.keepalive import SILENT_PROBES, Keepalive
from tallymq._transport.tls import Credentials
from tallymq.exceptions import (
    OVERSIZE,
    OutcomeUnknown,
    Refused,
    TallyError,
    Unavailable,
    error_of_refusal,
    refusal_error,
)
from tallymq.proto import CLUSTER_KEY, FORWARD_KEY, FORWARD_TO_LEADER, messaging_pb2
from tallymq.proto.credentials import AUTHORIZATION_KEY
from tallymq.proto.refusals import Error
from tallymq.types import Tls

Reply = TypeVar("Reply", bound=Protobuf)

MESSAGING = "/tallymq.v1.Messaging/"
ADMIN = "/tallymq.v1.Admin/"
UNAUTHENTICATED = "UNAUTHENTICATED"
PERMISSION_DENIED = "PERMISSION_DENIED"
DENIED = frozenset((UNAUTHENTICATED, PERMISSION_DENIED))
FORWARDING = " (forwarding)"
"""Appended to an address, names the channel on which that node forwards each call to the leader."""
PROXY_OVERSIZE = "Received :status = '413'"
"""grpclib's text for that HTTP status."""
PROXY_OVERSIZE_HINT = "Lift the proxy's size limit (nginx: `client_max_body_size 0;`), or send smaller messages."
_CUT = f"Stream reset by remote party, error_code: {ErrorCodes.INTERNAL_ERROR}"
"""grpclib's text for the reset that nginx sends."""

OPEN_TIMEOUT_S = 10.0
"""The timeout for opening a stream. grpclib does not notice a lost connection while it waits for buffer space."""
LATE_ANSWER_S = 1.5
"""How long a quiet connection may stay silent after a new one to its address was answered."""
WINDOW_BYTES = 16 * 1024 * 1024
"""The HTTP/2 flow-control window: enough for a few of the largest replies."""

BROKEN = (OSError, StreamTerminatedError, ProtocolError, Http2Error, TimeoutError, asyncio.IncompleteReadError)
"""The exceptions that mean a lost connection."""


class Unreachable(ConnectionError):
    """No connection could be made, so nothing was sent. The text is a full message that names the address."""


class CredentialReplaced(Unavailable):
    """The broker rejected a stream's credential, and the client has a newer one for the next stream."""


class StreamCut(ConnectionError):
    """The peer reset a stream without a status. nginx does that once a stream's requests exceed its size limit."""


class _HungUp(ConnectionError):
    """The peer accepted a connection, and closed it before its HTTP/2 settings."""


class _Codec(CodecBase):
    """Passes bytes through unchanged, so that a frame is encoded once however often it is retried."""

    __content_subtype__ = "proto"

    def encode(self, message: object, message_type: object) -> bytes:
        return message if isinstance(message, bytes) else cast("Protobuf", message).SerializeToString()

    def decode(self, data: bytes, message_type: type[Protobuf]) -> Protobuf:
        return message_type.FromString(data)


class _DetailsCodec(ProtoStatusDetailsCodec):
    """Ignores error details that cannot be decoded, so that the call fails with its status."""

    def decode(self, status: Status, message: str | None, data: bytes) -> Sequence[Any]:
        try:
            return super().decode(status, message, data)
        except DecodeError:
            return ()


def _keep_alive(connection: socket.socket) -> None:
    """Enable TCP keepalive, which detects a dead peer after about 25 s."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (("TCP_KEEPIDLE", 10), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3), ("TCP_USER_TIMEOUT", 25_000)):
        if hasattr(socket, option):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


class _Http2(H2Protocol):
    """One HTTP/2 connection. It is in `live` while its socket is open, and closes itself if pings go unanswered.

    grpclib's own keepalive is not used: it expires while the loop is blocked, and accepts only the ping's answer.
    """

    def __init__(
        self, config: Configuration, h2_config: H2Configuration, live: set[_Http2], doubt: Callable[[_Http2], None]
    ) -> None:
        super().__init__(Handler(), config, h2_config)
        self._live = live
        self._doubt = doubt
        self._settled = asyncio.Event()
        self._error: BaseException | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._transport = cast("asyncio.Transport", transport)
        self._keepalive = Keepalive(
            self._ping, self._unsent, lambda: self.abort("no answer to a ping"), lambda: self._doubt(self)
        )
        self.processor.processors[RemoteSettingsChanged] = self._settings_received
        self.processor.processors[StreamReset] = self._reset_received
        self.connection._connection._frame_dispatch_table[GoAwayFrame] = self._goaway_received
        # The peer may have reset it already; connection_lost follows then.
        if (connection := transport.get_extra_info("socket")) is not None:
            with contextlib.suppress(OSError):
                self._descriptor = connection.fileno()
                self._identity = os.fstat(self._descriptor)
                self._live.add(self)
                _keep_alive(connection)

    def _settings_received(self, event: RemoteSettingsChanged) -> None:
        self.processor.process_remote_settings_changed(event)
        self._settled.set()

    def _reset_received(self, event: StreamReset) -> None:
        """Let the replies that came before a status be read.

        A server that ends a call first follows its status with a reset, and grpclib would then drop unread replies.
        Leased messages among them would wait for their leases to expire.
        """
        stream = self.processor.streams.get(event.stream_id)
        if stream is None or stream.trailers is None:
            self.processor.process_stream_reset(event)
        else:
            # A writer that waits for flow control finds the stream closed.
            stream.window_updated.set()

    def _goaway_received(self, frame: GoAwayFrame) -> tuple[list[Any], list[Any]]:
        """Let the streams that the peer has accepted go on after a graceful GOAWAY. h2 would end them all.

        Proxies send one routinely: nginx after 1,000 requests. Deliveries in flight would wait for their leases.
        """
        http2 = self.connection._connection
        if frame.error_code != ErrorCodes.NO_ERROR:
            return http2._receive_goaway_frame(frame)
        # This also stops a call that has chosen the connection but has not opened its stream yet.
        http2.highest_outbound_stream_id = http2.HIGHEST_ALLOWED_STREAM_ID
        for number, stream in self.processor.streams.items():
            if number > frame.last_stream_id:
                stream.__terminated__("the peer takes no more calls on this connection")
        return [], []

    @property
    def is_retired(self) -> bool:
        """Whether no stream can be opened: after a GOAWAY, or after 2^30 streams (12 days at 1,000 per second)."""
        try:
            self.connection._connection.get_next_available_stream_id()
        except NoAvailableStreamIDError:
            return True
        return False

    def data_received(self, data: bytes) -> None:
        self._keepalive.received()
        super().data_received(data)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._live.discard(self)
        self._keepalive.stop()
        self._error = exc
        self._settled.set()
        super().connection_lost(exc)

    async def handshake(self) -> None:
        """Wait for the server's SETTINGS: a frozen node or a proxy without a backend accepts, but sends none."""
        await self._settled.wait()
        if self.connection.is_closing():
            raise _HungUp(str(self._error or "the connection was closed during the HTTP/2 handshake"))

    def abort(self, reason: str = "Connection closed") -> None:
        """Fail the open calls and close the socket without flushing it."""
        # A TLS transport may raise AttributeError once it is closed.
        if not self.connection.is_closing():
            self._transport.abort()
        self.processor.close(reason)

    def _unsent(self) -> int:
        return 0 if self.connection.is_closing() else self._transport.get_write_buffer_size()

    def _ping(self) -> None:
        if self.connection.is_closing():
            return
        if self.is_retired and not self.processor.streams:
            self.abort()
            return
        self._send_probe()

    def probe(self) -> None:
        """Ask a quiet peer for a sign of life, which its HTTP/2 library gives however busy the node is."""
        self._keepalive.probe(self._send_probe)

    def _send_probe(self) -> None:
        """Send an empty SETTINGS frame, which a peer must acknowledge. gRPC servers limit the rate of PING frames."""
        with contextlib.suppress(Http2Error):
            self.connection._connection.update_settings({})
        self.connection.flush()

    def abandon(self) -> None:
        """In a forked child: drop this process's copy of the socket, if the descriptor still refers to it.

        The null device takes its place. Were the number freed, the inherited transport could later close another file.
        """
        with contextlib.suppress(OSError):
            if os.path.samestat(os.fstat(self._descriptor), self._identity):
                with Path(os.devnull).open("rb") as null:
                    os.dup2(null.fileno(), self._descriptor, inheritable=False)


class _Connection(Channel):
    """A channel that reconnects for as long as the program runs. `hint` is added to its connection errors."""

    def __init__(self, address: str, credentials: Credentials | None, hint: str, is_local_only: bool = False) -> None:
        host, port = split_address(address)
        super().__init__(
            host,
            port,
            ssl=None if credentials is None else credentials.context(),
            codec=_Codec(),
            status_details_codec=_DetailsCodec(),
            config=Configuration(http2_connection_window_size=WINDOW_BYTES, http2_stream_window_size=WINDOW_BYTES),
        )
        self.address = address
        self._credentials = credentials
        self._hint = hint
        self._is_local_only = is_local_only
        self._resolver = Resolver(host, port)
        self.live: set[_Http2] = set()
        self.connecting: asyncio.Task[None] | None = None
        self.connect_error = ""
        """Why there is no connection, from the start of an attempt until one succeeds."""
        self.connect_reason = ""
        """The same in a few words, without the address."""
        self.has_expired_certificate = False
        """Whether the last attempt ended in its handshake, with a client certificate that has expired."""
        self._doubting: asyncio.Task[None] | None = None

    @property
    def _connected(self) -> bool:
        """Whether a call can begin. A retired connection stays in `live` for the streams that it still has."""
        return super()._connected and not cast("_Http2", self._protocol).is_retired

    async def __connect__(self) -> H2Protocol:
        """Return the open connection, connecting if needed. Raises Unreachable."""
        if not self._connected:
            if self.connecting is None or self.connecting.done():
                self.connect_error = self.connect_error or self._describe("no answer")
                self.connecting = asyncio.create_task(self._connect())
            # Callers share the attempt, and it outlives them: connecting may take longer than any one call waits.
            attempt = self.connecting
            await asyncio.wait([attempt])
            if not attempt.cancelled():
                attempt.result()
        if self._protocol is None or not self._connected:
            raise Unreachable(self.connect_error or f"{self.address} cannot be reached: the connection was closed.")
        return self._protocol

    def _describe(self, reason: str) -> str:
        return f"{self.address} cannot be reached: {reason}. {self._hint}".rstrip()

    async def _connect(self) -> None:
        try:
            before, self.connect_error = self.connect_error, self._describe("the name server has not answered yet")
            self.connect_reason = "the name server does not answer"
            ips = await self._resolver.resolve()
            self.connect_error, self.connect_reason = before, "no answer"
            if self._is_local_only:
                ips = local_only(ips)
            self._protocol = await connect_first(ips, self._connect_to, _Http2.abort)
            self.connect_error = ""
            self.has_expired_certificate = False
        except OSError as error:
            # A node that refuses a certificate just closes the connection, so only the client can tell why.
            was_hung_up = isinstance(error, ssl.SSLError | ConnectionResetError | BrokenPipeError | _HungUp)
            expiry = self._credentials.expiry_problem() if self._credentials and was_hung_up else ""
            self.has_expired_certificate = bool(expiry)
            if expiry:
                self.connect_error = f"{self.address} refuses the connection: {expiry}."
                self.connect_reason = expiry
                return
            self.connect_error = self._describe(str(error) or "no answer")
            number = None if isinstance(error, ssl.SSLError) else error.errno
            self.connect_reason = os.strerror(number).lower() if number else str(error) or "no answer"

    @property
    def current(self) -> _Http2 | None:
        """The connection on which calls begin, if it is open."""
        return cast("_Http2", self._protocol) if self._connected else None

    @property
    def tasks(self) -> list[asyncio.Task[None]]:
        """The connection attempts, which `close` cancels."""
        return [task for task in (self.connecting, self._doubting) if task is not None]

    @property
    def ignored_probes(self) -> int:
        return 0 if (current := self.current) is None else current._keepalive.ignored_probes

    async def close_if_cut_off(self, timeout_s: float) -> bool:
        """Close a quiet connection if, for `timeout_s`, it ignores a probe and no second one can be opened either."""
        if (current := self.current) is not None:
            current.probe()
        if current is None or not self.ignored_probes:
            return False
        deadline = self._loop.time() + timeout_s
        try:
            async with asyncio.timeout_at(deadline):
                await self._try_second_connection()
        except OSError:
            await asyncio.sleep(deadline - self._loop.time())
            if self.current is current and self.ignored_probes:
                self.connect_error, self.connect_reason = self._describe("no answer"), "no answer"
                current.abort("no answer")
                return True
        return False

    def _doubt(self, quiet: _Http2) -> None:
        if self._doubting is None or self._doubting.done():
            self._doubting = asyncio.create_task(self._close_if_forgotten(quiet))

    async def _close_if_forgotten(self, quiet: _Http2) -> None:
        """Close a connection that stays silent while its address answers a new one, as after a NAT has forgotten it."""
        with contextlib.suppress(OSError):
            await self._try_second_connection()
            # A peer that was frozen answers both connections, but perhaps the new one first.
            await asyncio.sleep(LATE_ANSWER_S)
            if quiet._keepalive.is_doubted and not quiet._unsent():
                quiet.abort("no answer, although a new connection gets one")

    async def _try_second_connection(self) -> None:
        """Open another connection, and close it. Raises OSError."""
        ips = await self._resolver.resolve()
        second = await connect_first(local_only(ips) if self._is_local_only else ips, self._connect_to, _Http2.abort)
        second.abort()

    async def _connect_to(self, ip: str) -> _Http2:
        context = None if self._credentials is None else self._credentials.context()
        _, protocol = await self._loop.create_connection(
            lambda: _Http2(self._config, self._h2_config, self.live, self._doubt),
            ip,
            self._port,
            ssl=context,
            server_hostname=None if context is None else self._host,
        )
        try:
            await protocol.handshake()
        except BaseException:
            protocol.abort()
            raise
        return protocol

    def close(self) -> None:
        for task in self.tasks:
            task.cancel()
        for protocol in self.live - {self._protocol}:
            protocol.abort()
        super().close()


def _is_ours(detail: object) -> bool:
    return isinstance(detail, error_details_pb2.ErrorInfo) and detail.domain == "tallymq"


def error_of_status(error: GRPCError) -> TallyError:
    """Convert a gRPC status to a TallyError, by its error details.

    A status without them comes from gRPC or a proxy, and says nothing of what the node did: nginx answers 502 also if
    only the reply was lost. The exception is a size limit, since a node runs only requests that arrive whole.
    """
    for detail in error.details or ():
        if _is_ours(detail):
            facts = detail.metadata
            return error_of_refusal(
                messaging_pb2.Refusal(
                    code=facts.get("code", ""),
                    name=detail.reason,
                    message=error.message or "",
                    hint=facts.get("hint", ""),
                    definite=facts.get("definite", "").lower() == "true",
                    retryable=facts.get("retryable", "").lower() == "true",
                    leader_address=facts.get("leader_address", ""),
                    retry_after_ms=int(wait_ms) if (wait_ms := facts.get("retry_after_ms", "")).isdecimal() else 0,
                    topic=facts.get("topic", ""),
                )
            )
    if error.status is Status.RESOURCE_EXHAUSTED and (error.message or "").startswith(OVERSIZE):
        return refusal_error(Error.BATCH_TOO_LARGE, f"The request is larger than the broker takes: {error.message}.")
    if error.message == PROXY_OVERSIZE:
        message = "A proxy between the client and the node rejected the request as too large (HTTP status 413)."
        return refusal_error(Error.BATCH_TOO_LARGE, message, PROXY_OVERSIZE_HINT)
    return OutcomeUnknown(f"{error.status.name}: {error.message or 'no details'}")


def is_unimplemented(error: BaseException | None) -> bool:
    """Return whether the node is of a version that does not have the method."""
    return isinstance(error, TallyError) and error.message.startswith("UNIMPLEMENTED:")


@contextlib.contextmanager
def _status_first(stream: Stream[Any, Any]) -> Iterator[None]:
    """If a write fails because the server has ended the call, raise the call's status instead."""
    try:
        yield
    except Http2Error:
        stream._maybe_raise()
        raise


class CallStatus(NamedTuple):
    """How a call ended. `is_refusal`: with an error of the table. `is_lost`: with its connection."""

    name: str
    details: str
    is_refusal: bool = False
    is_lost: bool = False


def status_of(error: TallyError) -> CallStatus | None:
    """Return the gRPC status behind an error of `NodeChannel.unary`; None if the call was not sent."""
    cause = error.__cause__
    if isinstance(cause, GRPCError):
        is_refusal = isinstance(error, Refused) or any(map(_is_ours, cause.details or ()))
        return CallStatus(cause.status.name, cause.message or "", is_refusal)
    if isinstance(error, Unavailable) or not isinstance(cause, BROKEN):
        return None
    if isinstance(cause, TimeoutError):
        return CallStatus("DEADLINE_EXCEEDED", "")
    return CallStatus("UNAVAILABLE", str(cause), is_lost=True)


class OpenStream(Generic[Reply]):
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
        self._channel = _Connection(address, credentials, hint, credentials is None and channels.sends_secrets)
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
        except (Unreachable, TimeoutError):
            return self._channel.connect_reason or "no answer"
        return ""

    async def close_if_cut_off(self, timeout_s: float) -> bool:
        """If the address has stopped answering, close the connection, record a connection error, and return True."""
        return await self._channel.close_if_cut_off(timeout_s)

    async def unary(self, path: str, request: Protobuf, reply_type: type[Reply], timeout_s: float) -> Reply:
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

    async def _call(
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
    async def stream(self, path: str, reply_type: type[Reply]) -> AsyncIterator[OpenStream[Reply]]:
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

    def _request(
        self,
        path: str,
        cardinality: Cardinality,
        request_type: type[Any],
        reply_type: type[Reply],
        credential: str,
        timeout_s: float | None = None,
    ) -> Stream[Any, Reply]:
        metadata = {CLUSTER_KEY: self._channels.cluster} if self._channels.cluster else {}
        if credential:
            metadata[AUTHORIZATION_KEY] = "Bearer " + credential
        if self._forward_to:
            metadata[FORWARD_KEY] = self._forward_to
        return self._channel.request(path, cardinality, request_type, reply_type, metadata=metadata, timeout=timeout_s)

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
    _connections: Collection[_Connection] = ()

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
        """Record the cluster that answered. Raises Refused for a wrong one, since older nodes do not check it."""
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
