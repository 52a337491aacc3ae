"""A connection of the light transport, which carries one Produce stream. See clients/native-protocol.md."""

import asyncio
import ipaddress
from collections.abc import Callable, Mapping
from typing import cast

from tallymq._transport.keepalive import Keepalive
from tallymq._transport.sockets import OwnSocket
from tallymq.proto import light, messaging_pb2

PROBE_S = 0.25
"""How often a quiet connection counts a probe while replies are due."""
HEAD_BYTES_MAX = 16 << 10
_HEAD_END = b"\r\n\r\n"


def is_direct(offer: messaging_pb2.LightOffer, grpc: asyncio.BaseTransport) -> bool:
    """Return whether a gRPC connection ends at the node itself, and at an address where the offer holds.

    Otherwise the offered port may belong to another program, or be one that the operator's proxy is meant to hide.
    """
    local = grpc.get_extra_info("sockname")
    remote = grpc.get_extra_info("peername")
    if not (local and remote) or (local[1], remote[1]) != (offer.client_port, offer.grpc_port):
        return False
    ip = remote[0].partition("%")[0]
    return offer.host in (ip, "::" if ipaddress.ip_address(ip).version == 6 else "0.0.0.0")  # noqa: S104 - compared


class LightConnection(asyncio.Protocol):
    """It is in `live` while its socket is open. It closes itself if the node stays silent, soonest while `is_waiting`.

    That may come early, because the client loses little by returning to gRPC.
    """

    def __init__(self, live: set[LightConnection], is_waiting: Callable[[], bool]) -> None:
        self._loop = asyncio.get_running_loop()
        self._live = live
        self._is_waiting = is_waiting
        self._decoder = light.Decoder()
        self._changed = asyncio.Event()
        self._may_write = asyncio.Event()
        self._may_write.set()
        self._probe_timer: asyncio.TimerHandle | None = None
        self._end_reason = ""
        """Why the connection is closed; empty while it is open."""

    async def upgrade(self, headers: Mapping[str, str]) -> None:
        """Ask the HTTP listener for the stream. Raises ConnectionError."""
        ip, port = self._transport.get_extra_info("peername")[:2]
        # The listener knows only some of its names, but takes any IP address.
        host = f"[{ip.partition('%')[0]}]" if ":" in ip else ip
        fields = {"Host": f"{host}:{port}", "Connection": "Upgrade", "Upgrade": light.PROTOCOL, **headers}
        lines = [f"GET {light.PRODUCE_PATH} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items())]
        if not all(line.isprintable() for line in lines):
            raise ConnectionError("the offer is not valid")
        self._transport.write("\r\n".join(lines).encode() + _HEAD_END)
        received = self._decoder.buffer
        while _HEAD_END not in received and len(received) < HEAD_BYTES_MAX:
            await self._more()
        head, found, _ = bytes(received).partition(_HEAD_END)
        if not (found and head.startswith(b"HTTP/1.1 101 ")):
            raise ConnectionError(f"the answer was {head[:64].partition(b'\r')[0]!r}")
        del received[: len(head) + len(_HEAD_END)]

    async def write(self, kind: int, payload: bytes = b"") -> None:
        """Send a message, and wait while the node does not read. Only `read` reports a closed connection."""
        if self._end_reason:
            return
        self._transport.write(light.encode(kind, payload))
        if self._probe_timer is None:
            self._probe_timer = self._loop.call_later(PROBE_S, self._probe)
        if not self._may_write.is_set():
            await self._may_write.wait()

    async def read(self) -> tuple[int, bytes]:
        """Return the kind and the payload of the next message that is no heartbeat. Raises ConnectionError."""
        while True:
            try:
                message = self._decoder.take()
            except light.FramingError as error:
                raise ConnectionError(str(error)) from None
            if message is None:
                await self._more()
            elif message[0] != light.HEARTBEAT:
                return message

    def abort(self, reason: str = "the connection was closed") -> None:
        """Close the socket without flushing it. What has arrived can still be read."""
        if not self._end_reason:
            self._ended(reason)
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin to watch the connection."""
        self._transport = cast("asyncio.Transport", transport)
        self.socket = OwnSocket(transport)
        self._keepalive = Keepalive(self._send_heartbeat, self._give_up, self._give_up)
        self._live.add(self)

    def data_received(self, data: bytes) -> None:
        """Keep the bytes for `read`. The frames in flight bound them."""
        self._keepalive.received()
        self._decoder.buffer += data
        self._changed.set()

    def pause_writing(self) -> None:
        """Make `write` wait."""
        self._may_write.clear()

    def resume_writing(self) -> None:
        """Let `write` go on."""
        self._may_write.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake the reader and the writer."""
        self._live.discard(self)
        self._ended(str(exc or "") or "the connection was lost")

    async def _more(self) -> None:
        if self._end_reason:
            raise ConnectionError(self._end_reason)
        self._changed.clear()
        await self._changed.wait()

    def _ended(self, reason: str) -> None:
        self._end_reason = self._end_reason or reason
        self._keepalive.stop()
        self._changed.set()
        self._may_write.set()

    def _probe(self) -> None:
        self._probe_timer = None
        if self._is_waiting() and not self._end_reason:
            self._keepalive.probe(self._send_heartbeat)
            self._probe_timer = self._loop.call_later(PROBE_S, self._probe)

    def _send_heartbeat(self) -> None:
        if not self._end_reason:
            self._transport.write(light.encode(light.HEARTBEAT))

    def _give_up(self) -> None:
        self.abort("no answer on the light transport")
