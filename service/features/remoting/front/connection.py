"""One client's connection: reads frames, runs each request in a task, and joins the replies of a loop iteration."""

import asyncio
from collections.abc import Callable, Mapping
from typing import NamedTuple, cast

import structlog

from tallymq.service.config.settings import Address
from tallymq.service.core.clients.sockets import address_text
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.core.shares.pool import Shares
from tallymq.service.features.remoting.front.call import Answer
from tallymq.service.features.remoting.front.client import Client
from tallymq.service.features.remoting.front.codes import Code, Reply
from tallymq.service.features.remoting.front.frames import (
    GO,
    IS_ONE_WAY,
    IS_REPLY,
    JSON,
    Decoder,
    Frame,
    Header,
    Violation,
    encode,
)
from tallymq.service.features.remoting.front.requests import Requests
from tallymq.service.fronts.listening import certified_caller

REQUESTS_MAX = 1_024
"""Requests in progress, apart from pulls. Beyond that, or `REQUEST_BYTES_MAX`, the connection is not read."""
UNIDENTIFIED_REQUESTS_MAX = 4
REQUEST_BYTES_MAX = 8 << 20
UNSENT_BYTES_MAX = 1 << 20
FRAMES_AT_ONCE = 256
"""Frames per loop iteration."""
SWEEP_S = 10.0
UNIDENTIFIED_SWEEPS, STALLED_SWEEPS, SILENT_SWEEPS = 2, 4, 12
"""When a connection is closed: before its first admitted request, while it is stuck within a frame or reads no
replies, and while it sends nothing. Clients send a request every 30 s."""
UNCHECKED_BY_GO = frozenset((Code.SEND_BACK, Code.MEMBERS))
"""Go's client takes any reply to these for a success: it would pass over the failed message, or give up its queues.
So an error is not sent, and the client's timeout reports it."""

log = structlog.get_logger("tallymq.service.features.remoting.front")


class _Reserved(NamedTuple):
    budget: Shares
    name: str
    size: int


class Connection(asyncio.Protocol):
    """Implements `client.Wire`. `opened` returns the requests' server, or None to refuse the connection."""

    def __init__(
        self, opened: Callable[[Connection], Requests | None], closed: Callable[[Connection], object], cluster: str
    ) -> None:
        self.client: Client
        self._cluster = cluster
        self._opened, self._closed = opened, closed
        self._requests: Requests
        self._transport: asyncio.Transport
        self._loop = asyncio.get_running_loop()
        self._decoder = Decoder(self._accepts)
        self._encoding = JSON
        self._tasks: set[asyncio.Task[None]] = set()
        self._request_bytes = 0
        self._reserved: _Reserved | None = None
        """What the large body that is being read has taken."""
        self._refusal: Exception = Exception()
        """Why the last large body was not read."""
        self._unsent: list[bytes] = []
        self._unsent_bytes = 0
        self._writable = asyncio.Event()
        self._writable.set()
        self._is_open = self._is_paused = self._is_scheduled = False
        self._sweeps = self._quiet_sweeps = 0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_identified(self) -> bool:
        """Whether a request of the client was admitted."""
        return self.client.principal is not None

    def evict(self) -> None:
        """Make room for a newer connection."""
        self.abort()

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection, or close it."""
        self._transport = cast("asyncio.Transport", transport)
        peer, local = transport.get_extra_info("peername"), transport.get_extra_info("sockname")
        tls = transport.get_extra_info("ssl_object")
        try:
            source = peer[0] if peer and local else ""
            caller = certified_caller(source, tls) if tls and tls.getpeercert() else Caller(source, tls is not None)
        except Refused:
            source = ""
        if source:
            reached = Address(local[0].removeprefix("::ffff:"), local[1])
            self.client = Client(self, caller, address_text(*peer[:2]), reached, self._cluster)
        if not source or (requests := self._opened(self)) is None:
            self._transport.abort()
            return
        self._requests, self._is_open = requests, True
        self._transport.set_write_buffer_limits(UNSENT_BYTES_MAX)
        self._timer = self._loop.call_later(SWEEP_S, self._sweep)

    def data_received(self, data: bytes) -> None:
        """Serve the frames that are complete."""
        if self._is_open and not self.client.is_closed:
            self._decoder.buffer += data
            if not self._is_scheduled:
                self._take_frames()

    def connection_lost(self, exc: Exception | None) -> None:
        """Serve what has arrived: a client does not wait for its last decisions and offsets."""
        if self._is_open:
            self._is_open = False
            self._writable.set()
            self._take_frames()

    def pause_writing(self) -> None:
        """Take no more requests until the client has read its replies."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """Take requests again."""
        self._writable.set()
        self._schedule()

    # Wire

    @property
    def is_congested(self) -> bool:
        """See `Wire`."""
        return not self._writable.is_set()

    def tell(self, code: Code, fields: Mapping[str, str], body: bytes = b"") -> None:
        """See `Wire`."""
        self._write(encode(self._encoding, code, 0, IS_ONE_WAY, fields, body))

    async def drained(self) -> None:
        """See `Wire`."""
        while self.is_congested:
            await self._writable.wait()

    def read_on(self) -> None:
        """See `Wire`."""
        if self._is_paused:
            self._schedule()

    def finish(self) -> None:
        """See `Wire`."""
        self._decoder.buffer.clear()
        self.client.close()
        self._schedule()

    def abort(self) -> None:
        """See `Wire`."""
        self.finish()
        self._transport.abort()

    def cancel(self) -> None:
        """Close the connection, and give up its requests."""
        self.abort()
        for task in self._tasks:
            task.cancel()

    # Internals

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._take_frames)

    def _take_frames(self) -> None:
        """Start requests as far as the limits allow, and read on only if no complete frame is left."""
        self._is_scheduled, needs_bytes = False, False
        try:
            for _ in range(FRAMES_AT_ONCE):
                if self.client.is_closed or self._is_full():
                    break
                if (frame := self._decoder.decode()) is None:
                    needs_bytes = True
                    break
                self._start(frame)
            else:
                self._schedule()
        except Violation as violation:
            self._requests.core.metrics.count_call("Remoting.Frame", Error.MALFORMED_REQUEST)
            log.debug("closing a remoting connection", source=self.client.caller.source, reason=str(violation))
            self.finish()
        if needs_bytes and not self._is_open:
            # After the requests that were just started have begun.
            self._loop.call_soon(self.finish)
        elif self.client.is_closed:
            self._end_if_idle()
        elif self._is_open and self._is_paused == needs_bytes:
            self._is_paused = not needs_bytes
            (self._transport.resume_reading if needs_bytes else self._transport.pause_reading)()

    def _is_full(self) -> bool:
        most = UNIDENTIFIED_REQUESTS_MAX if self.client.principal is None else REQUESTS_MAX
        is_busy = len(self._tasks) - self.client.wait_count >= most or self._request_bytes >= REQUEST_BYTES_MAX
        return is_busy or self.is_congested

    def _accepts(self, header: Header, size: int) -> bool:
        try:
            budget, name = self._requests.signatures.budget_for(self.client, header)
            budget.require(name, size)
        except Refused as refusal:
            self._refusal = refusal.with_traceback(None)
            return False
        self._reserved = _Reserved(budget, name, size)
        return True

    def _start(self, frame: Frame) -> None:
        self._quiet_sweeps, self._encoding = 0, frame.encoding
        reserved, self._reserved = self._reserved, None
        if frame.body is None or frame.header.flag & IS_REPLY:
            self._give_back(reserved)
            if frame.body is None:
                self._reply(frame, self._requests.failure(frame.header, self._refusal))
            return
        size = len(frame.body)
        self._request_bytes += size
        task = self._loop.create_task(self._serve(frame, frame.body))
        self._tasks.add(task)
        task.add_done_callback(lambda _: self._ended(task, size, reserved))

    async def _serve(self, frame: Frame, body: bytes) -> None:
        self._reply(frame, await self._requests.serve(self.client, frame.header, body))

    def _ended(self, task: asyncio.Task[None], size: int, reserved: _Reserved | None) -> None:
        self._tasks.remove(task)
        self._request_bytes -= size
        self._give_back(reserved)
        if self._is_paused or not self._is_open or self.client.is_closed:
            self._schedule()

    def _give_back(self, reserved: _Reserved | None) -> None:
        if reserved is not None:
            reserved.budget.give_back(reserved.name, reserved.size)

    def _reply(self, frame: Frame, answer: Answer) -> None:
        if answer.code != Reply.OK and frame.header.language == GO and frame.header.code in UNCHECKED_BY_GO:
            return
        if not frame.header.flag & (IS_ONE_WAY | IS_REPLY):
            opaque = frame.header.opaque
            self._write(
                encode(frame.encoding, answer.code, opaque, IS_REPLY, answer.fields, answer.body, answer.remark)
            )

    def _write(self, data: bytes) -> None:
        if not self._unsent:
            self._loop.call_soon(self._flush)
        self._unsent.append(data)
        self._unsent_bytes += len(data)
        if self._unsent_bytes >= UNSENT_BYTES_MAX:
            self._flush()

    def _flush(self) -> None:
        data, self._unsent, self._unsent_bytes = b"".join(self._unsent), [], 0
        if data and not self._transport.is_closing():
            self._transport.write(data)

    def _end_if_idle(self) -> None:
        if self._tasks or self._timer is None:
            return
        self._flush()
        self._transport.close()
        if not self._is_open:
            self._timer.cancel()
            self._timer = None
            self._give_back(self._reserved)
            self.client.held.close()
            self._closed(self)

    def _sweep(self) -> None:
        self._sweeps += 1
        self._quiet_sweeps += 1
        self._timer = self._loop.call_later(SWEEP_S, self._sweep)
        is_stuck = self._decoder.is_within_frame or self.is_congested or self.client.is_closed
        is_unidentified = self.client.principal is None and self._sweeps >= UNIDENTIFIED_SWEEPS
        if is_unidentified or self._quiet_sweeps > (STALLED_SWEEPS if is_stuck else SILENT_SWEEPS):
            self.abort()
