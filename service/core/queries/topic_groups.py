"""Finds the consumer groups of a topic over all its shards: all of them, or those that hold back retention."""

from tallymq.proto.broker_logic.topics import HOLDERS_MAX, RetentionHolder, holders_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import (
    forgotten_index,
    group_backlogs,
    group_record,
    retention_holders,
    shards_of,
    topic_groups,
)
from tallymq.service.core.queries.watching import catch_up_followers
from tallymq.service.core.survey import ask_each
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.queries import lookup
from tallymq.txn.queries.departures import left_topic_ms


async def groups_of(cluster: Cluster, topic: TopicInfo) -> list[str]:
    """Return the groups with a position on any queue of a topic. Raises Refused if a shard cannot be queried."""

    async def names_on(shard: Shard) -> list[str]:
        # A replica this far behind may still have a group whose tombstone is gone.
        is_stale = cluster.can_answer_locally(shard) and forgotten_index(shard) < forgotten_index(cluster.metadata)
        query = cluster.query_leader if is_stale else cluster.query
        names: list[str] = await query(topic_groups, shard, topic)
        # A group that is being deleted still has positions.
        return [name for name in names if not is_deleted(cluster, name) and not await is_leaving(shard, name)]

    async def is_leaving(shard: Shard, group: str) -> bool:
        """Return whether a group has left the topic, and its positions on a shard are from before that."""
        left_ms = left_topic_ms(lookup.group(cluster.metadata.view, group), topic.name)
        if not left_ms:
            return False
        record = await cluster.query(group_record, shard, group)
        return record is not None and left_topic_ms(record.info, topic.name) < left_ms

    shards = shards_of(cluster, topic)
    await catch_up_followers(cluster, shards)
    answers, errors = await ask_each(names_on, shards)
    if errors:
        raise errors[min(errors)]
    return sorted({name for names in answers.values() for name in names})


def is_deleted(cluster: Cluster, group: str) -> bool:
    """Return whether the metadata shard has a tombstone for a group."""
    record = lookup.group_record(cluster.metadata.view, group)
    return record is not None and record.info is None


async def holders_of_retention(cluster: Cluster, topic: TopicInfo) -> list[RetentionHolder]:
    """Return the groups that keep messages beyond a topic's retention, on the shards that can be queried."""

    async def names_on(shard: Shard) -> list[str]:
        return await cluster.query(retention_holders, shard, topic)

    async def backlogs_on(shard: Shard) -> list[tuple[str, int, int]]:
        return await cluster.query(group_backlogs, shard, topic, groups)

    names, _ = await ask_each(names_on, shards_of(cluster, topic))
    groups: list[str] = sorted({name for found in names.values() for name in found})[:HOLDERS_MAX]
    backlogs, _ = await ask_each(backlogs_on, shards_of(cluster, topic) if groups else [])
    return holders_of([each for found in backlogs.values() for each in found], cluster.clock_ms)
