"""Sets the offsets at which a consumer group starts on the queues of a topic, without leasing anything."""

from __future__ import annotations

import asyncio

import structlog

from tallymq.proto.bounds import LEASE_MS_MIN
from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import ensure_on_shard
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.upgrade import enable_version, require_version
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import Command, JoinGroup, Lease
from tallymq.txn.queries import lookup

log = structlog.get_logger("tallymq.service.core.consume.positions")


async def join_shard(
    cluster: Cluster,
    shard: Shard,
    group: str,
    topic: TopicInfo,
    *,
    latest: bool,
    time_ms: int = 0,
    fall_back: bool = True,
) -> None:
    """Give a group a position on each of the topic's queues on a shard where it has none. Raises Refused.

    This node must lead the shard. With `fall_back`, Lease commands replace JoinGroup while a rolling upgrade is
    unfinished.
    """
    queues = tuple(
        queue
        for queue, number in enumerate(topic.queue_shards)
        if number == shard.number and not lookup.has_position(shard.view, group, topic.topic_id, queue)
    )
    if not queues:
        return
    if time_ms:
        await require_version(cluster, shard)
    await ensure_on_shard(cluster, shard, group)
    commands: list[Command] = []
    if await enable_version(cluster, shard):
        commands = [JoinGroup(group, topic.name, topic.topic_id, queues, latest, time_ms)]
    elif latest and fall_back:
        # A group's first lease at the end of a queue sets its position and finds nothing. At the start of a queue, such
        # a lease would take a message. It is not needed there, because the consumer's own first lease misses nothing.
        commands = [
            Lease(group, topic.name, queue, 0, 1, 0, LEASE_MS_MIN, start_at_latest=True)
            for queue in queues
            if not lookup.has_position(shard.view, group, topic.topic_id, queue)
        ]
    for result in await asyncio.gather(*(cluster.require(shard, each) for each in commands), return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


async def join_led_shards(cluster: Cluster, options: ConsumerOptions, topic: TopicInfo) -> None:
    """Try `join_shard` on each of the topic's shards led here. If that fails, the first lease sets the position."""
    group, latest = options.group, options.start_at_latest

    async def join(shard: Shard) -> None:
        try:
            # The fallback's leases would compete with the consumer's own.
            await join_shard(cluster, shard, group, topic, latest=latest, time_ms=options.start_at_ms, fall_back=False)
        except Refused as refused:
            log.debug("group has no position yet", group=group, shard=shard.number, error=refused.name)

    shards = [cluster.shards[number] for number in sorted(set(topic.queue_shards))]
    await asyncio.gather(*(join(shard) for shard in shards if shard.is_leader))
