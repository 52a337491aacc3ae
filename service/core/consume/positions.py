"""Sets the offsets at which a consumer group starts on the queues of a topic, without leasing anything."""

import asyncio

import structlog

from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import ensure_on_shard
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import JoinGroup
from tallymq.txn.queries import lookup

log = structlog.get_logger("tallymq.service.core.consume.positions")


async def join_shard(
    cluster: Cluster, shard: Shard, group: str, topic: TopicInfo, *, latest: bool, time_ms: int = 0
) -> None:
    """Give a group a position on each of the topic's queues on a shard where it has none. Raises Refused.

    This node must lead the shard.
    """
    queues = tuple(
        queue
        for queue, number in enumerate(topic.queue_shards)
        if number == shard.number and not lookup.has_position(shard.view, group, topic.topic_id, queue)
    )
    if not queues:
        return
    await ensure_on_shard(cluster, shard, group)
    await cluster.require(shard, JoinGroup(group, topic.name, topic.topic_id, queues, latest, time_ms))


async def join_led_shards(cluster: Cluster, options: ConsumerOptions, topic: TopicInfo) -> None:
    """Try `join_shard` on each of the topic's shards led here. If that fails, the first lease sets the position."""
    group, latest = options.group, options.start_at_latest

    async def join(shard: Shard) -> None:
        try:
            await join_shard(cluster, shard, group, topic, latest=latest, time_ms=options.start_at_ms)
        except Refused as refused:
            log.debug("group has no position yet", group=group, shard=shard.number, error=refused.name)

    shards = [cluster.shards[number] for number in sorted(set(topic.queue_shards))]
    await asyncio.gather(*(join(shard) for shard in shards if shard.is_leader))
