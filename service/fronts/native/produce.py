"""The Produce stream: pipelined frames come in, and replies go out in any order."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from time import monotonic
from typing import Any, Protocol

from google.protobuf.message import Message

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.decoding import decisions_of, frame_of, half_frame_of
from tallymq.proto.broker_logic.encoding import decide_reply, prepare_reply, publish_reply, to_message
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import AnyBroker
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.forwarding.router import GaveUp
from tallymq.service.core.operations.retries import Repeat
from tallymq.service.core.overload.read_pause import ReadPause
from tallymq.service.core.produce.pending import Submitted
from tallymq.service.core.quotas.connections import Connection
from tallymq.service.core.shares.byte_window import ByteWindow
from tallymq.service.core.shares.turns import Turns
from tallymq.service.core.tasks import Tasks
from tallymq.service.fronts.grpc.calls import log
from tallymq.service.fronts.grpc.fields import RECEIVE_BYTES_MAX, decode, singles_of_produce
from tallymq.service.fronts.grpc.intake import END

_Encode = Callable[[Any, Any], Message]
"""Writes an outcome into a field of a reply."""


class Transport(Protocol):
    """What carries a stream: a gRPC call, or a connection of the light transport."""

    async def read(self) -> Any:  # noqa: ANN401 - bytes or END
        """Return the next request, or `END` once the client has ended its side. Raises Refused."""

    async def write(self, reply: bytes, /) -> None:
        """Send a reply, and wait while the client does not read."""

    def peer(self) -> str:
        """Return gRPC's name of the client's connection."""


class ProduceStream:
    """Serves one Produce stream on either transport, with one task that reads frames and one that writes replies.

    The reader pauses while `frames_max` frames are in flight or `window` is full.

    A frame is in flight until its reply is written, so a client that reads no replies gets backpressure.
    """

    def __init__(
        self,
        broker: AnyBroker,
        principal: Principal,
        connection: Connection,
        window: ByteWindow,
        *,
        frames_max: int,
        turns: Turns | None = None,
    ) -> None:
        self._connection = connection
        self._broker = broker
        self._principal = principal
        self._frames_max = frames_max
        self._turns = turns
        self._window = window
        window.in_flight = lambda: self._bytes_in_flight
        self._frames_in_flight = 0
        self._bytes_in_flight = 0
        self._replies: deque[tuple[bytes, int]] = deque()
        self._piggybacks: deque[tuple[bytes, int]] = deque()
        """The encoded results of piggybacked decisions.

        Each result is merged into another reply if a reply is ready.
        """
        self._changed = asyncio.Event()
        self._may_read = asyncio.Event()
        self._may_read.set()
        self._is_closing = False
        self._failed: asyncio.Future[Refused] = asyncio.get_running_loop().create_future()
        """Done once the transport has refused a request, or this gateway is cut off from a frame's leader."""
        self._read_pause: ReadPause | None = None
        self._waiting = Tasks()

    async def run(
        self, transport: Transport, denied: asyncio.Future[Refused], offer: messaging_pb2.LightOffer | None = None
    ) -> None:
        """Serve the stream until the client ends it, its access is `denied`, or the server drains or is cut off.

        A proxy that balances streams can choose a better gateway only for a new stream.
        The frames in flight are answered before this returns. The first reply carries `offer`.
        """
        announcement = messaging_pb2.ProduceReply(accepts_piggyback=True, light=offer).SerializeToString()
        with Tasks() as tasks, self._waiting:
            reader = tasks.start(self._read(transport))
            writer = tasks.start(self._write(transport, announcement))
            drained = await tasks.until_first(self._broker.draining, reader, writer, denied, self._failed)
            reader.cancel()
            self._is_closing = True
            self._changed.set()
            await writer
            if denied.done():
                raise denied.result().amended()
        if drained:
            raise Refused(Error.SHUTTING_DOWN)
        if self._failed.done():
            raise self._failed.result()

    def _fail(self, refused: Refused) -> None:
        """End the stream once its frames are answered. A client takes a definite error for all unanswered frames."""
        if not self._failed.done():
            self._failed.set_result(refused)

    async def _read(self, transport: Transport) -> None:
        while True:
            await self._may_read.wait()
            if self._read_pause is not None and (pause_s := self._read_pause.left_s(monotonic())):
                await asyncio.sleep(pause_s)
            try:
                raw = await transport.read()
            except Refused as refused:
                self._fail(refused)
                return
            if raw is END:
                return
            if not self._connection.is_admitted:
                await self._connection.try_admit()
            if self._turns is not None:
                await self._turns.wait(self._principal.name)
            await self._broker.pace.wait(len(raw))
            self._take(raw)
            # Otherwise an idle stream would keep its last frame in memory, where no limit counts it.
            del raw

    async def _write(self, transport: Transport, announcement: bytes) -> None:
        while True:
            while self._replies or self._piggybacks:
                parts = [each.popleft() for each in (self._replies, self._piggybacks) if each]
                # Concatenating encoded messages merges their fields.
                await transport.write(b"".join([reply for reply, _ in parts]) + announcement)
                announcement = b""
                self._count_in_flight(-len(parts), -sum([size for _, size in parts]))
            if self._is_closing and self._frames_in_flight == 0:
                return
            self._changed.clear()
            await self._changed.wait()

    def _take(self, raw: bytes) -> None:
        size = len(raw)
        self._count_in_flight(1, size)
        correlation = 0
        try:
            request = decode(frames_pb2.ProduceRequest, raw, singles_of_produce, RECEIVE_BYTES_MAX)
            correlation = request.correlation
            if request.HasField("piggyback"):
                size -= self._take_piggyback(request)
            self._submit(request, size)
        except Exception as error:  # noqa: BLE001 - every failure is reported to the client as an error code
            self._refuse(correlation, error, size)

    def _take_piggyback(self, carrier: frames_pb2.ProduceRequest) -> int:
        """Submit a request's piggybacked decisions as a separate frame, and return their size in bytes."""
        request = frames_pb2.ProduceRequest(correlation=carrier.piggyback_correlation, decide=carrier.piggyback)
        size = request.decide.ByteSize()
        self._count_in_flight(1, 0)
        try:
            self._submit(request, size, "piggyback")
        except Exception as error:  # noqa: BLE001 - every failure is reported to the client as an error code
            self._refuse(request.correlation, error, size)
        return size

    def _submit(self, request: frames_pb2.ProduceRequest, size: int, reply_field: str = "") -> None:
        broker, principal, kind = self._broker, self._principal, request.WhichOneof("request")
        pending: Submitted[Any] | None
        encode: _Encode
        call: Callable[[], Awaitable[object]]
        is_repeatable = True
        if not self._connection.is_admitted and kind != "decide":
            self._connection.check()
        if self._window.is_exceeded and kind in ("publish", "prepare"):
            raise self._window.refusal()
        if kind == "publish":
            frame = frame_of(request.publish, size)
            pending = broker.submit_publish(principal, frame, self)
            encode = publish_reply
            call = partial(broker.publish, principal, frame)
            is_repeatable = frame.identity.instance != 0 or frame.request is not None
        elif kind == "prepare":
            half = half_frame_of(request.prepare, size)
            pending = broker.submit_prepare(principal, half, self)
            encode = partial(prepare_reply, half.is_cross_shard)
            call = partial(broker.prepare, principal, half)
            is_repeatable = half.identity.instance != 0
        elif kind == "decide":
            arguments = principal, request.decide.producer_group, decisions_of(request.decide)
            pending = broker.submit_decisions(*arguments, self)
            encode = decide_reply
            call = partial(broker.decide_batches, *arguments)
        else:
            raise Refused(Error.MISSING_FIELD, "request")
        kind = reply_field or kind
        if pending is None:
            self._waiting.start(self._call_later(call, encode, request.correlation, kind, size, is_repeatable))
        else:
            pending.when_done(
                partial(self._finish, pending.result, encode, request.correlation, kind, size, is_repeatable)
            )

    async def _call_later(
        self,
        call: Callable[[], Awaitable[object]],
        encode: _Encode,
        correlation: int,
        kind: str,
        size: int,
        is_repeatable: bool,
    ) -> None:
        """Serve a frame that is forwarded, or has to wait for topic metadata."""
        try:
            outcome = await call()
        except Exception as error:  # noqa: BLE001 - every failure is reported to the client as an error code
            self._refuse(correlation, error, size, is_repeatable)
            if isinstance(error, GaveUp):
                self._fail(Refused(Error.NOT_LEADER, "this gateway is cut off from a leader; open another stream"))
        else:
            self._finish(lambda: outcome, encode, correlation, kind, size, is_repeatable)

    def _finish(
        self,
        result: Callable[[], object],
        encode: _Encode,
        correlation: int,
        kind: str,
        size: int,
        is_repeatable: bool,
        _done: object = None,
    ) -> None:
        try:
            reply = messaging_pb2.ProduceReply()
            encode(result(), getattr(reply, kind))
        except Exception as error:  # noqa: BLE001 - every failure is reported to the client as an error code
            self._refuse(correlation, error, size, is_repeatable)
            return
        if kind == "piggyback":
            self._broker.metrics.count_call("Produce.decide", "OK")
            reply.piggyback_correlation = correlation
            self._piggybacks.append((reply.SerializeToString(), size))
            self._changed.set()
        else:
            self._broker.metrics.count_call("Produce." + kind, "OK")
            reply.correlation = correlation
            self._reply(reply, size)

    def _refuse(self, correlation: int, error: Exception, size: int, is_repeatable: bool = True) -> None:
        refused = (Repeat.HARMLESS if is_repeatable else Repeat.STORES_FRAME_AGAIN).applied_to(from_exception(error))
        if refused.name == Error.INTERNAL_ERROR:
            log.error("frame failed", rpc="Produce", detail=refused.detail)
        elif refused.name in (Error.LOAD_SHED, Error.QUOTA_EXCEEDED):
            self._read_pause = self._read_pause or ReadPause()
            self._read_pause.rejected(monotonic())
        self._broker.metrics.count_call("Produce", refused.name)
        self._reply(messaging_pb2.ProduceReply(correlation=correlation, refusal=to_message(refused)), size)

    def _reply(self, reply: messaging_pb2.ProduceReply, size: int) -> None:
        self._replies.append((reply.SerializeToString(), size))
        self._changed.set()

    def _count_in_flight(self, frames: int, size: int) -> None:
        self._frames_in_flight += frames
        self._bytes_in_flight += size
        window = self._window
        is_full = not window.low <= self._bytes_in_flight < window.high and window.resize(self._bytes_in_flight)
        if is_full or self._frames_in_flight >= self._frames_max:
            self._may_read.clear()
        else:
            self._may_read.set()
