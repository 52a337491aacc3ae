"""Finds out whether a group reads a topic anywhere, before it leaves the topic or is deleted."""

import asyncio
from functools import partial

from tallymq.proto.broker_logic.departures import Stake
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.queries.replica_queries import group_stakes, shards_of
from tallymq.service.core.queries.watching import poll_until
from tallymq.service.core.survey import CallsAt, ask_each
from tallymq.txn.model.answers import TopicInfo

ANSWER_S = 2.0
"""How long a node has to say whether the group reads the topic there."""
CLOSING_S = 0.5
"""How long to wait for readers to go. The streams of a consumer that has just closed may still be open on a node."""


class Readers:
    """Asks the nodes about a group's consumers, and the leaders about its state. Every method raises Refused."""

    def __init__(self, cluster: Cluster, at: CallsAt) -> None:
        self._cluster = cluster
        self._at = at

    async def is_read(self, group: str, topic: TopicInfo) -> bool:
        """Return whether a consumer or a poller of a group reads a topic on any node."""
        return not await poll_until(lambda: self._is_unread(group, topic), CLOSING_S)

    async def stakes(self, group: str, topic: TopicInfo) -> list[Stake]:
        """Return what a group has on each queue of a topic."""
        answers, errors = await ask_each(partial(self._stakes_on, group, topic), shards_of(self._cluster, topic))
        if errors:
            error = errors[min(errors)]
            raise Refused(error.name, error.detail)
        return [stake for stakes in answers.values() for stake in stakes]

    async def available_stakes(self, group: str, topic: TopicInfo) -> list[Stake]:
        """Like `stakes`, without the shards that have no leader."""
        ask = partial(self._stakes_on, group, topic)
        answers, _ = await self._cluster.query_available(ask, shards_of(self._cluster, topic))
        return [stake for stakes in answers.values() for stake in stakes]

    async def _stakes_on(self, group: str, topic: TopicInfo, shard: Shard) -> list[Stake]:
        """Ask the shard's leader, because a stale replica could miss a lease or a dead letter."""
        return await self._cluster.query_leader(group_stakes, shard, group, topic)

    async def _is_unread(self, group: str, topic: TopicInfo) -> bool:
        """Return whether no node has a reader. Raises Refused if a node that leads some of the queues is silent."""
        cluster = self._cluster
        leaders = {shard.leader for shard in shards_of(cluster, topic)}

        async def is_read_on(node: str) -> bool:
            try:
                return bool(await self._at(node, ANSWER_S)(Messaging.is_reading, SYSTEM, group, topic.name))
            except Refused as refused:
                if node in leaders:
                    # Without the leader's address: the caller must retry here.
                    raise Refused(refused.name, refused.detail) from refused
                # Every consumer that gets messages is known to a leader, so a node that is down need not block this.
                return False

        nodes = {cluster.node, *cluster.host.connected_peers(), *filter(None, leaders)}
        return not any(await asyncio.gather(*map(is_read_on, sorted(nodes))))
