"""Serves a connection's packets that need the cluster, in order. Those that arrive meanwhile form the next batch."""

from __future__ import annotations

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
from tallymq.service.features.mqtt.session import Session
from tallymq.service.observability.metrics import Metrics

WAITING_MAX, WAITING_BYTES_MAX = 512, 256 << 10
"""Beyond these, the connection is not read."""

Request = Publish | Ack | Subscribe | Unsubscribe


class Requests:
    """Works in one of `tasks`, which fails if the connection must end."""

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

    def close(self) -> None:
        """Give back the connection's part of the byte budget."""
        self._window.close()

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
        if not self._is_working:
            self._is_working = True
            self._tasks.start(self._work())
        if len(self._waiting) >= WAITING_MAX or self._waiting_bytes >= WAITING_BYTES_MAX:
            self._taken.clear()
            await self._taken.wait()

    async def _work(self) -> None:
        while self._waiting:
            batch, size, self._waiting, self._waiting_bytes = self._waiting, self._waiting_bytes, [], 0
            self._taken.set()
            for handler, run in groupby(batch, self._handler):
                await handler(list(run))
            self._held_bytes -= size
            self._taken.set()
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
        for packet, error in zip(packets, errors, strict=True):
            self._answer(Kind.PUBACK, packet, error)

    async def _publish_once(self, packets: list[Publish]) -> None:
        session = self._session
        await session.reserve([each.packet_id for each in packets])
        # Answered together, so that the client's next packets arrive together and share their checkpoints.
        messages = [(each.packet_id, publication_of(each, session.login.client_id)) for each in packets]
        errors = [await session.publish_once(*each) for each in messages]
        if self._encoder.is_v5:
            # No PUBREL follows a PUBREC with an error.
            await session.release([each.packet_id for each, error in zip(packets, errors, strict=True) if error])
        for packet, error in zip(packets, errors, strict=True):
            self._answer(Kind.PUBREC, packet, error)

    def _answer(self, kind: Kind, packet: Publish, error: Refused | None) -> None:
        self._metrics.count_call("Mqtt.Publish", error.name if error else "OK")
        if error is None:
            if packet.qos:
                self._write(self._encoder.ack(kind, packet.packet_id))
        elif packet.qos and self._encoder.is_v5:
            self._write(self._encoder.ack(kind, packet.packet_id, reasons.for_publish(error), str(error)))
        else:
            # Closing is the only way to say that the message was not stored.
            raise error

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
