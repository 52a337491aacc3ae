"""The byte stream of a connection, over TCP or WebSocket."""

import asyncio
import socket
from contextlib import suppress
from typing import Protocol

from aiohttp import WSMsgType, web

from tallymq.service.features.mqtt.front.reasons import Violation

READ_BYTES = 16 << 10
"""Small enough that decoding it does not hold up other connections."""
BUFFERED_BYTES_MAX = 64 << 10
FLOODED_BYTES = 5 << 20
"""More than `BUFFERED_BYTES_MAX` and the largest message."""
CLOSE_S = 2.0
PROBES = {"TCP_KEEPIDLE": 60, "TCP_KEEPALIVE": 60, "TCP_KEEPINTVL": 20, "TCP_KEEPCNT": 3}
"""The kernel closes a silent connection after two minutes, not two hours. The second name is macOS's for the first."""


class Transport(Protocol):
    """Carries bytes. The methods may raise OSError."""

    async def read(self) -> bytes:
        """Return some bytes, or none at the end."""

    async def write(self, data: bytes) -> None:
        """Send bytes, and wait while the peer is not reading."""

    async def close(self) -> None:
        """Close in good order."""


class Tcp:
    """A TCP or TLS connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def read(self) -> bytes:
        """See `Transport`."""
        return await self._reader.read(READ_BYTES)

    async def write(self, data: bytes) -> None:
        """See `Transport`."""
        if not self._writer.is_closing():
            self._writer.write(data)
            await self._writer.drain()

    async def close(self) -> None:
        """See `Transport`."""
        self._writer.close()
        await self._writer.wait_closed()


class WebSocket:
    """A WebSocket connection. Its messages need not align with packets."""

    def __init__(self, socket: web.WebSocketResponse) -> None:
        self._socket = socket
        self._rest = bytearray()

    async def read(self) -> bytes:
        """See `Transport`."""
        while not self._rest:
            message = await self._socket.receive()
            if message.type is WSMsgType.TEXT:
                raise Violation("MQTT needs binary WebSocket messages")
            if message.type is not WSMsgType.BINARY:
                return b""
            self._rest += message.data
        data = bytes(self._rest[:READ_BYTES])
        del self._rest[:READ_BYTES]
        return data

    async def write(self, data: bytes) -> None:
        """See `Transport`."""
        await self._socket.send_bytes(data)

    async def close(self) -> None:
        """See `Transport`."""
        await self._socket.close()


class Stream:
    """Joins the packets of one loop iteration into one write. A broken connection shows as the end of its input."""

    def __init__(self, transport: Transport, raw: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._raw = raw
        self._buffer = bytearray()
        self._writing: asyncio.Task[None] | None = None
        self._taken = asyncio.Event()

    @property
    def is_flooded(self) -> bool:
        """Whether the peer keeps sending requests without reading the answers."""
        return len(self._buffer) > FLOODED_BYTES

    def probe_when_idle(self) -> None:
        """Make the kernel notice a vanished client. Probes wake a device, so this is for one without a keep-alive."""
        # The client may have closed the connection already.
        if (connection := self._raw.get_extra_info("socket")) is None:
            return
        with suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for name, value in PROBES.items():
                if hasattr(socket, name):
                    connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)

    async def read(self) -> bytes:
        """Return some bytes, or none at the end."""
        try:
            return await self._transport.read()
        except OSError:
            return b""

    def write(self, data: bytes) -> None:
        """Send bytes soon."""
        self._buffer += data
        if self._writing is None:
            self._writing = asyncio.create_task(self._flush())

    async def drain(self) -> None:
        """Wait while too much is unsent."""
        while len(self._buffer) > BUFFERED_BYTES_MAX:
            self._taken.clear()
            await self._taken.wait()

    async def close(self) -> None:
        """Try for `CLOSE_S` to send the rest and to close. The caller then aborts the socket."""
        with suppress(OSError):
            async with asyncio.timeout(CLOSE_S):
                if self._writing is not None:
                    await self._writing
                await self._transport.close()

    async def _flush(self) -> None:
        while self._buffer:
            data = bytes(self._buffer)
            self._buffer.clear()
            self._taken.set()
            with suppress(OSError):
                await self._transport.write(data)
        self._writing = None
