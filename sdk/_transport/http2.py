"""The HTTP/2 connection to one address: how it is opened, watched and replaced. It extends grpclib's classes."""

import asyncio
import contextlib
import copy
import os
import ssl
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, cast

from google.protobuf.message import DecodeError
from google.protobuf.message import Message as Protobuf
from grpclib.client import Channel, Handler
from grpclib.config import Configuration
from grpclib.const import Status
from grpclib.encoding.base import CodecBase
from grpclib.encoding.proto import ProtoStatusDetailsCodec
from grpclib.protocol import H2Protocol
from h2.config import H2Configuration
from h2.errors import ErrorCodes
from h2.events import RemoteSettingsChanged, SettingsAcknowledged, StreamReset
from h2.exceptions import NoAvailableStreamIDError
from h2.exceptions import ProtocolError as Http2Error
from hyperframe.frame import GoAwayFrame

from tallymq._base.credential import local_only
from tallymq._transport.dial import CONNECT_TIMEOUT_S, Resolver, connect_first, split_address
from tallymq._transport.errors import Unreachable
from tallymq._transport.keepalive import PIECE_BYTES, Keepalive
from tallymq._transport.light import LightConnection, is_direct
from tallymq._transport.sockets import OwnSocket
from tallymq._transport.tls import Credentials
from tallymq.proto import messaging_pb2

LATE_ANSWER_S = 1.5
"""How long a quiet connection may stay silent after a new one to its address was answered."""
WINDOW_BYTES = 16 * 1024 * 1024
"""The HTTP/2 flow-control window: enough for a few of the largest replies."""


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


def _reason_of(error: OSError) -> str:
    """Return in a few words why a connection attempt has failed."""
    if isinstance(error, ConnectionRefusedError):
        return "connection refused"
    if isinstance(error, ssl.SSLError) or not error.errno:
        return str(error) or "no answer"
    # On Windows, `errno` is EINVAL for most network errors. Elsewhere asyncio's own text does not name the cause.
    is_from_windows = getattr(error, "winerror", None) is not None
    text = error.strerror if is_from_windows and error.strerror else os.strerror(error.errno)
    return text.lower()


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
        self.ip = ""
        self._sent_bytes_at_probe = 0
        self.light_connections: set[LightConnection] = set()
        """Those that were offered on this connection. They end with it, so whatever cuts it off cuts them off too."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._transport = cast("asyncio.Transport", transport)
        self._keepalive = Keepalive(self._ping, lambda: self.abort("no answer to a ping"), lambda: self._doubt(self))
        self.connection.data_send_process = self._data_sent  # type: ignore[method-assign]
        self.processor.processors[SettingsAcknowledged] = self._probe_answered
        self.processor.processors[RemoteSettingsChanged] = self._settings_received
        self.processor.processors[StreamReset] = self._reset_received
        self.connection._connection._frame_dispatch_table[GoAwayFrame] = self._goaway_received
        self.socket = OwnSocket(transport)
        self._live.add(self)

    def _settings_received(self, event: RemoteSettingsChanged) -> None:
        self.processor.process_remote_settings_changed(event)
        # A probe cannot be put inside a frame.
        http2 = self.connection._connection
        http2.max_outbound_frame_size = min(http2.max_outbound_frame_size, PIECE_BYTES)
        self._settled.set()

    def _data_sent(self) -> None:
        """Follow each piece of an upload with a probe. It replaces a hook of grpclib's keepalive, which is off."""
        if self.connection.data_sent - self._sent_bytes_at_probe >= PIECE_BYTES:
            self._sent_bytes_at_probe = self.connection.data_sent
            self._keepalive.pieces_in_flight += 1
            self._send_probe()

    def _probe_answered(self, _: SettingsAcknowledged) -> None:
        self._keepalive.pieces_in_flight = max(0, self._keepalive.pieces_in_flight - 1)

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
        for each in list(self.light_connections):
            each.abort("the gRPC connection was lost")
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
        """In a forked child: drop this process's copies of the sockets."""
        self.socket.abandon()
        for each in self.light_connections:
            each.socket.abandon()


class Connection(Channel):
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
        self._is_trial = False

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
            if self._is_trial:
                # The next trial goes to another address, even if it begins before this one has ended.
                self._resolver.pass_over(self._protocol.ip)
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
            self.connect_reason = _reason_of(error)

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

    def leave_server_if_idle(self) -> None:
        """Close the connection unless it has open calls, and try the name's other addresses first from now on."""
        if (current := self.current) is not None and not current.processor.streams:
            self._resolver.pass_over(current.ip)
            current.abort()

    @contextlib.contextmanager
    def trial(self) -> Iterator[Connection]:
        """Yield a channel that makes a connection of its own, to another of the name's addresses if there is one."""
        if (current := self.current) is not None:
            self._resolver.pass_over(current.ip)
        # The copy shares the resolver, and `live`, so that `close` and a forked child find its socket.
        trial = copy.copy(self)
        trial._protocol = trial.connecting = trial._doubting = None
        trial._is_trial = True
        try:
            yield trial
        finally:
            for task in trial.tasks:
                task.cancel()
            if trial._protocol is not None:
                cast("_Http2", trial._protocol).abort()
                trial._protocol = None

    def adopt(self, trial: Connection) -> None:
        """Take over the connection of a trial, and close the others. Their open calls fail."""
        if (adopted := trial.current) is None:
            return
        trial._protocol = None
        for task in self.tasks:
            task.cancel()
        for protocol in self.live - {adopted}:
            protocol.abort("the client has moved to another server")
        adopted._doubt = self._doubt
        self._protocol = adopted
        self._resolver.restore(adopted.ip)
        self.connect_error = ""

    def _doubt(self, quiet: _Http2) -> None:
        if self._doubting is None or self._doubting.done():
            self._doubting = asyncio.create_task(self._close_if_forgotten(quiet))

    async def _close_if_forgotten(self, quiet: _Http2) -> None:
        """Close a connection that stays silent while its address answers a new one, as after a NAT has forgotten it."""
        with contextlib.suppress(OSError):
            await self._try_second_connection()
            # A peer that was frozen answers both connections, but perhaps the new one first.
            await asyncio.sleep(LATE_ANSWER_S)
            if quiet._keepalive.is_doubted:
                quiet.abort("no answer, although a new connection gets one")

    async def _try_second_connection(self) -> None:
        """Open another connection, and close it. Raises OSError."""
        ips = await self._resolver.resolve()
        second = await connect_first(local_only(ips) if self._is_local_only else ips, self._connect_to, _Http2.abort)
        second.abort()

    async def _connect_to(self, ip: str) -> _Http2:
        protocol = await self._dial(
            lambda: _Http2(self._config, self._h2_config, self.live, self._doubt), ip, self._port
        )
        try:
            await protocol.handshake()
        except BaseException:
            protocol.abort()
            raise
        protocol.ip = ip
        return protocol

    async def connect_light(
        self, offer: messaging_pb2.LightOffer, headers: Mapping[str, str], is_waiting: Callable[[], bool]
    ) -> LightConnection | None:
        """Take an offer, or return None unless it came on the current connection, directly. Raises OSError."""
        if (grpc := self.current) is None or not is_direct(offer, grpc._transport):
            return None
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            # The same IP address, because a name may stand for several nodes.
            made = await self._dial(lambda: LightConnection(grpc.light_connections, is_waiting), grpc.ip, offer.port)
            try:
                await made.upgrade(headers)
            except BaseException:
                made.abort()
                raise
        if grpc not in self.live:
            made.abort()
            return None
        return made

    async def _dial[Made: asyncio.BaseProtocol](self, make: Callable[[], Made], ip: str, port: int) -> Made:
        context = None if self._credentials is None else self._credentials.context()
        name = None if context is None else self._host
        return (await self._loop.create_connection(make, ip, port, ssl=context, server_hostname=name))[1]

    def close(self) -> None:
        for task in self.tasks:
            task.cancel()
        for protocol in self.live - {self._protocol}:
            protocol.abort()
        super().close()
