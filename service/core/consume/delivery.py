"""Who waits for which queue. Messages are leased when somebody has room and there are some, or will be; nothing polls.

A lane is one group's way through one queue. It has at most one Lease command under way; the log joins the commands of
many lanes into one entry. A lane works while there is something to lease and a member with room, then rests until the
queue grows, a member gets room, or this node begins to lead the queue's shard.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

import structlog
from msgspec.structs import replace

from tallymq.proto.slices import Sliced, are_consecutive, positions_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import ensure_on_shard
from tallymq.service.core.consume.member import Member
from tallymq.service.core.consume.model import Delivered
from tallymq.service.core.errors import Refused, from_outcome
from tallymq.service.core.host import Shard
from tallymq.service.core.time_slices import Turns
from tallymq.service.core.upgrade import enable_refunds
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.bits import first
from tallymq.txn.model.commands import Extend, Lease, LeasedRange, rules_version
from tallymq.txn.model.outcomes import Leased, LeasedPiece, Refusal
from tallymq.txn.queries import lookup

RETRY_S, RETRY_S_MAX = 0.2, 5.0
"""Pause before a lane asks again after a refusal, or for a queue of its topic that its shard does not have.

It doubles until something is leased: while a disk is full, thousands of lanes are refused, and what makes room must
come through.
"""
LANES_AT_ONCE = 32
"""Of thousands of groups that wait for one queue, or of queues that this node begins to lead, so many look for news in
one turn of the loop. Each that finds some leases it in the next turn."""
READ_S_MAX = 0.005
"""Others get a turn of the loop after so long: each message that was published or decided singly is read by itself."""

log = structlog.get_logger("tallymq.service")


class Lane:
    """One group on one queue."""

    def __init__(
        self,
        cluster: Cluster,
        metrics: Metrics,
        topic: TopicInfo,
        queue: int,
        group: str,
        on_empty: Callable[[Lane], None],
    ) -> None:
        self._on_empty = on_empty
        self.shard = cluster.shard_of_queue(topic, queue)
        self.group = group
        self.topic = topic.name
        self.topic_id = topic.topic_id
        self.queue = queue
        self._is_ordered = topic.ordered_by_key
        self.members: deque[Member] = deque()
        self._cluster = cluster
        self._metrics = metrics
        self._task: asyncio.Task[None] | None = None
        self._retry: asyncio.TimerHandle | None = None
        self._pause_s = RETRY_S
        self._wanted = False
        self._may_have = True
        self._can_refund = False

    def news(self) -> None:
        """Look whether the queue has something, for it got something or may have."""
        self._may_have = True
        self.wake()

    def wake(self) -> None:
        """Look for something to lease, now or when the Lease command under way is answered.

        What was found empty is not looked at before there is news: all lanes of a member wake whenever it gets room.
        """
        self._wanted = True
        if self._task is None and self._can_work():
            self._begin()

    def expect(self) -> None:
        """Lease what is just being proposed for the queue, by the same entry.

        Not on a topic that is ordered by key: there a lease also comes to messages that it passes over, and how many
        these are is known before only of what is stored already.
        """
        if self._task is not None or self._retry is not None or self._is_ordered:
            return
        topic = self._cluster.find_topic(self.topic)
        is_there = topic is not None and topic.topic_id == self.topic_id
        if is_there and self.shard.is_leader and self._has_room():
            self._begin()

    def _begin(self) -> None:
        # Credit is taken at once: of all lanes that wake with a member only those begin that find some.
        self._task = asyncio.get_running_loop().create_task(self._work(self._reserve()))
        self._task.add_done_callback(self._rest)

    def remove(self, member: Member) -> None:
        """Stop leasing for a member, and close after the last one. A command in flight finishes by itself."""
        self.members.remove(member)
        if self.members:
            return
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None
        self._on_empty(self)

    def _can_work(self) -> bool:
        is_free = self._may_have and self._retry is None and self.shard.is_leader
        return is_free and self._has_room() and self._has_something()

    def _has_room(self) -> bool:
        return any(member.has_room for member in self.members)

    def _reserve(self) -> tuple[Member, tuple[int, int]] | None:
        """Take credit of a member with room, each in its turn; None if there is none."""
        for _ in range(len(self.members)):
            member = self.members[0]
            self.members.rotate(-1)
            if member.has_room:
                return member, member.reserve(self)
        return None

    def _has_something(self) -> bool:
        """Return whether a Lease command would find anything, or give a new group its place on the queue."""
        view = self.shard.view
        queue = lookup.queue(view, self.topic, self.queue)
        if queue is None or queue.topic_id != self.topic_id:
            self._retry_soon()
            return False
        self._may_have = lookup.has_something(view, self.group, self.topic, self.queue, self.shard.clock_ms)
        return self._may_have

    async def _work(self, given: tuple[Member, tuple[int, int]] | None) -> None:
        while given is not None:
            member, reserved = given
            self._wanted = False
            deliveries: list[Delivered] = []
            try:
                deliveries = await self._lease(member, reserved)
            except Refused:
                # Before the credit is given back, which wakes lanes: this one pauses, whatever shard it was that
                # refused (the group may have to be made on another one), and then looks again.
                self._retry_soon()
                return
            finally:
                member.settle(reserved, deliveries, self.shard.clock_ms)
            taken = sum(delivery.count for delivery in deliveries)
            if taken == 0 and not self._wanted:
                return
            given = self._reserve() if taken >= reserved[0] or self._can_work() else None

    async def _lease(self, member: Member, reserved: tuple[int, int]) -> list[Delivered]:
        if member.refund_expired and not self._can_refund:
            self._can_refund = await enable_refunds(self._cluster, self.shard)
        command = self._command(member, reserved)
        result = await self._cluster.ask(self.shard, command)
        if result is Refusal.UNKNOWN_GROUP:
            await ensure_on_shard(self._cluster, self.shard, self.group)
            result = await self._cluster.ask(self.shard, command)
        if isinstance(result, Refusal):
            raise from_outcome(result)
        if not isinstance(result, Leased):
            return []
        self._pause_s = RETRY_S
        deliveries = await deliveries_of(self.shard, result.pieces, result.ordered_by_key)
        if not deliveries and result.pieces and result.pieces[0].suspect:
            await self._count_attempt(result.pieces[0], member.lease_ms)
        self._wanted = self._wanted or len(deliveries) < len(result.pieces)
        self._metrics.records_delivered.inc(sum(delivery.count for delivery in deliveries))
        self._metrics.record_bytes_delivered.inc(sum(len(delivery.records) for delivery in deliveries))
        return deliveries

    async def _count_attempt(self, unreadable: LeasedPiece, lease_ms: int) -> None:
        """Let the lease of a suspect that cannot be read use an attempt; otherwise it would be refunded for ever."""
        leased = LeasedRange(self.topic, self.queue, unreadable.lease, unreadable.first_offset, unreadable.count)
        await self._cluster.ask(self.shard, Extend(self.group, (leased,), lease_ms, begin_attempt=True))

    def _command(self, member: Member, reserved: tuple[int, int]) -> Lease:
        command = Lease(
            group=self.group,
            topic=self.topic,
            queue=self.queue,
            consumer=member.consumer,
            records_max=reserved[0],
            record_bytes_max=reserved[1],
            lease_ms=member.lease_ms,
            start_at_latest=member.start_at_latest,
            key_records_max=member.key_records_max if self._is_ordered else 0,
            refund_expired=member.refund_expired and self._can_refund,
        )
        if command.key_records_max and not self._cluster.members_know(self.shard, rules_version([command])):
            return replace(command, key_records_max=0)
        return command

    def _rest(self, task: asyncio.Task[None]) -> None:
        self._task = None
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("lane failed", topic=self.topic, queue=self.queue, group=self.group, exc_info=error)
            self._retry_soon()
        elif self._wanted:
            self.wake()

    def _retry_soon(self) -> None:
        if self._retry is None and self.members:
            self._retry = asyncio.get_running_loop().call_later(self._pause_s, self._retry_now)
            self._pause_s = min(2 * self._pause_s, RETRY_S_MAX)

    def _retry_now(self) -> None:
        self._retry = None
        self.news()


class Delivery:
    """All lanes of this node, found by group, topic and queue."""

    def __init__(self, cluster: Cluster, metrics: Metrics) -> None:
        self._cluster = cluster
        self._metrics = metrics
        self._lanes: dict[tuple[str, int], dict[str, Lane]] = {}
        self._turn = 0
        self._to_wake: dict[Lane, None] = {}
        self._is_waking = False

    @property
    def is_awaited(self) -> bool:
        """Whether anybody waits for anything here."""
        return bool(self._lanes)

    def join(self, member: Member, topic: TopicInfo) -> None:
        """Let a member wait on every queue of its topic; lanes of shards led elsewhere rest until led here."""
        self._turn += 1
        count = len(topic.queue_shards)
        for step in range(count):
            queue = (self._turn + step) % count
            lanes = self._lanes.setdefault((topic.name, queue), {})
            lane = lanes.get(member.group)
            if lane is None or lane.topic_id != topic.topic_id:
                # A topic that was made again may have its queues elsewhere; who consumed the old one leaves by itself.
                lane = lanes[member.group] = Lane(
                    self._cluster, self._metrics, topic, queue, member.group, self._remove
                )
            lane.members.append(member)
            member.lanes.append(lane)
        member.wake()

    def leave(self, member: Member) -> None:
        """Forget a member. What it holds stays leased until it is acknowledged or the lease ends."""
        for lane in member.lanes:
            lane.remove(member)
        member.lanes.clear()
        member.close()

    def grew(self, topic: str, queue: int, group: str) -> None:
        """Wake the lanes of a queue that has something new, for one group or (empty) for all."""
        lanes = self._lanes.get((topic, queue), {})
        if not group:
            self._wake(lanes.values())
        elif group in lanes:
            self._wake([lanes[group]])

    def expect(self, topic: str, queue: int) -> None:
        """Let who waits for this queue have what is proposed for it right after this call."""
        for lane in islice(self._lanes.get((topic, queue), {}).values(), LANES_AT_ONCE):
            lane.expect()

    def wake_shard(self, shard: int) -> None:
        """Wake all lanes of a shard that this node has begun to lead."""
        self._wake(lane for lanes in self._lanes.values() for lane in lanes.values() if lane.shard.number == shard)

    def _wake(self, lanes: Iterable[Lane]) -> None:
        """Tell lanes that there is news: at once, unless they are many."""
        self._to_wake.update(dict.fromkeys(lanes))
        if not self._is_waking:
            self._wake_some()

    def _wake_some(self) -> None:
        lanes = list(islice(self._to_wake, LANES_AT_ONCE))
        for lane in lanes:
            del self._to_wake[lane]
        self._is_waking = bool(self._to_wake)
        if self._is_waking:
            asyncio.get_running_loop().call_soon(self._wake_some)
        for lane in lanes:
            lane.news()

    def _remove(self, lane: Lane) -> None:
        lanes = self._lanes.get((lane.topic, lane.queue), {})
        if lanes.get(lane.group) is lane:
            del lanes[lane.group]
            if not lanes:
                del self._lanes[lane.topic, lane.queue]


async def deliveries_of(shard: Shard, pieces: Sequence[LeasedPiece], ordered_by_key: bool = False) -> list[Delivered]:
    """Return pieces with their bytes; a piece whose bytes are damaged is logged and left out, never served.

    `ordered_by_key`: what comes after it of its keys is left out, too; it comes again when its lease has ended.
    """
    left_out = set[int]()
    deliveries: list[Delivered] = []
    reference, batch = None, Sliced(b"")
    turns = Turns(READ_S_MAX)
    for piece in pieces:
        await turns.pause()
        if left_out and not left_out.isdisjoint(those := _key_hashes(shard, piece)):
            left_out |= those
            continue
        try:
            if piece.reference != reference:
                # What was decided singly comes in pieces of one batch, which may have megabytes.
                batch = Sliced(shard.read(piece.reference))
                reference = piece.reference
            deliveries.append(delivery_of(piece, batch, ordered_by_key))
        except Exception as error:  # One unreadable batch must not hold up the others
            log.error("stored batch cannot be served", shard=shard.number, index=piece.reference.index, exc_info=error)
            if ordered_by_key:
                left_out |= _key_hashes(shard, piece)
    return deliveries


def _key_hashes(shard: Shard, piece: LeasedPiece) -> set[int]:
    return lookup.key_hashes(shard.view, piece.topic, piece.queue, piece.first_offset, piece.count)


def delivery_of(piece: LeasedPiece, batch: Sliced, ordered_by_key: bool = False) -> Delivered:
    """Return one piece with exactly its records, of those of its batch."""
    records, crc32c = batch.visible(piece.reference.crc32c, piece.reference.count, piece.selected)
    return Delivered(
        topic=piece.topic,
        queue=piece.queue,
        first_offset=piece.first_offset,
        count=piece.count,
        attempt=piece.attempt,
        lease=piece.lease,
        lease_until_ms=piece.lease_until_ms,
        instance=piece.instance,
        sequence=piece.sequence,
        positions=(
            []
            if are_consecutive(piece.selected)
            else [piece.first_position + position for position in positions_of(piece.selected)]
        ),
        first_position=piece.first_position + first(piece.selected),
        visible_time_ms=piece.visible_ms,
        crc32c=crc32c,
        records=records,
        ordered_by_key=ordered_by_key,
        suspect=piece.suspect,
        refundable=piece.refundable,
    )
