"""Releases messages that were leased for a subscription or a fetch that ended before they were sent."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence

import structlog

from tallymq.proto.broker_logic.model import Delivered
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.leases import Leases
from tallymq.service.core.consume.member import Member
from tallymq.service.core.errors import Refused
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import LeasedRange

DRAIN_WAIT_S = 2.0
"""How long a draining node keeps a call open for its release. A shard without a quorum would never answer."""

log = structlog.get_logger("tallymq.service.core.consume.consumers")

Unwritten = Callable[[], Sequence[Delivered]]


class Undelivered:
    """Runs each release in its own task, because the call that leased the messages is usually being cancelled."""

    def __init__(self, cluster: Cluster, leases: Leases, draining: Draining) -> None:
        self._cluster = cluster
        self._leases = leases
        self._draining = draining
        self._tasks = Tasks(lambda error: log.error("releasing undelivered messages failed", exc_info=error))

    async def release(self, member: Member, topic: TopicInfo, unwritten: Unwritten) -> None:
        """Release the deliveries that `unwritten` returns, once the paused member has no Lease command in flight.

        This method waits for the release only while the node drains, because a draining node stops as soon as its last
        call has ended.
        """
        if not member.in_flight and not unwritten():
            return
        task = self._tasks.start(self._release(member, topic, unwritten))
        if self._draining.begun.is_set():
            await asyncio.wait({task}, timeout=DRAIN_WAIT_S)

    async def _release(self, member: Member, topic: TopicInfo, unwritten: Unwritten) -> None:
        await member.until_settled()
        newest = self._cluster.find_topic(topic.name)
        if newest is not None and newest.topic_id == topic.topic_id:
            # Queues may have been added.
            topic = newest
        by_shard = defaultdict[int, list[LeasedRange]](list)
        for each in unwritten():
            leased = LeasedRange(each.topic, each.queue, each.lease, each.first_offset, each.count)
            if each.queue < len(topic.queue_shards):
                by_shard[topic.queue_shards[each.queue]].append(leased)
        await asyncio.gather(*(self._on_shard(number, member.group, ranges) for number, ranges in by_shard.items()))

    async def _on_shard(self, number: int, group: str, ranges: list[LeasedRange]) -> None:
        try:
            await self._leases.release_on(self._cluster.shards[number], group, tuple(ranges))
        except Refused as refused:
            log.info("undelivered messages wait for their leases to expire", group=group, error=refused.name)
