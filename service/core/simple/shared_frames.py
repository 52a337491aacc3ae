"""Stores the single messages of concurrent calls in one frame, each under its own request id.

Each record is placed as if it came alone. So a retry finds it, in any frame or alone.
"""

import hashlib
from typing import Any, NamedTuple

from msgspec.structs import replace

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.model import Accepted, EncodedBatch, Frame, HalfFrame
from tallymq.proto.request_ids import FINGERPRINT_BYTES
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.produce.identities import for_producer
from tallymq.service.core.simple.coalescing import Coalescer
from tallymq.service.core.simple.deadlines import Deadlines
from tallymq.service.core.simple.records import joined
from tallymq.txn.model.types import Request


class FrameKey(NamedTuple):
    """What the calls of a frame have in common. Grants, quotas and a topic's limits treat them all alike."""

    principal: Principal
    group: str
    """Empty for sends."""
    check_after_ms: int
    shard: int
    topic: str
    queue_count: int
    queue: int | None = None
    """None lets a frame span the topic's queues on the shard, which only the prepares of a batch may."""
    producer: str | None = None
    """The name of the producer, if the group is a reserved one."""


class Single(NamedTuple):
    """A call with one record."""

    batch: EncodedBatch
    request: Request


class Slot(NamedTuple):
    """Where a call's record is stored."""

    accepted: Accepted[Any]
    position: int
    duplicate: bool


class SharedFrames:
    """Joins the transactions of a batch, and the calls that arrive while an earlier one is in flight."""

    def __init__(self, forwarding: ForwardingBroker, deadlines: Deadlines) -> None:
        self._forwarding = forwarding
        self._deadlines = deadlines
        self._batches = Coalescer(self._store_batch, per_iteration=True)
        self._calls = Coalescer(self._store_calls)

    async def store_in_batch(self, key: FrameKey, single: Single) -> Slot | None:
        """Return None if the transaction was not stored, and must be sent alone. Raises Refused."""
        try:
            slots, number = await self._batches.submit(key, single)
        except Refused as error:
            if error.row.retryable or not error.row.definite:
                raise
            # The cause may be another transaction, such as a retry, or a shard that cannot share frames yet.
            return None
        return slots[number]

    async def store(self, key: FrameKey, single: Single) -> Slot:
        """Store a call together with concurrent ones, or else alone. Raises Refused."""
        slots, number = await self._calls.submit(key, single)
        return await self.store_alone(key, single) if slots is None else slots[number]

    async def store_alone(self, key: FrameKey, single: Single) -> Slot:
        """Store a call in a frame of its own, or find the record that has its request id. Raises Refused."""
        (slot,) = await self._store(key, [single])
        return slot

    async def _store_batch(self, key: FrameKey, singles: list[Single]) -> list[Slot]:
        if self._forwarding.directory.leader(key.shard):
            return await self._store(key, singles)
        # Only one attempt, because the batch's other shards should not wait for an election.
        with deadline(0):
            return await self._store(key, singles)

    async def _store_calls(self, key: FrameKey, singles: list[Single]) -> list[Slot] | None:
        """Return None if there are several calls and one is a retry. Nothing is stored then."""
        try:
            return await self._store(key, singles)
        except Refused as error:
            if error.name != Error.REQUEST_ID_REUSED or len(singles) == 1:
                raise
            return None

    async def _store(self, key: FrameKey, singles: list[Single]) -> list[Slot]:
        by_queue: dict[int, list[int]] = {}
        for number, single in enumerate(singles):
            by_queue.setdefault(single.batch.queue, []).append(number)
        frame_order = [number for numbers in by_queue.values() for number in numbers]
        batches = [joined([singles[number].batch for number in numbers]) for numbers in by_queue.values()]
        requests = [singles[number].request for number in frame_order]
        identity = self._deadlines.new_identity(key.topic)
        accepted: Accepted[Any]
        if key.group:
            if key.producer is not None:
                identity = for_producer(identity, key.producer)
            half = HalfFrame(
                batches,
                key.group,
                identity,
                record_requests=requests,
                check_after_ms=key.check_after_ms,
                is_reserved=key.producer is not None,
            )
            accepted = await self._forwarding.prepare(key.principal, half)
        else:
            frame = Frame(batches, identity=identity, record_requests=requests)
            accepted = await self._forwarding.publish(key.principal, frame)
        positions = {number: position for position, number in enumerate(frame_order, accepted.first_record)}
        duplicate = accepted.identity != identity
        return [Slot(accepted, positions[number], duplicate) for number in range(len(singles))]


def as_batched(request: Request) -> Request:
    """Return the request with the fingerprint that it has in a batch's frame.

    Stored data: shards have remembered such requests under this second hash since 0.7.0, so it must not change.
    """
    return replace(request, fingerprint=hashlib.sha256(request.fingerprint).digest()[:FINGERPRINT_BYTES])
