"""Purge a topic, one queue at a time."""

import asyncio
from functools import partial

from tallymq.proto.broker_logic.purges import Purge, Purger, check_purge
from tallymq.service.core.access.authorizer import Authorizer, Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused

CALL_S = 1.0
"""A call proposes no further command after this long, so that it ends within its timeout on a slow disk too."""


class PurgeAdmin:
    """The purge use case."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer) -> None:
        self._cluster = cluster
        self._authorizer = authorizer

    async def purge_topic(self, principal: Principal, purge: Purge) -> bytes:
        """Purge or count a part of a queue whose shard this node leads. Return an encoded PurgeTopicReply.

        One command is in flight at a time, so the entries of other topics pass between them.
        """
        cluster = self._cluster
        check_purge(purge, cluster.clock_ms)
        await cluster.wait_for_topic(purge.topic)
        topic = cluster.topic(purge.topic)
        shard = cluster.shard_of_queue(topic, purge.queue)
        await cluster.catch_up(shard)
        purger = Purger(shard.view, shard.applied_index, topic.topic_id, purge)
        if purge.dry_run:
            for _ in purger.preview(partial(self._authorizer.shows, principal, "consumer_group")):
                await cluster.query_slice.pause()
            return purger.reply.SerializeToString()
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + CALL_S
        for step, command in enumerate(purger.commands()):
            try:
                purger.applied(await cluster.require(shard, command))
            except Refused:
                if not step:
                    raise
                # An error could claim that nothing was removed. If it lasts, the next call gets it.
                break
            if now_s() >= until_s:
                break
        return purger.reply.SerializeToString()
