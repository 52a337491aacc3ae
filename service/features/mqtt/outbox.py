"""A session's messages on their way to the client: the queue, the in-flight window, and the sender's side of QoS.

QoS 2 holds across servers because two facts are saved before the client can act on them: a message's packet ID before
its PUBLISH, and the client's PUBREC before the PUBREL.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mqtt.checkpoints import Checkpoints
from tallymq.service.features.mqtt.model import Client, Delivery, Place, Stored

IN_FLIGHT_MAX = 64
QUEUED_MAX, QUEUED_BYTES_MAX = 1_024, 1 << 20
"""Beyond these, messages wait in their topics."""
PACKET_ID_MAX = 65_535


@dataclass(slots=True)
class _Item:
    delivery: Delivery
    stored: Stored | None = None
    """None once it is sent, and if an earlier connection has sent it."""
    on_done: Callable[[], None] | None = None
    """Set if a consumer group tracks the message instead of the session."""


class Outbox:
    """Sends in order, in a task that exists only while there is something to send."""

    def __init__(
        self,
        client: Client,
        receive_max: int,
        checkpoints: Checkpoints,
        tasks: Tasks,
        load: Callable[[Place], Awaitable[Stored | None]],
        clock_ms: Callable[[], int],
    ) -> None:
        self._client = client
        self._window = min(receive_max, IN_FLIGHT_MAX)
        self._checkpoints = checkpoints
        self._tasks = tasks
        self._load = load
        self._clock_ms = clock_ms
        self._queue = deque[tuple[_Item, Stored]]()
        self._queued_bytes = 0
        self._emptied = asyncio.Event()
        self._in_flight: dict[int, _Item] = {}
        self._to_repeat: dict[int, _Item] = {}
        """The part of `_in_flight` that this connection has yet to send."""
        self._to_release: dict[int, None] = {}
        self._packet_id = 0
        self._is_sending = False

    @property
    def is_full(self) -> bool:
        """Whether its sources should wait for `emptied`."""
        return len(self._queue) >= QUEUED_MAX or self._queued_bytes >= QUEUED_BYTES_MAX

    async def emptied(self) -> None:
        """Wait until nothing is queued."""
        while self._queue:
            self._emptied.clear()
            await self._emptied.wait()

    def in_flight(self) -> list[Delivery]:
        """Return the deliveries that the next connection must repeat."""
        return [item.delivery for item in self._in_flight.values() if item.on_done is None]

    def queued(self) -> list[Place]:
        """Return the places in queues that the next connection must read again."""
        return [stored.place for item, stored in self._queue if item.on_done is None and not stored.place.retained]

    def resume(self, deliveries: list[Delivery]) -> None:
        """Repeat what an earlier connection had in flight [MQTT-4.4.0-1]."""
        for each in deliveries:
            self._packet_id = each.packet_id
            item = self._in_flight[each.packet_id] = _Item(each)
            if each.is_received:
                self._to_release[each.packet_id] = None
            else:
                self._to_repeat[each.packet_id] = item
        self._wake()

    def add(self, delivery: Delivery, stored: Stored, on_done: Callable[[], None] | None = None) -> None:
        """Queue a message."""
        self._queue.append((_Item(delivery, stored, on_done), stored))
        self._queued_bytes += stored.message.size
        self._wake()

    def received(self, packet_id: int) -> None:
        """Handle PUBREC."""
        if (item := self._in_flight.get(packet_id)) and item.delivery.qos == 2:
            item.delivery.is_received = True
            self._to_repeat.pop(packet_id, None)
        self._to_release[packet_id] = None
        self._wake()

    def finished(self, packet_id: int) -> None:
        """Handle PUBACK, PUBCOMP, or a PUBREC that rejects the message."""
        if item := self._in_flight.pop(packet_id, None):
            self._to_repeat.pop(packet_id, None)
            (item.on_done or self._checkpoints.save_soon)()
            self._wake()

    def _has_window(self) -> bool:
        return len(self._in_flight) - len(self._to_repeat) < self._window

    def _has_work(self) -> bool:
        return bool(self._to_release or ((self._to_repeat or self._queue) and self._has_window()))

    def _wake(self) -> None:
        if not self._is_sending and self._has_work():
            self._is_sending = True
            self._tasks.start(self._run())

    async def _run(self) -> None:
        while self._has_work():
            releases, self._to_release = self._to_release, {}
            items = self._take()
            if releases or any(item.delivery.qos == 2 for item in items):
                await self._checkpoints.save()
            for packet_id in releases:
                self._client.release(packet_id)
            for item in items:
                await self._send(item)
            await self._client.drain()
        self._is_sending = False

    def _take(self) -> list[_Item]:
        """Move as many messages into the window as it allows."""
        items = []
        while self._to_repeat and self._has_window():
            items.append(self._to_repeat.pop(next(iter(self._to_repeat))))
        while self._queue and self._has_window():
            item, stored = self._queue.popleft()
            self._queued_bytes -= stored.message.size
            if self._expiry_s(stored) != 0:
                items.append(item)
                if item.delivery.qos:
                    item.delivery.packet_id = self._next_packet_id()
                    self._in_flight[item.delivery.packet_id] = item
            elif item.on_done is not None:
                item.on_done()
        if not self._queue:
            self._emptied.set()
        return items

    async def _send(self, item: _Item) -> None:
        delivery, is_repeat = item.delivery, item.stored is None
        stored, item.stored = item.stored or await self._load(delivery.place), None
        is_sent = stored is not None and self._client.deliver(
            delivery, stored.plain(), self._expiry_s(stored), is_repeat=is_repeat
        )
        if not delivery.qos:
            if item.on_done is not None:
                item.on_done()
        elif not is_sent:
            # The client may still hold the packet ID of a repeated QoS 2 message.
            (self.received if is_repeat and delivery.qos == 2 else self.finished)(delivery.packet_id)
        elif item.on_done is None and delivery.qos == 1:
            self._checkpoints.save_soon()
        await self._client.drain()

    def _expiry_s(self, stored: Stored) -> int | None:
        """Return a message's remaining lifetime. An interval of 0 is taken as none."""
        if lifetime_s := stored.message.expiry_s:
            return max(lifetime_s - max(self._clock_ms() - stored.time_ms, 0) // 1_000, 0)
        return None

    def _next_packet_id(self) -> int:
        while True:
            self._packet_id = self._packet_id % PACKET_ID_MAX + 1
            if self._packet_id not in self._in_flight:
                return self._packet_id
