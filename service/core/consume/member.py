"""A consumer as the dispatchers of its queues see it: its credit, and what is leased for it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

import structlog

from tallymq.service.core.consume.model import Delivered
from tallymq.service.core.consume.unsent import LITTLE_BYTES, Unsent
from tallymq.service.core.consume.window import Allowance
from tallymq.txn.model.commands import LeasedRange

LEASE_BYTES_MAX = 3 << 20
LEASE_RECORDS_MAX = 1_024
"""Per Lease command. Every replica looks up and reads individually published messages one by one."""

log = structlog.get_logger("tallymq.service.core.consume.consumers")


class Source(Protocol):
    """A queue dispatcher, as its members see it."""

    def wake(self) -> None:
        """Look for messages to lease."""

    def remove(self, member: Member) -> None:
        """Stop leasing for a member."""


class Member:
    """Flow control for one subscription or fetch. Leased messages are passed to `on_delivery`."""

    def __init__(
        self,
        *,
        group: str,
        topic: str,
        consumer: int,
        lease_ms: int,
        start_at_latest: bool,
        delivery_records_max: int,
        key_records_max: int,
        refund_expired: bool = False,
        unsent: Unsent,
        on_delivery: Callable[[list[Delivered]], None],
    ) -> None:
        self.group = group
        self.topic = topic
        self.consumer = consumer
        self.lease_ms = lease_ms
        self.start_at_latest = start_at_latest
        self.delivery_records_max = min(delivery_records_max, LEASE_RECORDS_MAX)
        self.key_records_max = key_records_max
        self.refund_expired = refund_expired
        self.credit_records = 0
        self.credit_bytes = 0
        self.under_way = 0
        self.is_paused = False
        self.unsent_bytes = 0
        self._was_held_up = False
        self.lanes: list[Source] = []
        self._on_delivery = on_delivery
        self._unsent = unsent
        self._allowance = Allowance()
        self._reserved = 0
        self._lease_s = lease_ms / 1_000
        self._timer: asyncio.TimerHandle | None = None
        self._settled: asyncio.Event | None = None

    @property
    def has_room(self) -> bool:
        """Whether a dispatcher may lease for this member."""
        if self.unsent_bytes and self._unsent.is_much:
            self._was_held_up = True
            return False
        return not self.is_paused and self.credit_bytes > 0 and self._room() > 0

    def _room(self) -> int:
        """Return how many records may be leased now, given the credit and the window."""
        wanted = min(self.credit_records, self.delivery_records_max)
        if not self._allowance.is_limited:
            return wanted
        return min(wanted, self._allowance.room(_now_s(), wanted + self._reserved) - self._reserved)

    def add_credit(self, records: int, record_bytes: int) -> None:
        """Add credit. If the member already had capacity, its idle dispatchers have nothing to lease and stay idle."""
        had_room = self.has_room
        self.credit_records += records
        self.credit_bytes += record_bytes
        if not had_room:
            self.wake()

    def reserve(self, lane: Source) -> tuple[int, int]:
        """Reserve records and bytes for one Lease command, and move its dispatcher to the back of the rotation."""
        self.lanes.remove(lane)
        self.lanes.append(lane)
        records = self._room()
        size = min(self.credit_bytes, LITTLE_BYTES if self._unsent.is_much else LEASE_BYTES_MAX)
        self.credit_records -= records
        self.credit_bytes -= size
        self.under_way += 1
        self._reserved += records
        self._hold(size)
        return records, size

    def settle(self, reserved: tuple[int, int], deliveries: list[Delivered], clock_ms: int) -> None:
        """Deliver the result of a Lease command and return the unused credit. `clock_ms` is the shard's clock."""
        had_room = self.has_room
        self.under_way -= 1
        self._reserved -= reserved[0]
        self.credit_records += reserved[0] - sum(delivery.count for delivery in deliveries)
        unused = reserved[1] - sum(len(delivery.records) for delivery in deliveries)
        self.credit_bytes += unused
        self._hold(-unused)
        for delivery in deliveries:
            self._lease_s = max(delivery.lease_until_ms - clock_ms, 0) / 1_000
            lease = (delivery.topic, delivery.queue, delivery.lease)
            self._allowance.given(lease, delivery.count, _now_s(), self._lease_s)
        self._on_delivery(deliveries)
        if self._settled is not None:
            self._settled.set()
        self._go_on()
        self._wake_if_there_is_room_now(had_room)

    async def until_settled(self) -> None:
        """Return once no Lease command is in flight for this member. Pause it first."""
        while self.under_way:
            self._settled = asyncio.Event()
            await self._settled.wait()

    def taken(self, size: int) -> None:
        """Note that the connection has taken `size` bytes of the deliveries."""
        self._hold(-size)
        self._go_on()

    def _go_on(self) -> None:
        """Wake the dispatchers that the node-wide limit blocked. Other members that free bytes cannot wake them."""
        if self._was_held_up:
            self._was_held_up = False
            self.wake()

    def _hold(self, size: int) -> None:
        self.unsent_bytes += size
        self._unsent.add(size)

    def answered(self, ranges: Sequence[LeasedRange], held: Sequence[bool]) -> None:
        """Adapt the window to whether the answered leases were still held."""
        had_room, was_limited = self.has_room, self._allowance.is_limited
        for leased, was_held in zip(ranges, held, strict=True):
            lease = (leased.topic, leased.queue, leased.lease)
            if not was_held:
                self._allowance.answered_late(lease, leased.count, _now_s(), self._lease_s)
            else:
                self._allowance.answered_in_time(lease, leased.count, _now_s())
        if self._allowance.is_limited and not was_limited:
            log.warning(
                "consumer answers when its leases have ended: it may hold less", group=self.group, topic=self.topic
            )
        self._wake_if_there_is_room_now(had_room)

    def _wake_if_there_is_room_now(self, had_room: bool) -> None:
        if not had_room:
            self.wake()
        if self._timer is None and self.lanes and not self.has_room and (end_s := self._allowance.end_s) is not None:
            # An unanswered lease frees its part of the window when it expires.
            self._timer = asyncio.get_running_loop().call_at(end_s, self._ended)

    def _ended(self) -> None:
        self._timer = None
        self._wake_if_there_is_room_now(had_room=False)

    def wake(self) -> None:
        """Wake dispatchers while there is capacity, least recently served first.

        In a fixed order, one queue with a long backlog would starve the others.
        """
        for lane in [*self.lanes] if self.has_room else ():
            under_way = self.under_way
            lane.wake()
            if self.under_way > under_way and not self.has_room:
                return

    def close(self) -> None:
        """Cancel the timer and stop counting this member's unsent bytes."""
        self._hold(-self.unsent_bytes)
        # Leases that are still in flight must not count against the node's limit.
        self._unsent = Unsent()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


def _now_s() -> float:
    return asyncio.get_running_loop().time()
