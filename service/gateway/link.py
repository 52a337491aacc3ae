"""The link between a gateway and a node: the frames of the peer protocol, carried by one gRPC stream.

A gateway with a certificate runs the peers' mutual TLS inside the stream. That authenticates both ends and protects
every frame, whether or not the client port has TLS and whatever proxy lies in between.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import msgspec

from tallymq.raftlog.settings import FRAME_BYTES_MAX
from tallymq.raftlog.transport.framing import (
    KIND_HELLO,
    KIND_MESSAGE,
    KIND_PING,
    Frame,
    FrameReader,
    FrameRefused,
    SendQueue,
)
from tallymq.raftlog.transport.tls import why
from tallymq.service.core.tasks import Tasks

SERVICE = "tallymq.peers.v1.Gateways"
PLAIN_METHOD, TLS_METHOD = "Link", "TlsLink"
HANDSHAKE_S = 5.0
HANDSHAKE_BYTES_MAX = 64 << 10
"""Limit on the TLS handshake, and on the hello."""
PING_S = 1.0
SILENT_PINGS_MAX = 5
"""Ping intervals of silence after which a link is closed. Counting them keeps a paused process from timing out."""
QUEUE_BYTES_MAX = 32 << 20
WRITE_BYTES = 1 << 20
END: Any = grpc.aio.EOF


class LinkClosed(Exception):
    """The link has ended, or was never established. The text says why."""


class Link:
    """One end of a link. `read` and `write` are those of the gRPC stream, whose errors pass through."""

    def __init__(self, read: Callable[[], Awaitable[bytes]], write: Callable[[bytes], Awaitable[None]]) -> None:
        self._read = read
        self._write = write
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._reader = FrameReader(HANDSHAKE_BYTES_MAX)
        self._queue = SendQueue(QUEUE_BYTES_MAX)
        self._queued = asyncio.Event()
        self._silent_pings = 0

    @property
    def certificate(self) -> bytes:
        """After the handshake, the other end's certificate as DER; empty without TLS."""
        return (self._tls.getpeercert(binary_form=True) if self._tls is not None else None) or b""

    @property
    def is_silent(self) -> bool:
        """Whether nothing has arrived for as long as a link may be silent."""
        return self._silent_pings >= SILENT_PINGS_MAX

    async def start_tls(self, context: ssl.SSLContext, *, server_side: bool) -> dict[str, Any]:
        """Run the TLS handshake and return the other end's verified certificate. Raises LinkClosed."""
        tls = self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        received_bytes = 0
        while received_bytes <= HANDSHAKE_BYTES_MAX:
            try:
                tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._flush()
                received_bytes += await self._receive_bytes()
            except ssl.SSLError as error:
                raise LinkClosed(why(error)) from None
            else:
                # The last handshake message goes out with the hello.
                return tls.getpeercert() or {}
        raise LinkClosed("its TLS handshake is too long")

    async def send_hello(self, hello: msgspec.Struct) -> None:
        """Send the first frame."""
        self._queue.put(KIND_HELLO, 0, (msgspec.msgpack.encode(hello),))
        await self._flush()

    async def receive_hello[Hello](self, kind: type[Hello]) -> Hello:
        """Return the first frame. Raises LinkClosed."""
        while not (frames := self._parse(only_first=True)):
            await self._receive_bytes()
        if frames[0].kind != KIND_HELLO:
            raise LinkClosed("its first frame is not a hello")
        try:
            return msgspec.msgpack.decode(frames[0].payload, type=kind)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise LinkClosed(f"its hello is malformed: {error}") from None

    def send(self, payload: bytes) -> bool:
        """Queue a message. Return False, without queuing it, if it is too large or the queue is full."""
        self._queued.set()
        return len(payload) <= FRAME_BYTES_MAX and self._queue.put(KIND_MESSAGE, 0, (payload,))

    async def run(self, received: Callable[[bytes | memoryview], None]) -> None:
        """Exchange messages after the hellos, until the link ends. Raises LinkClosed."""
        self._reader.payload_bytes_max = FRAME_BYTES_MAX
        with Tasks(on_error=lambda _error: None) as tasks:
            loops = [tasks.start(loop) for loop in (self._read_loop(received), self._write_loop(), self._ping_loop())]
            await asyncio.wait(loops, return_when=asyncio.FIRST_COMPLETED)
            next(loop for loop in loops if loop.done()).result()

    async def _read_loop(self, received: Callable[[bytes | memoryview], None]) -> None:
        while True:
            for frame in self._parse():
                if frame.kind == KIND_MESSAGE:
                    received(frame.payload)
                elif frame.kind != KIND_PING:
                    raise LinkClosed(f"it sent a frame of kind {frame.kind}")
            await self._receive_bytes()

    async def _write_loop(self) -> None:
        while True:
            await self._queued.wait()
            self._queued.clear()
            await self._flush()

    async def _ping_loop(self) -> None:
        while not self.is_silent:
            self._silent_pings += 1
            self._queue.put(KIND_PING, 0, (), urgent=True)
            self._queued.set()
            await asyncio.sleep(PING_S)
        raise LinkClosed(f"nothing was received for {SILENT_PINGS_MAX * PING_S:g} s")

    async def _flush(self) -> None:
        """Write all queued frames. Those queued during a write share the next one."""
        encrypt = self._outgoing.write if self._tls is None else self._tls.write
        while self._queue or self._outgoing.pending:
            if not self._outgoing.pending:
                for buffer in self._queue.take(WRITE_BYTES):
                    encrypt(buffer)
            await self._write(self._outgoing.read(WRITE_BYTES))

    async def _receive_bytes(self) -> int:
        chunk = await self._read()
        if chunk is END:
            raise LinkClosed("the other end closed it")
        self._silent_pings = 0
        return self._incoming.write(chunk)

    def _parse(self, *, only_first: bool = False) -> list[Frame]:
        """Return the frames that are complete in the bytes received so far."""
        decrypt = self._incoming.read if self._tls is None else self._tls.read
        frames: list[Frame] = []
        try:
            frames += self._reader.received(0, only_first=only_first)
            while not (frames and only_first) and (plain := decrypt(len(space := self._reader.space()))):
                space[: len(plain)] = plain
                frames += self._reader.received(len(plain), only_first=only_first)
        except ssl.SSLWantReadError:
            return frames
        except (ssl.SSLError, FrameRefused) as error:
            raise LinkClosed(why(error)) from None
        return frames
