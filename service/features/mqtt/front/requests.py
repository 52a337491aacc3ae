"""Serves a connection's packets that need the cluster, in order. Those that arrive meanwhile form the next batch."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from itertools import groupby
from typing import Any

from tallymq.service.core.errors import Refused
from tallymq.service.core.shares.byte_window import ByteWindow
from tallymq.service.core.shares.pool import Shares
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mqtt.front import reasons
from tallymq.service.features.mqtt.front.messages import publication_of
from tallymq.service.features.mqtt.front.packets import Ack, Encoder, Kind, Publish, Subscribe, Unsubscribe
from tallymq.service.features.mqtt.front.reasons import Reason, Violation
from tallymq.service.features.mqtt.refusals import is_final
from tallymq.service.features.mqtt.session import Session
from tallymq.service.observability.metrics import Metrics

WAITING_MAX, WAITING_BYTES_MAX = 512, 256 << 10
"""Beyond these, the connection is not read."""
GRACE_S = 1.0
"""How long a connection is still served after a refused message that its client will send again."""

Request = Publish | Ack | Subscribe | Unsubscribe
_Result = tuple[Publish, Refused | None]


class Requests:
    """Works in one of `tasks`, which fails if the connection must end.

    MQTT 3.1.1 and QoS 0 can report a refused message only by closing the connection. That takes three states:

    - Open: `_refusal` is None.
    - In grace: there is a `_refusal`, and the client's other requests are served until the timer `_grace` fires.
    - Closing: `_is_closing` is set. The work fails once the current batch is answered.
    """

    def __init__(
        self,
        session: Session,
        encoder: Encoder,
        write: Callable[[bytes], None],
        tasks: Tasks,
        metrics: Metrics,
        budget: Shares,
    ) -> None:
        self._session = session
        self._encoder = encoder
        self._write = write
        self._tasks = tasks
        self._metrics = metrics
        self._waiting: list[Request] = []
        self._waiting_bytes = 0
        self._held_bytes = 0
        """The size of the requests that wait or are being served."""
        self._window = ByteWindow(budget, session.principal.name, sys.maxsize)
        self._window.in_flight = lambda: self._held_bytes
        self._is_working = False
        self._taken = asyncio.Event()
        self._refusal: Refused | None = None
        self._grace: asyncio.TimerHandle | None = None
        self._is_closing = False

    def close(self) -> None:
        """Give back the connection's part of the byte budget."""
        self._window.close()
        if self._grace is not None:
            self._grace.cancel()

    async def add(self, request: Request, size: int) -> None:
        """Queue a request of so many bytes, and wait if the queue is full."""
        while self._held_bytes + size >= self._window.high and self._window.resize(self._held_bytes + size):
            if not self._held_bytes:
                raise Violation("too many bytes are in transit", Reason.SERVER_BUSY)
            self._taken.clear()
            await self._taken.wait()
        self._held_bytes += size
        self._waiting.append(request)
        self._waiting_bytes += size
        self._start_work()
        if len(self._waiting) >= WAITING_MAX or self._waiting_bytes >= WAITING_BYTES_MAX:
            self._taken.clear()
            await self._taken.wait()

    def _start_work(self) -> None:
        if not self._is_working:
            self._is_working = True
            self._tasks.start(self._work())

    async def _work(self) -> None:
        while self._waiting and not self._is_closing:
            batch, size, self._waiting, self._waiting_bytes = self._waiting, self._waiting_bytes, [], 0
            self._taken.set()
            for handler, run in groupby(batch, self._handler):
                await handler(list(run))
            self._held_bytes -= size
            self._taken.set()
        if self._refusal is not None and self._is_closing:
            raise self._refusal
        self._is_working = False

    def _handler(self, request: Request) -> Callable[[list[Any]], Awaitable[None]]:
        if isinstance(request, Publish):
            return self._publish_once if request.qos == 2 else self._publish
        if isinstance(request, Ack):
            return self._release
        return self._subscribe if isinstance(request, Subscribe) else self._unsubscribe

    async def _publish(self, packets: list[Publish]) -> None:
        client_id = self._session.login.client_id
        errors = await self._session.publish([publication_of(each, client_id) for each in packets])
        self._answer(Kind.PUBACK, list(zip(packets, errors, strict=True)))

    async def _publish_once(self, packets: list[Publish]) -> None:
        session = self._session
        await session.reserve([each.packet_id for each in packets])
        # Answered together, so that the client's next packets arrive together and share their checkpoints.
        messages = [(each, publication_of(each, session.login.client_id)) for each in packets]
        results: list[_Result] = []
        for packet, message in messages:
            try:
                results.append((packet, await session.publish_once(packet.packet_id, message)))
            except Refused as refused:
                results.append((packet, refused))
                break
        if self._encoder.is_v5:
            # No PUBREL follows a PUBREC with an error.
            await session.release([each.packet_id for each, error in results if error and is_final(error)])
        self._answer(Kind.PUBREC, results)

    def _answer(self, kind: Kind, results: list[_Result]) -> None:
        """Acknowledge every stored message, also behind a failed one, or the client would send it again."""
        failure = None
        for packet, error in results:
            self._metrics.count_call("Mqtt.Publish", error.name if error else "OK")
            if error is None:
                if packet.qos:
                    self._write(self._encoder.ack(kind, packet.packet_id))
            elif not is_final(error):
                failure = failure or error
            elif packet.qos and self._encoder.is_v5:
                self._write(self._encoder.ack(kind, packet.packet_id, reasons.for_publish(error), str(error)))
            else:
                self._close_for(error, is_sent_again=packet.qos > 0)
        if failure is not None:
            raise failure

    def _close_for(self, refusal: Refused, *, is_sent_again: bool) -> None:
        if self._refusal is not None:
            return
        self._refusal = refusal
        if is_sent_again:
            # Each connection begins with this message. If it ended at once, the client's others might never be read.
            self._grace = asyncio.get_running_loop().call_later(GRACE_S, self._end_grace)
        else:
            self._is_closing = True

    def _end_grace(self) -> None:
        self._is_closing = True
        self._start_work()

    async def _release(self, packets: list[Ack]) -> None:
        packet_ids = [each.packet_id for each in packets]
        for packet_id, is_known in zip(packet_ids, await self._session.release(packet_ids), strict=True):
            reason = Reason.SUCCESS if is_known else Reason.PACKET_IDENTIFIER_NOT_FOUND
            self._write(self._encoder.ack(Kind.PUBCOMP, packet_id, reason))

    async def _subscribe(self, packets: list[Subscribe]) -> None:
        for packet in packets:
            results = await self._session.subscribe(packet.wanted)
            codes = [reasons.for_subscribe(each) if isinstance(each, Refused) else each for each in results]
            error = next((each for each in results if isinstance(each, Refused)), None)
            self._metrics.count_call("Mqtt.Subscribe", error.name if error else "OK")
            self._write(self._encoder.results(Kind.SUBACK, packet.packet_id, codes, str(error or "")))

    async def _unsubscribe(self, packets: list[Unsubscribe]) -> None:
        for packet in packets:
            found = await self._session.unsubscribe(packet.filters)
            codes = [Reason.SUCCESS if each else Reason.NO_SUBSCRIPTION_EXISTED for each in found]
            self._write(self._encoder.results(Kind.UNSUBACK, packet.packet_id, codes))
