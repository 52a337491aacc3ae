"""The Subscribe stream: credit and requests about leases come in; deliveries and replies go out."""

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import islice

from msgspec.structs import asdict, replace

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.decoding import options_of
from tallymq.proto.broker_logic.encoding import delivery_message, to_message
from tallymq.proto.broker_logic.handler_conflicts import Handler, HandlerConflict, conflict_message, handler_of
from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.proto.broker_logic.validation import RANGES_MAX, check_heartbeat
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import AnyBroker, AnySubscription
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.tasks import Tasks
from tallymq.service.fronts.grpc.calls import Writer, read_first
from tallymq.service.fronts.grpc.fields import decode
from tallymq.service.fronts.grpc.intake import END, Context
from tallymq.service.fronts.native.leases import answer_lease_request
from tallymq.txn.model.commands import LeasedRange

REQUESTS_MAX = 64
"""Reading pauses while this many requests wait for their reply to be written."""
JOINED_DELIVERIES_MAX = 256
JOINED_BYTES_MAX = 256 * 1024
"""Limits on the deliveries that share a stream message. A larger delivery goes alone."""


class SubscribeStream:
    """Serves one consumer with a reader task and a writer task. It is the sink of the core's subscription."""

    def __init__(self, broker: AnyBroker, context: Context, principal: Principal) -> None:
        self._broker = broker
        self._context = context
        self._principal = principal
        self._outbox: deque[Delivered | frames_pb2.SubscribeReply] = deque()
        self._changed = asyncio.Event()
        self._flushed = asyncio.Event()
        self._flushed.set()
        self._last_write_may_arrive = False
        self._joins_deliveries = False
        self._conflict: HandlerConflict | None = None
        """The last conflict that was reported to the client, or None if that conflict has ended."""
        self._is_conflict_queued = False
        self._writing = 0
        """How many items at the head of the outbox the current write contains."""
        self._now_s = asyncio.get_running_loop().time
        self._write_started_s: float | None = None
        self._requests = Tasks()
        self._request_slots = asyncio.Semaphore(REQUESTS_MAX)

    async def run(self) -> None:
        """Return when the client ends the stream. Raises Refused when the server ends it."""
        request = await read_first(self._context, messaging_pb2.SubscribeRequest)
        if request.WhichOneof("request") != "start":
            raise Refused(Error.STREAM_OUT_OF_ORDER, "start must come first")
        check_heartbeat(request.start.heartbeat_ms)
        self._joins_deliveries = request.start.accepts_more_deliveries
        options = options_of(request.start, request.start.delivery_records_max)
        options = replace(
            options,
            # Every library sets this flag, except one that is too old to know of added queues.
            drops_unknown_queues=not request.start.accepts_more_deliveries,
            accepts_open_leases=request.start.accepts_open_leases,
        )
        handler = handler_of(request.start)
        async with self._broker.subscribe(self._principal, options, self) as subscription:
            with Tasks() as tasks, self._requests, self._watch(options, handler):
                reader, writer = tasks.start(self._read(subscription)), tasks.start(self._write(subscription))
                if request.start.heartbeat_ms:
                    tasks.start(self._send_heartbeats(request.start.heartbeat_ms))
                try:
                    drained = await tasks.until_first(self._broker.draining, reader, writer, subscription.ended)
                finally:
                    writer.cancel()
                    await asyncio.wait({writer})
            # The connection is intact, so gRPC still sends a message that it had begun to write.
            self._last_write_may_arrive = self._write_started_s is not None
            if subscription.ended.done():
                raise subscription.ended.result()
            if drained:
                raise Refused(Error.SHUTTING_DOWN)

    def _watch(self, options: ConsumerOptions, handler: Handler | None) -> AbstractContextManager[None]:
        if handler is None:
            return nullcontext()
        watches = self._broker.handler_watches
        return watches.watch(self._principal, options.group, options.topic, handler, self._report_conflict)

    def _report_conflict(self, conflict: HandlerConflict | None) -> None:
        """Queue a report that a handler conflict exists or has ended.

        At most one report is queued, to bound the outbox.
        """
        if self._is_conflict_queued:
            return
        if conflict is not None:
            report = conflict_message(conflict)
        elif self._conflict is not None:
            report = messaging_pb2.HandlerConflict(consumer_group=self._conflict.group, topic=self._conflict.topic)
        else:
            return
        self._conflict, self._is_conflict_queued = conflict, True
        self._reply(frames_pb2.SubscribeReply(handler_conflict=report))

    def put(self, deliveries: list[Delivered]) -> None:
        """Queue deliveries for the writer."""
        if deliveries:
            self._outbox.extend(deliveries)
            self._flushed.clear()
            self._changed.set()

    def report(self, ranges: Sequence[LeasedRange]) -> None:
        """Queue a report of the consumer's open leases for the writer."""
        for start in range(0, len(ranges), RANGES_MAX):
            part = [messaging_pb2.LeasedRange(**asdict(each)) for each in ranges[start : start + RANGES_MAX]]
            self._reply(frames_pb2.SubscribeReply(open_leases=part))

    def unwritten(self) -> list[Delivered]:
        """Return the deliveries that cannot reach the client, once the stream has ended."""
        queued = islice(self._outbox, self._writing if self._last_write_may_arrive else 0, None)
        return [each for each in queued if isinstance(each, Delivered)]

    def blocked_s(self) -> float | None:
        """Return how long the current write has taken so far."""
        return None if self._write_started_s is None else self._now_s() - self._write_started_s

    async def _read(self, subscription: AnySubscription) -> None:
        while (raw := await self._context.read()) is not END:
            request = decode(messaging_pb2.SubscribeRequest, raw)
            kind = request.WhichOneof("request")
            if kind == "start":
                raise Refused(Error.STREAM_OUT_OF_ORDER, "start was sent twice")
            try:
                if kind is None:
                    raise Refused(Error.MISSING_FIELD, "request")
                if kind == "credit":
                    subscription.add_credit(
                        request.credit.records, request.credit.record_bytes, request.credit.key_run_max
                    )
                else:
                    await self._request_slots.acquire()
                    self._requests.start(self._answer(subscription, request, kind))
            except Refused as refused:
                await self._request_slots.acquire()
                self._refuse(request.correlation, refused)
            del raw, request
        # The client has half-closed. It still gets its replies and everything that was leased for it.
        subscription.stop()
        await self._requests.wait()
        await subscription.settled()
        await self._flushed.wait()

    async def _answer(self, subscription: AnySubscription, request: messaging_pb2.SubscribeRequest, kind: str) -> None:
        try:
            reply = await answer_lease_request(self._broker, getattr(request, kind), self._principal, subscription)
            self._broker.metrics.count_call("Subscribe." + kind, "OK")
            self._reply(frames_pb2.SubscribeReply(correlation=request.correlation, lease=reply))
        except Exception as error:  # noqa: BLE001 - every failure is reported to the client as an error code
            self._refuse(request.correlation, from_exception(error))

    def _refuse(self, correlation: int, refused: Refused) -> None:
        self._broker.metrics.count_call("Subscribe", refused.name)
        self._reply(frames_pb2.SubscribeReply(correlation=correlation, refusal=to_message(refused)))

    def _reply(self, reply: frames_pb2.SubscribeReply) -> None:
        self._outbox.append(reply)
        self._flushed.clear()
        self._changed.set()

    async def _send_heartbeats(self, heartbeat_ms: int) -> None:
        while True:
            await asyncio.sleep(heartbeat_ms / 1_000)
            if not self._outbox:
                self._reply(frames_pb2.SubscribeReply(heartbeat=True))

    async def _write(self, subscription: AnySubscription) -> None:
        writer = Writer(self._context)
        while True:
            while self._outbox:
                self._write_started_s = self._now_s()
                reply = self._next_reply()
                self._writing = 1 + len(reply.more_deliveries)
                await writer.write(reply.SerializeToString())
                self._write_started_s = None
                for written in [self._outbox.popleft() for _ in range(self._writing)]:
                    if isinstance(written, Delivered):
                        subscription.sent(written)
                    elif written.HasField("handler_conflict"):
                        self._is_conflict_queued = False
                    elif not (written.open_leases or written.heartbeat):
                        # Free the request's slot only once its reply is written. A client that reads no replies then
                        # gets backpressure, which bounds the outbox.
                        self._request_slots.release()
            self._flushed.set()
            self._changed.clear()
            await self._changed.wait()

    def _next_reply(self) -> frames_pb2.SubscribeReply:
        """Return the head of the outbox as a message.

        Consecutive deliveries share the message if the client accepts that.
        """
        first = self._outbox[0]
        if not isinstance(first, Delivered):
            return first
        reply = frames_pb2.SubscribeReply(delivery=delivery_message(first))
        size = len(first.records)
        for queued in islice(self._outbox, 1, JOINED_DELIVERIES_MAX if self._joins_deliveries else 1):
            if not isinstance(queued, Delivered) or (size := size + len(queued.records)) > JOINED_BYTES_MAX:
                break
            reply.more_deliveries.append(delivery_message(queued))
        return reply
