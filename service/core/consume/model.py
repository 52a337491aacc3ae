"""What a front passes to the core to consume messages, and what it gets back."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from msgspec import Struct


class ConsumerOptions(Struct, frozen=True):
    """Who consumes which topic, and how. A limit or duration of 0 selects the default."""

    group: str
    topic: str
    consumer: int
    """A random, nonzero id that the consumer chooses."""
    lease_ms: int = 0
    start_at_latest: bool = False
    """Whether a group that has no position on a queue starts at its end."""
    records_max: int = 0
    """Per delivery of a subscription, or in total for a fetch."""
    key_records_max: int = 0
    """Per key, on a topic that is ordered by key."""
    refund_expired: bool = False
    """Whether a lease that expires unanswered gives its attempt back."""


class Delivered(Struct, frozen=True):
    """Consecutive messages of one queue under one lease."""

    topic: str
    queue: int
    first_offset: int
    count: int
    attempt: int
    lease: int
    lease_until_ms: int
    instance: int
    sequence: int
    positions: Sequence[int]
    """Each record's position in the producer's frame; empty if they are consecutive from `first_position`."""
    first_position: int
    visible_time_ms: int
    crc32c: int
    records: bytes
    """An encoded RecordBatch with exactly these messages."""
    ordered_by_key: bool
    suspect: bool
    refundable: bool


class Sink(Protocol):
    """A front's send buffer for one subscription."""

    def put(self, deliveries: list[Delivered]) -> None:
        """Queue deliveries without waiting. Call `Subscription.sent` for each once the connection has taken it."""

    def unwritten(self) -> Sequence[Delivered]:
        """Return the deliveries that cannot have reached the client. The core releases them after the end."""

    def blocked_s(self) -> float | None:
        """Return how long the current write has been blocked, or None if there is none."""
