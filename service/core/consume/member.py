"""A consumer as the dispatchers of its queues see it: its credit, and what is leased for it."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

import structlog

from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.proto.broker_logic.validation import LEASE_BYTES_MAX, RECORDS_DEFAULT
from tallymq.service.core.consume.unsent import SMALL_LEASE_BYTES, Unsent
from tallymq.service.core.consume.window import Window
from tallymq.txn.model.commands import LeasedRange

LEASE_RECORDS_MAX = 1_024
"""The most records per Lease command. Every replica must look up individually published messages one by one."""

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
        self, options: ConsumerOptions, unsent: Unsent, on_delivery: Callable[[list[Delivered]], None]
    ) -> None:
        self.options = options
        self.group = options.group
        self.topic = options.topic
        self.delivery_records_max = min(options.records_max or RECORDS_DEFAULT, LEASE_RECORDS_MAX)
        self.credit_records = 0
        self.credit_bytes = 0
        self.in_flight = 0
        self.is_paused = False
        self.unsent_bytes = 0
        self._was_blocked = False
        self.dispatchers: list[Source] = []
        self._on_delivery = on_delivery
        self._unsent = unsent
        self._window = Window()
        self._reserved = 0
        self._lease_s = options.lease_ms / 1_000
        self._timer: asyncio.TimerHandle | None = None
        self._settled: asyncio.Event | None = None

    @property
    def has_capacity(self) -> bool:
        """Whether a dispatcher may lease for this member."""
        if self.unsent_bytes and self._unsent.is_full:
            self._was_blocked = True
            return False
        return not self.is_paused and self.credit_bytes > 0 and self._capacity() > 0

    @property
    def queue_share(self) -> int:
        """An equal share of the credit for each queue, in records."""
        return -(-(self.credit_records + self._reserved) // len(self.dispatchers))

    def _capacity(self) -> int:
        """Return how many records may be leased now, given the credit and the window."""
        wanted = min(self.credit_records, self.delivery_records_max)
        if not self._window.is_limited:
            return wanted
        return min(wanted, self._window.capacity(_now_s(), wanted + self._reserved) - self._reserved)

    def add_credit(self, records: int, record_bytes: int) -> None:
        """Add credit. If the member already had capacity, its idle dispatchers have nothing to lease and stay idle."""
        had_capacity = self.has_capacity
        self.credit_records += records
        self.credit_bytes += record_bytes
        if not had_capacity:
            self.wake()

    def reserve(self, dispatcher: Source, records_max: int = LEASE_RECORDS_MAX) -> tuple[int, int]:
        """Reserve records and bytes for one Lease command, and move its dispatcher to the back of the rotation."""
        self.dispatchers.remove(dispatcher)
        self.dispatchers.append(dispatcher)
        records = min(self._capacity(), records_max)
        size = min(self.credit_bytes, SMALL_LEASE_BYTES if self._unsent.is_full else LEASE_BYTES_MAX)
        self.credit_records -= records
        self.credit_bytes -= size
        self.in_flight += 1
        self._reserved += records
        self._hold(size)
        return records, size

    def settle(self, reserved: tuple[int, int], deliveries: list[Delivered], clock_ms: int) -> None:
        """Deliver the result of a Lease command and return the unused credit. `clock_ms` is the shard's clock."""
        had_capacity = self.has_capacity
        self.in_flight -= 1
        self._reserved -= reserved[0]
        self.credit_records += reserved[0] - sum(delivery.count for delivery in deliveries)
        unused = reserved[1] - sum(len(delivery.records) for delivery in deliveries)
        self.credit_bytes += unused
        self._hold(-unused)
        for delivery in deliveries:
            self._lease_s = max(delivery.lease_until_ms - clock_ms, 0) / 1_000
            lease = (delivery.topic, delivery.queue, delivery.lease)
            self._window.given(lease, delivery.count, _now_s(), self._lease_s)
        self._on_delivery(deliveries)
        if self._settled is not None:
            self._settled.set()
        self._wake_if_held_up()
        self._wake_if_unblocked(had_capacity)

    async def until_settled(self) -> None:
        """Return once no Lease command is in flight for this member. Pause it first."""
        while self.in_flight:
            self._settled = asyncio.Event()
            await self._settled.wait()

    def taken(self, size: int) -> None:
        """Note that the connection has taken `size` bytes of the deliveries."""
        self._hold(-size)
        self._wake_if_held_up()

    def _wake_if_held_up(self) -> None:
        """Wake the dispatchers if the node-wide limit on unsent bytes has blocked this member.

        The member must do this itself, because other members do not wake its dispatchers when they free bytes.
        """
        if self._was_blocked:
            self._was_blocked = False
            self.wake()

    def _hold(self, size: int) -> None:
        self.unsent_bytes += size
        self._unsent.add(size)

    def answered(self, ranges: Sequence[LeasedRange], held: Sequence[bool]) -> None:
        """Adapt the window to whether the answered leases were still held."""
        had_capacity, was_limited = self.has_capacity, self._window.is_limited
        for leased, was_held in zip(ranges, held, strict=True):
            lease = (leased.topic, leased.queue, leased.lease)
            if not was_held:
                self._window.answered_late(lease, leased.count, _now_s(), self._lease_s)
            else:
                self._window.answered_in_time(lease, leased.count, _now_s())
        if self._window.is_limited and not was_limited:
            log.warning(
                "consumer answers after its leases expire: limiting its window", group=self.group, topic=self.topic
            )
        self._wake_if_unblocked(had_capacity)

    def _wake_if_unblocked(self, had_capacity: bool) -> None:
        if not had_capacity:
            self.wake()
        if (
            self._timer is None
            and self.dispatchers
            and not self.has_capacity
            and (end_s := self._window.end_s) is not None
        ):
            # An unanswered lease frees its part of the window when it expires.
            self._timer = asyncio.get_running_loop().call_at(end_s, self._ended)

    def _ended(self) -> None:
        self._timer = None
        self._wake_if_unblocked(had_capacity=False)

    def wake(self) -> None:
        """Wake dispatchers while there is capacity, least recently served first.

        In a fixed order, one queue with a long backlog would starve the others.
        """
        for dispatcher in [*self.dispatchers] if self.has_capacity else ():
            in_flight = self.in_flight
            dispatcher.wake()
            if self.in_flight > in_flight and not self.has_capacity:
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
