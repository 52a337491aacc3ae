"""One connection of the light transport, after its HTTP Upgrade: messages, backpressure and heartbeats."""

import asyncio

from tallymq.proto import light
from tallymq.proto.broker_logic.encoding import to_message
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.shares.pool import Shares
from tallymq.service.fronts.grpc.intake import END

READ_AHEAD_BYTES = 64 << 10
"""Reading pauses once this much waits for the stream. Beyond it, an incomplete request counts against the budget."""
HEARTBEAT_S = 0.25
SILENT_S = 30.0
SILENT_STEPS = 3
"""Silence is counted in steps, between which the loop reads its sockets. A pause of the node costs only one step."""
LINGER_S = 5.0
"""How long the client may take to read the end of its stream."""


class LightConnection(asyncio.Protocol):
    """Takes a transport over from the HTTP listener, and offers the `read`, `write` and `peer` of a gRPC call.

    The listener still learns when the connection is lost, and then cancels the task that serves the stream.
    """

    def __init__(self, transport: asyncio.Transport, grpc_peer: str, budget: Shares, principal: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._transport = transport
        self._grpc_peer = grpc_peer
        self._budget = budget
        self._principal = principal
        self._decoder = light.Decoder()
        self._counted_bytes = 0
        """What the incomplete request takes of the budget."""
        self._arrived: asyncio.Future[None] | None = None
        """Set while the stream waits for more bytes."""
        self._is_reading = True
        self._has_ended = False
        self._may_write = asyncio.Event()
        self._may_write.set()
        self._owes_heartbeat = False
        """Whether the node has written nothing since the client's last bytes."""
        self._heartbeat_timer: asyncio.TimerHandle | None = None
        self._silent_steps = 0
        self._silence_timer = self._loop.call_later(SILENT_S / SILENT_STEPS, self._check_silence)
        self._http = transport.get_protocol()
        transport.set_protocol(self)

    def peer(self) -> str:
        """Return the gRPC connection that got the offer. A quota counts both connections as one."""
        return self._grpc_peer

    async def read(self) -> bytes:
        """Return the next request, or `END` once the client has ended its side. Raises Refused."""
        while True:
            try:
                message = self._decoder.take()
            except light.TooLargeError as error:
                raise Refused(Error.BATCH_TOO_LARGE, str(error)) from None
            except light.FramingError as error:
                raise Refused(Error.MALFORMED_REQUEST, str(error)) from None
            if message is None:
                await self._expect_more()
                continue
            if self._counted_bytes:
                self._release_budget()
            kind, payload = message
            if kind == light.DATA:
                return payload
            if kind == light.END:
                return END  # type: ignore[no-any-return]
            # No limit of the stream counts heartbeats, so a flood of them must not hold the loop.
            await asyncio.sleep(0)

    async def write(self, reply: bytes) -> None:
        """Send a reply, and wait while the client does not read."""
        self._send(light.encode(light.DATA, reply))
        if not self._may_write.is_set():
            await self._may_write.wait()

    async def end(self, refused: Refused | None) -> None:
        """Send the end of the stream, and wait for the client to close.

        Closing first would reset a connection with unread requests, and the client could lose its last replies.
        """
        self._send(light.encode(light.END, to_message(refused).SerializeToString() if refused else b""))
        self._has_ended = True
        self._decoder.buffer.clear()
        self._release_budget()
        self._resume_reading()
        # The loss of the connection cancels this task.
        await asyncio.sleep(LINGER_S)

    def data_received(self, data: bytes) -> None:
        """Keep the bytes for `read`."""
        if self._has_ended:
            return
        self._decoder.buffer += data
        self._silent_steps = 0
        self._owes_heartbeat = True
        if self._heartbeat_timer is None:
            self._heartbeat_timer = self._loop.call_later(HEARTBEAT_S, self._send_heartbeat)
        if self._arrived is not None and not self._arrived.done():
            self._arrived.set_result(None)
        elif self._is_reading and len(self._decoder.buffer) > READ_AHEAD_BYTES:
            self._is_reading = False
            self._transport.pause_reading()

    def pause_writing(self) -> None:
        """Make `write` wait."""
        self._may_write.clear()

    def resume_writing(self) -> None:
        """Let `write` go on. The client has read something, so it is alive."""
        self._silent_steps = 0
        self._may_write.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Free everything, and tell the HTTP listener."""
        self._silence_timer.cancel()
        if self._heartbeat_timer is not None:
            self._heartbeat_timer.cancel()
        self._decoder.buffer.clear()
        self._release_budget()
        self._http.connection_lost(exc)

    def _expect_more(self) -> asyncio.Future[None]:
        """Return a future for the next bytes. Raises Refused if the budget does not cover those that have arrived."""
        if (size := len(self._decoder.buffer)) > READ_AHEAD_BYTES:
            self._budget.require(self._principal, size - self._counted_bytes)
            self._counted_bytes = size
        if not self._is_reading:
            self._resume_reading()
        self._arrived = self._loop.create_future()
        return self._arrived

    def _release_budget(self) -> None:
        self._budget.give_back(self._principal, self._counted_bytes)
        self._counted_bytes = 0

    def _resume_reading(self) -> None:
        if not (self._is_reading or self._transport.is_closing()):
            self._is_reading = True
            self._transport.resume_reading()

    def _send(self, message: bytes) -> None:
        self._owes_heartbeat = False
        if not (self._has_ended or self._transport.is_closing()):
            self._transport.write(message)

    def _send_heartbeat(self) -> None:
        """Show a waiting client that the node is alive.

        While reading is paused, the client's heartbeats cannot arrive, so the node repeats its own unasked.
        """
        if (self._owes_heartbeat or not self._is_reading) and self._may_write.is_set():
            self._send(light.encode(light.HEARTBEAT))
        self._heartbeat_timer = None if self._is_reading else self._loop.call_later(HEARTBEAT_S, self._send_heartbeat)

    def _check_silence(self) -> None:
        # While the node does not read, silence says nothing about a client, unless that takes no replies either.
        if self._is_reading or not self._may_write.is_set():
            self._silent_steps += 1
        if self._silent_steps > SILENT_STEPS:
            self._transport.abort()
        else:
            self._silence_timer = self._loop.call_later(SILENT_S / SILENT_STEPS, self._check_silence)
