"""Tells clients which nodes exist, which of them lead the shards, and which shards hold a topic's queues."""

from collections.abc import Sequence

from tallymq.proto.broker_logic.model import Route, ShardLeader
from tallymq.proto.broker_logic.validation import check_items, check_name
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.txn.queries.epoch import epoch_of

ROUTE_TOPICS_MAX = 256


async def find_route(cluster: Cluster, topics: Sequence[str]) -> Route:
    """Return the route to `topics`. Raises Refused."""
    if cluster.host.is_removed:
        # A removed node no longer learns of members or leaders, so its clients must move to another one.
        raise Refused(Error.NOT_LEADER, f"{cluster.node} was removed from its cluster")
    check_items(len(topics), 0, ROUTE_TOPICS_MAX, "topics")
    for name in topics:
        check_name(name, "topics")
    names = list(dict.fromkeys(topics))
    if unknown := [name for name in names if cluster.find_topic(name) is None]:
        await _confirm_unknown(cluster, unknown)
    return local_route(cluster, names)


def local_route(cluster: Cluster, names: Sequence[str] = ()) -> Route:
    """Return what this node knows now, with those of the named topics that it has."""
    return Route(
        cluster.name,
        cluster.nodes,
        [ShardLeader(shard.number, shard.leader, shard.term) for shard in cluster.shards.values()],
        [topic for topic in map(cluster.find_topic, names) if topic is not None and not topic.deleting],
        cluster.clock_ms,
        epoch_of(cluster.metadata.view),
    )


async def _confirm_unknown(cluster: Cluster, unknown: Sequence[str]) -> None:
    """Return once this node can tell whether the topics exist, or raise Refused.

    A restarted node lacks the state that it had not flushed until it learns the commit index.
    """
    metadata = cluster.metadata
    if metadata.is_leader:
        await cluster.catch_up(metadata)
    elif not metadata.leader:
        raise cluster.not_leader(metadata)
    else:
        await cluster.wait_for_topic(unknown[0])
        if not metadata.is_following and any(cluster.may_be_behind(name) for name in unknown):
            # This node's replica is still catching up.
            raise Refused(Error.METADATA_BEHIND, unknown[0])
