"""Publishes batches to one queue with unary calls.

Unlike the client's producer, it keeps messages without a key in order, stores a batch whole or not at all, and reports
a paused topic or a full disk at once.
"""

import secrets
import time
from collections.abc import Awaitable, Callable
from typing import Any

from tallymq._base.records import message_id, queue_of_key
from tallymq._produce.sequences import Shuffle
from tallymq.exceptions import TallyError
from tallymq.proto import messaging_pb2 as pb
from tallymq.proto.favoured_queues import queue_with_leader
from tallymq.proto.refusals import Error
from tallymq.proto.request_ids import fingerprint, queue_of_request
from tallymq.types import Receipt

STORED_ONCE_S = 55.0
"""A retry within this time is stored once: the broker de-duplicates a frame without a deadline for 60 s."""
ROUTE_TRIES = 3
"""Attempts to choose a queue if the topic's queue count changes meanwhile."""

Call = Callable[[Any, Any], Awaitable[Any]]


class Publisher:
    """Collects messages that differ only in their bodies into `batch`. `fields` are those of their records."""

    def __init__(self, topic: str, delay_ms: int, request_id: str, **fields: Any) -> None:  # noqa: ANN401 - of a record
        self.topic = topic
        self.batch: list[pb.Record] = []
        self._delay_ms, self._request_id, self._fields = delay_ms, request_id, fields
        self._instance = secrets.randbits(64) or 1
        self._queue = self._sequence = 0
        self._shuffle = Shuffle()
        self._queue_count = 0
        """0 lets the broker choose the queue."""

    def record(self, body: bytes) -> pb.Record:
        """Return the record of a new message."""
        return pb.Record(body=body, born_time_ms=time.time_ns() // 1_000_000, **self._fields)

    async def choose_queue(self, call: Call) -> bool:
        """Fix the queue: that of the request id or the key, or else a random one. False if the topic is unknown."""
        reply = await call(pb.RouteRequest(topics=[self.topic]), pb.RouteReply)
        found = next((each for each in reply.topics if each.topic == self.topic and each.queue_shards), None)
        if found is None:
            return False
        shards, key = found.queue_shards, self._fields["key"]
        self._queue_count = len(shards)
        if self._request_id:
            self._queue = queue_of_request(self.topic, key, self._request_id, shards, found.first_queue_count)
        elif key:
            self._queue = queue_of_key(key, len(shards))
        else:
            leaderless = {each.shard for each in reply.shards if not each.leader}
            self._queue = queue_with_leader(self._instance % len(shards), shards, leaderless)
        return True

    async def publish(self, call: Call) -> Receipt:
        """Store the batch, and return the receipt of its first message. Raises TallyError."""
        for _ in range(ROUTE_TRIES - 1):
            try:
                return await self._send(call)
            except TallyError as error:
                if error.name != Error.QUEUE_COUNT_CHANGED or not error.definite:
                    raise
            try:
                await self.choose_queue(call)
            except TallyError as error:
                # A lost lookup has stored nothing.
                error.definite = True
                raise
        return await self._send(call)

    async def _send(self, call: Call) -> Receipt:
        header = pb.BatchHeader(topic=self.topic, record_lengths=[record.ByteSize() for record in self.batch])
        if self._delay_ms:
            header.delivery_times_ms.extend([time.time_ns() // 1_000_000 + self._delay_ms] * len(self.batch))
        header.queue_count, header.queue = self._queue_count, self._queue
        identity = pb.FrameIdentity(instance=self._instance, sequence=self._shuffle.of(self._sequence))
        batch = pb.Batch(header=header, records=pb.RecordBatch(records=self.batch))
        self._sequence += 1
        if self._request_id:
            content = fingerprint("", [(self.topic, record) for record in self.batch])
            once = pb.IdempotentBatch(request_id=self._request_id, fingerprint=content, batch=batch)
            reply = await call(pb.PublishRequest(identity=identity, idempotent=once), pb.PublishReply)
        else:
            reply = await call(pb.PublishRequest(identity=identity, batches=[batch]), pb.PublishReply)
        stored, first = reply.batches[0], message_id(reply.identity.instance, reply.identity.sequence, 0)
        offset = stored.first_offset if stored.visible_count else None
        return Receipt(first, self.topic, stored.queue, offset, reply.identity.instance != self._instance)
