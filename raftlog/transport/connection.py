"""One connection to a peer: an exchange of hellos, then frames. An oversized or malformed frame closes it."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Protocol, cast

from tallymq.raftlog.settings import FRAME_BYTES_MAX
from tallymq.raftlog.transport.acceptor import address_text
from tallymq.raftlog.transport.framing import (
    KIND_HELLO,
    KIND_MESSAGE,
    KIND_PING,
    KIND_REJECTION,
    KINDS_PASSED_ON,
    Bytes,
    Frame,
    FrameReader,
    FrameRefused,
    SendQueue,
)
from tallymq.raftlog.transport.handshake import (
    HELLO_BYTES_MAX,
    Greeting,
    HelloRefused,
    Identity,
    PeerRejected,
    encode_rejection,
    reason_of,
)
from tallymq.raftlog.transport.tls import common_name, is_of_gateway, is_of_node, why

WRITE_BYTES = 1024 * 1024
"""Bytes passed to the transport at a time. The rest stays in the send queue, where urgent frames can overtake it."""


ENDED = "the other end closed it"
REJECTED = "it rejected this node"
REVOKED = "its certificate is revoked: it was issued before a node of that name was removed or replaced"
REJECTION_TIMEOUT_S = 1.0
"""Time allowed for sending a rejection frame before the connection is aborted."""


class ConnectionOwner(Protocol):
    """The part of `Links` that a connection uses."""

    identity: Identity
    tls_required: bool

    def hello(self, to_node: str) -> bytes:
        """Return this node's encoded hello for `to_node`."""

    def on_rejected(self, peer: str, reason: int) -> None:
        """Handle a peer's rejection of this node. `reason` is a `HandshakeRejection.Reason`."""

    def is_revoked(self, connection: PeerConnection) -> bool:
        """Return whether the other end presented the certificate of a removed node."""

    def made(self, connection: PeerConnection) -> bool:
        """Register a new transport. Return False to reject it."""

    def admit(self, connection: PeerConnection, greeting: Greeting) -> None:
        """Raise HelloRefused if the sender of a valid hello must not be accepted."""

    def opened(self, connection: PeerConnection) -> None:
        """Handle a completed handshake. `connection.peer` is now set."""

    def received(self, peer: str, frames: list[Frame]) -> None:
        """Handle frames from an accepted peer, in order."""

    def closed(self, connection: PeerConnection, reason: str) -> None:
        """Handle a closed connection, whether or not its handshake completed."""


class PeerConnection(asyncio.BufferedProtocol):
    """The protocol of one connection, either outgoing (`expected` names the peer) or incoming (`expected` is None)."""

    def __init__(self, owner: ConnectionOwner, expected: str | None, queue_bytes_max: int) -> None:
        self.peer = ""
        self.greeting = Greeting("")
        self.address = "an unknown address"
        self.certificate = b""
        """The other end's verified certificate as DER; empty without TLS."""
        self.reason = ""
        self.is_refused_here = False
        self.made_at = self.received_at = self.sent_at = 0.0
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._owner = owner
        self.expected = expected
        self._loop = asyncio.get_running_loop()
        self._reader = FrameReader(HELLO_BYTES_MAX)
        self._queue = SendQueue(queue_bytes_max)
        self._transport: asyncio.Transport | None = None
        self._writable = True
        self._flush_due = False

    @property
    def is_open(self) -> bool:
        """Whether the handshake has completed and the connection is still open."""
        return bool(self.peer) and self._transport is not None

    @property
    def dialled(self) -> bool:
        """Whether this node initiated the connection."""
        return self.expected is not None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake. The dialer sends its hello first, so that an unknown caller learns nothing."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=WRITE_BYTES)
        self.address = address_text(transport.get_extra_info("peername"))
        if (tls := transport.get_extra_info("ssl_object")) is not None:
            self.certificate = tls.getpeercert(binary_form=True) or b""
        self.made_at = self.received_at = self.sent_at = self._loop.time()
        if not self._owner.made(self):
            self.close("too many connections are waiting for their hello")
            return
        if self.expected is not None:
            self._say_hello(self.expected)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer into which asyncio receives."""
        return self._reader.space()

    def buffer_updated(self, nbytes: int) -> None:
        """Parse the received bytes and dispatch the complete frames."""
        if self._transport is None:
            return
        self.received_at = self._loop.time()
        try:
            frames = self._reader.received(nbytes, only_first=not self.peer)
            if not self.peer and frames:
                self._take_hello(frames[0])
                # Parse the remaining bytes only now, because the hello has raised the frame size limit.
                frames = self._reader.received(0)
            messages = [frame for frame in frames if frame.kind in KINDS_PASSED_ON]
            if len(messages) < len(frames):
                self._take_others(frames)
        except PeerRejected as rejection:
            self.reject(rejection)
            return
        except (FrameRefused, HelloRefused) as rejection:
            self.close(str(rejection))
            return
        if messages and self.is_open:
            self._owner.received(self.peer, messages)

    def eof_received(self) -> bool:
        """Close the connection when the peer closes its side."""
        self._abort(ENDED)
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the closed connection to the owner."""
        self._gone(why(exc) if exc else ENDED)

    def pause_writing(self) -> None:
        """Hold further frames in the send queue while the transport's buffer is full."""
        self._writable = False

    def resume_writing(self) -> None:
        """Resume writing queued frames."""
        self._writable = True
        self._flush()

    def send(self, shard: int, payload: Sequence[Bytes], urgent: bool, kind: int = KIND_MESSAGE) -> bool:
        """Queue a frame. Return False, without queuing it, if the connection is not open or the queue is full."""
        if not self.is_open or not self._queue.put(kind, shard, payload, urgent):
            return False
        self._flush_soon()
        return True

    def flush(self) -> None:
        """Write the frames queued in this loop iteration now."""
        if self._flush_due:
            self._flush()

    def ping(self) -> None:
        """Send a keepalive."""
        if self.is_open:
            self._queue.put(KIND_PING, 0, (), urgent=True)
            self._flush_soon()

    def close(self, reason: str) -> None:
        """Close immediately, dropping any queued frames."""
        self.is_refused_here = True
        self._abort(reason)

    def reject(self, rejection: PeerRejected) -> None:
        """Send the peer the reason for its rejection, then close."""
        transport = self._transport
        if transport is None:
            return
        self.is_refused_here = True
        self._queue.clear()
        self._queue.put(KIND_REJECTION, 0, (encode_rejection(rejection),), urgent=True)
        self._writable = True
        self._flush()
        self._gone(str(rejection))
        transport.close()
        self._loop.call_later(REJECTION_TIMEOUT_S, transport.abort)

    def _abort(self, reason: str) -> None:
        transport = self._transport
        if transport is not None:
            self._gone(reason)
            transport.abort()

    def _gone(self, reason: str) -> None:
        if self._transport is None:
            return
        self._transport = None
        self._queue.clear()
        self.reason = reason
        if not self.lost.done():
            self.lost.set_result(None)
        self._owner.closed(self, reason)

    def _take_others(self, frames: Sequence[Frame]) -> None:
        if any(frame.kind == KIND_HELLO for frame in frames):
            raise FrameRefused("a second hello")
        for frame in frames:
            if frame.kind == KIND_REJECTION:
                self._take_rejection(self.peer, frame)

    def _take_rejection(self, peer: str, frame: Frame) -> None:
        self._owner.on_rejected(peer, reason_of(bytes(frame.payload)))
        raise HelloRefused(REJECTED)

    def _take_hello(self, frame: Frame) -> None:
        certificate = self._certificate()
        if is_of_gateway(certificate):
            raise HelloRefused("its certificate is a gateway's, which cannot take part in Raft")
        name = common_name(certificate) if self._owner.tls_required else None
        if frame.kind == KIND_REJECTION and self.expected is not None and name in (None, self.expected):
            if self._owner.is_revoked(self):
                raise HelloRefused(REVOKED)
            # Trust this rejection: only the dialed node has a certificate with that name.
            self._take_rejection(self.expected, frame)
        if frame.kind != KIND_HELLO:
            raise HelloRefused("its first frame is not a hello")
        identity = self._owner.identity
        greeting = identity.check(bytes(frame.payload), name, self.expected)
        greeting = replace(greeting, is_certified=is_of_node(certificate, identity.cluster))
        self._owner.admit(self, greeting)
        if self.expected is None:
            self._say_hello(greeting.node)
        self.peer, self.greeting = greeting.node, greeting
        self._reader.payload_bytes_max = FRAME_BYTES_MAX
        self._owner.opened(self)

    def _certificate(self) -> dict[str, Any] | None:
        certificate: dict[str, Any] | None = self._transport.get_extra_info("peercert") if self._transport else None
        return certificate

    def _say_hello(self, to_node: str) -> None:
        self._queue.put(KIND_HELLO, 0, (self._owner.hello(to_node),), urgent=True)
        self._flush()

    def _flush_soon(self) -> None:
        # Coalesce what all shards send in one loop iteration into one write.
        if not self._flush_due and self._writable:
            self._flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_due = False
        while self._queue and self._writable and self._transport is not None:
            buffers = self._queue.take(WRITE_BYTES)
            self.sent_at = self._loop.time()
            if len(buffers) == 1:
                self._transport.write(buffers[0])
            else:
                self._transport.writelines(buffers)
