"""Stores the single-message transactions of a batch in one frame for each topic and shard.

Each record keeps its own request id, and is placed as if it came alone. So a retry finds it, in any batch or alone.
"""

from __future__ import annotations

import hashlib
from typing import NamedTuple

from msgspec.structs import replace

from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.model import Accepted, EncodedBatch, HalfFrame, Handle
from tallymq.proto.request_ids import FINGERPRINT_BYTES
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.simple.coalescing import Coalescer
from tallymq.service.core.simple.deadlines import Deadlines
from tallymq.service.core.simple.model import Prepared
from tallymq.service.core.simple.records import joined, message_id
from tallymq.service.core.simple.tokens import Tokens
from tallymq.txn.model.outcomes import HalfBatchStored
from tallymq.txn.model.types import Request


class FrameKey(NamedTuple):
    """What the transactions of a frame have in common. Grants, quotas and a topic's limits treat them all alike."""

    principal: Principal
    group: str
    check_after_ms: int
    shard: int
    topic: str
    queue_count: int


class Single(NamedTuple):
    """A transaction of one record."""

    batch: EncodedBatch
    request: Request


class SharedFrames:
    """Joins the transactions that arrive in one iteration of the event loop, as those of a batch do."""

    def __init__(self, forwarding: ForwardingBroker, deadlines: Deadlines, tokens: Tokens) -> None:
        self._forwarding = forwarding
        self._deadlines = deadlines
        self._tokens = tokens
        self._frames = Coalescer(self._store_promptly, per_iteration=True)

    async def prepare(self, key: FrameKey, single: Single) -> Prepared | None:
        """Return None if the transaction was not stored, and must be sent alone. Raises Refused."""
        try:
            results, position = await self._frames.submit(key, single)
        except Refused as error:
            if error.row.retryable or not error.row.definite:
                raise
            # The cause may be another transaction, such as a retry, or a shard that cannot share frames yet.
            return None
        return results[position]

    async def repeat(self, key: FrameKey, single: Single) -> Prepared:
        """Return the transaction that a shared frame has stored under this request id. Raises Refused."""
        (prepared,) = await self._store(key, [single])
        return prepared

    async def _store_promptly(self, key: FrameKey, singles: list[Single]) -> list[Prepared]:
        if self._forwarding.directory.leader(key.shard):
            return await self._store(key, singles)
        # Only one attempt, because the batch's other shards should not wait for an election.
        with deadline(0):
            return await self._store(key, singles)

    async def _store(self, key: FrameKey, singles: list[Single]) -> list[Prepared]:
        by_queue: dict[int, list[int]] = {}
        for number, single in enumerate(singles):
            by_queue.setdefault(single.batch.queue, []).append(number)
        frame_order = [number for numbers in by_queue.values() for number in numbers]
        frame = HalfFrame(
            [joined([singles[number].batch for number in numbers]) for numbers in by_queue.values()],
            key.group,
            self._deadlines.new_identity(key.topic),
            record_requests=[_as_shared(singles[number].request) for number in frame_order],
            check_after_ms=key.check_after_ms,
        )
        accepted = await self._forwarding.prepare(key.principal, frame)
        positions = {number: position for position, number in enumerate(frame_order, accepted.first_record)}
        return [self._prepared(frame, accepted, positions[number]) for number in range(len(singles))]

    def _prepared(self, frame: HalfFrame, accepted: Accepted[HalfBatchStored], position: int) -> Prepared:
        identity = accepted.identity
        half = next(each for each in accepted.batches if position < each.first_position + each.count)
        record = position - half.first_position
        handle = Handle(accepted.shard, half.index, half.batch, record, identity.instance, identity.sequence)
        own_id = message_id(identity.instance, identity.sequence, position)
        transaction_id = self._tokens.transaction_id(frame.producer_group, handle)
        return Prepared(transaction_id, own_id, [own_id], duplicate=identity != frame.identity)


def _as_shared(request: Request) -> Request:
    """Return the request with the fingerprint that it has in a shared frame. Shards store it, so it must not change.

    A server before 0.7.0 would answer a retry with the frame's first record, which is another transaction. The
    different fingerprint makes it fail with REQUEST_ID_REUSED instead.
    """
    return replace(request, fingerprint=hashlib.sha256(request.fingerprint).digest()[:FINGERPRINT_BYTES])
