"""What a front passes to the core to produce messages, and what it gets back."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Generic, TypeVar

from msgspec import Struct

from tallymq.txn.model.types import Coordinator, Identity, Participant

_Batch = TypeVar("_Batch")


class EncodedBatch(Struct, frozen=True):
    """Records for one queue of one topic."""

    topic: str
    records: bytes
    """An encoded RecordBatch. It is stored and delivered as it is."""
    record_lengths: Sequence[int]
    queue: int = 0
    queue_count: int = 0
    """The topic's number of queues as the producer knows it. With 0 the core chooses the queue."""
    delivery_times_ms: Sequence[int] = ()
    """One per record for delayed messages, otherwise empty."""


class Frame(Struct, frozen=True):
    """Batches that are stored atomically on one shard."""

    batches: Sequence[EncodedBatch]
    producer_group: str = ""
    identity: Identity = Identity(0, 0, 0)
    """Deduplicates retries. With instance 0 the core assigns an identity, with deadline 0 a deadline."""
    request_bytes: int = 0
    """Size of the request that carried the frame. It counts against the limit on frames that wait for metadata."""


class HalfFrame(Frame, frozen=True):
    """Half messages, which stay invisible until they are committed."""

    check_after_ms: int = 0
    """Delay before the first transaction check; 0 for the node's default."""
    coordinator: Coordinator | None = None
    """Set if this frame is a participant of a cross-shard transaction."""
    participants: tuple[Participant, ...] | None = None
    """Set if this frame is the coordinator of one."""

    @property
    def is_cross_shard(self) -> bool:
        """Whether the frame is part of a cross-shard transaction."""
        return self.coordinator is not None or self.participants is not None


class Accepted(Struct, Generic[_Batch], frozen=True):
    """A frame that its shard has committed and applied."""

    identity: Identity
    shard: int
    batches: tuple[_Batch, ...]
    repeated: bool
    """Whether this was a retry of a frame that was already stored."""


class Handle(Struct, frozen=True):
    """Identifies one half message."""

    shard: int
    index: int
    batch: int
    record: int
    instance: int
    sequence: int
