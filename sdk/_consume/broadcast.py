"""A broadcast consumer's buffer. It reads by cursor, so there is no group, no lease and no outcome to report."""

import asyncio
import logging
import secrets
from collections.abc import Iterable, Sequence

from tallymq._base.tasks import end_tasks
from tallymq._consume.credit import CREDIT_BYTES, Credit, Prefetch
from tallymq._consume.leases import Leased, Nack
from tallymq._consume.received import Work, credit_bytes, message_of
from tallymq._consume.spec import ConsumerSpec
from tallymq._consume.work_queue import WorkQueue
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import MESSAGING
from tallymq.exceptions import TallyError
from tallymq.proto import messaging_pb2

log = logging.getLogger("tallymq")

READ = MESSAGING + "Read"
PREFETCH_DEFAULT = 1_024
RECORDS_MAX = 1_024
WAIT_MS = 5_000
ANSWER_S = 5.0
"""How long a node may take to answer, beyond the read's own wait, before the next node is asked."""


def first_read(spec: ConsumerSpec) -> messaging_pb2.ReadRequest:
    """Return the request for the messages that a consumer's filter admits, from its starting position."""
    return messaging_pb2.ReadRequest(
        topic=spec.topic,
        start_at_earliest=spec.from_start,
        start_at_time_ms=spec.start_at_ms,
        tags=spec.tags,
        where=spec.where,
    )


class BroadcastBuffer:
    """Offers the methods of `Buffer` and of its subscription. Belongs to the engine's loop."""

    def __init__(self, cluster: ClusterAccess, spec: ConsumerSpec) -> None:
        self._cluster = cluster
        self._topic = spec.topic
        self._held_max = spec.prefetch or max(PREFETCH_DEFAULT, 2 * spec.concurrency * spec.batch)
        self._request = first_read(spec)
        self.prefetch = Prefetch(spec)
        self.subscription = self
        self.held: dict[Leased, Work] = {}
        self.returning: dict[Leased, Work] = {}
        self.work_queue = WorkQueue(by_key=spec.ordered == "key")
        self.is_flushed = True
        self.is_paused = False
        self._has_backlog = False
        self._credit = Credit(self.prefetch, lambda: 0)
        self._held_bytes = 0
        self._reads = 0
        self._has_room = asyncio.Event()
        self._is_failing = False
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self, shards: Sequence[int], deadline: float) -> None:
        """Fix the starting position and begin to read, by `deadline` (loop time). Raises TallyError."""
        self._request.records_max = min(self._held_max, RECORDS_MAX)
        timeout_s = deadline - self._cluster.loop.time()
        self._take(await self._cluster.call(READ, self._request, messaging_pb2.ReadReply, timeout_s))
        self._tasks.append(asyncio.create_task(self._read_all()))

    async def stop(self) -> None:
        """Stop reading, and drop the messages that wait."""
        await end_tasks(self._tasks)
        self.release(self.waiting())

    async def close(self, timeout_s: float) -> None:
        """Do nothing: the broker keeps no state for a broadcast consumer."""

    async def _read_all(self) -> None:
        cluster, node, failures = self._cluster, secrets.randbelow(1 << 16), 0
        while True:
            while 2 * len(self.held) > self._held_max or self._held_bytes >= CREDIT_BYTES:
                self._has_room.clear()
                await self._has_room.wait()
            self._request.records_max = min(self._held_max - len(self.held), RECORDS_MAX)
            # A read that does not wait shows at once whether a backlog or an outage has ended.
            self._request.wait_ms = 0 if self._has_backlog or failures else WAIT_MS
            addresses = [*cluster.routes.node_addresses()] or cluster.settings.addresses
            address, timeout_s = addresses[node % len(addresses)], WAIT_MS / 1000 + ANSWER_S
            try:
                self._take(await cluster.attempt(address, READ, self._request, messaging_pb2.ReadReply, timeout_s))
                failures = 0
            except TallyError as error:
                if not failures:
                    level = logging.INFO if error.retryable else logging.WARNING
                    log.log(level, "The broadcast consumer of %s keeps trying after: %s", self._topic, error)
                self._is_failing = True
                node, failures = node + 1, failures + 1
                again = asyncio.Event()
                cluster.leaders.retry(None, address, error, failures, again.set)
                await again.wait()

    def _take(self, reply: messaging_pb2.ReadReply) -> None:
        self._request.cursor, self._has_backlog, self._is_failing = reply.cursor, reply.more, False
        if reply.missed:
            log.warning(
                "The broadcast consumer of %s missed %d messages: they are past retention, or damaged",
                self._topic,
                reply.missed,
            )
        # The number of the read stands in for a lease, because a recreated topic repeats offsets.
        self._reads += 1
        now = self._cluster.loop.time()
        for delivery in reply.deliveries:
            for number, record in enumerate(delivery.records.records):
                message = message_of(delivery, number, record)
                place = Leased(delivery.queue, self._reads, message.offset)
                work = Work(message, place, 0, credit_bytes(record), self._credit, now, has_credit=False)
                if record.compression:
                    work.compressed = record
                self._held_bytes += work.size
                self.held[place] = work
                self.work_queue.put(work)

    def can_settle_later(self, work: Work) -> bool:
        """Return False: only a settled message makes room for the next read."""
        return False

    def settle(self, work: Work, failure: Nack | None, error: Exception | None = None) -> None:
        """Drop a message, whatever its outcome."""
        if self.held.pop(work.leased, None) is not None:
            self._held_bytes -= work.size
            self._has_room.set()

    def release(self, works: list[Work]) -> None:
        """Drop messages that may still be queued. A worker that takes such a message skips it."""
        for work in works:
            work.lost = True
            self.settle(work, None)

    def waiting(self) -> list[Work]:
        """Return the messages that are not running."""
        return [work for work in self.held.values() if not work.running]

    def is_lost(self, work: Work) -> bool:
        """Return whether a message was dropped."""
        return work.lost

    def drop_lost(self, works: Iterable[Work]) -> list[Work]:
        """Return the messages that were not dropped."""
        return [work for work in works if not work.lost]

    def reaches_leaders(self) -> bool:
        """Return whether the last read succeeded."""
        return not self._is_failing

    async def is_at_end(self) -> bool:
        """Return whether every leader confirms that nothing is left to read. Raises TallyError."""
        request = messaging_pb2.ReadRequest()
        request.CopyFrom(self._request)
        request.records_max, request.wait_ms = 1, 0
        reply = await self._cluster.call(READ, request, messaging_pb2.ReadReply, self._cluster.settings.timeout_s)
        return not (reply.deliveries or reply.more or self.held)

    @property
    def is_settled(self) -> bool:
        """Whether every message that was read is handled."""
        return not self.held

    def update(self) -> None:
        """Do nothing: `settle` makes room."""

    async def extend(self, shard: int, works: Sequence[Work], *, begin_attempt: bool = False) -> None:
        """Do nothing: a broadcast consumer has no leases."""

    async def confirm_rejection(self, work: Work) -> None:
        """Do nothing: a broadcast consumer has no runs."""

    def end_overdue_runs(self, works: Iterable[Work]) -> None:
        """Do nothing: a broadcast consumer has no runs."""

    async def flush(self, timeout_s: float) -> None:
        """Do nothing: a broadcast consumer reports no outcomes."""

    async def flush_shard(self, shard: int) -> None:
        """Do nothing: a broadcast consumer reports no outcomes."""
