"""List a group's oldest unfinished messages, and retry the waiting ones now."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from tallymq.proto.broker_logic.retry_now import Retrier, Retry, check_retry
from tallymq.proto.broker_logic.unfinished import Lister, Page, Place, QueueName, check_listing, merged
from tallymq.service.core.access.authorizer import UNRESOLVED, Action, Authorizer, Principal, Resource
from tallymq.service.core.admin.groups.handlers import find_group
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard, read_if_kept
from tallymq.service.core.queries.replica_queries import group_record, positions_of
from tallymq.service.core.queries.watching import catch_up_followers
from tallymq.service.core.shares.time_slices import SLICE_S, TimeSlices
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.queries import lookup

CALL_S = 1.0
"""A retry proposes no further command after this long, so that it ends within its timeout on a slow disk too."""


class UnfinishedAdmin:
    """The use cases."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer) -> None:
        self._cluster = cluster
        self._authorizer = authorizer

    async def list_unfinished_messages(
        self, principal: Principal, group: str, topic: str = "", after: bytes = b"", limit: int = 0
    ) -> Page:
        """Return a page of a group's unfinished messages on the topics that the caller may browse, oldest first."""
        cluster = self._cluster
        first, limit = check_listing(group, topic, after, limit)
        await cluster.catch_up(cluster.metadata)
        await find_group(cluster, group)
        if topic:
            cluster.topic(topic)
        consumed, missing = await self._topics_of(group)
        wanted = [each for each in consumed if topic in ("", each.name)]
        shown = [
            each for each in wanted if self._authorizer.allows(principal, Action.BROWSE, Resource("topic", each.name))
        ]
        queues: dict[int, list[QueueName]] = {}
        for each in shown:
            for queue, number in enumerate(each.queue_shards):
                queues.setdefault(number, []).append(QueueName(each.name, each.topic_id, queue))

        async def ask(shard: Shard) -> Page:
            return await cluster.query_leader(unfinished_page, shard, group, queues[shard.number], first, limit)

        pages, also_missing = await cluster.query_available(ask, [cluster.shards[number] for number in queues])
        page = merged([*pages.values()], limit)
        page.missing_shards = sorted({*missing, *also_missing})
        page.has_hidden = len(shown) < len(wanted)
        return page

    async def _topics_of(self, group: str) -> tuple[list[TopicInfo], list[int]]:
        """Return the topics on which a group has a position, and the shards without a leader."""
        cluster = self._cluster

        async def names_on(shard: Shard) -> set[str]:
            return {info.topic async for info, _ in positions_of(cluster, shard, group)}

        await catch_up_followers(cluster, cluster.shards.values())
        answers, missing = await cluster.query_available(names_on, [*cluster.shards.values()])
        names = sorted({name for each in answers.values() for name in each})
        return [*filter(None, map(cluster.find_topic, names))], missing

    async def retry_messages(self, principal: Principal, retry: Retry) -> bytes:
        """Retry a part of a queue whose shard this node leads. Return an encoded RetryMessagesReply."""
        cluster = self._cluster
        check_retry(retry)
        await cluster.wait_for_topic(retry.topic)
        topic = cluster.topic(retry.topic)
        shard = cluster.shard_of_queue(topic, retry.queue)
        await cluster.catch_up(shard)
        if lookup.group(shard.view, retry.group) is None:
            # A new group may not have reached this shard.
            record = await cluster.query_leader(group_record, cluster.metadata, retry.group)
            if record is None or record.info is None:
                raise Refused(Error.UNKNOWN_GROUP, retry.group)
        retrier = Retrier(lambda: shard.view, topic.topic_id, retry)
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + CALL_S
        for command in retrier.steps(shard.clock_ms):
            if command is not None:
                try:
                    retrier.applied(await cluster.require(shard, command))
                except Refused:
                    if not retrier.reply.messages:
                        raise
                    # An error could claim that nothing was retried. If it lasts, the next call gets it.
                    break
            if now_s() >= until_s:
                break
            await cluster.query_slice.pause()
        return retrier.reply.SerializeToString()


def may_list_unfinished(authorizer: Authorizer, principal: Principal, group: str, topic: str, **_: object) -> None:
    """Require what reading dead letters does: to describe the group, and to browse the topic, or else some topic."""
    authorizer.authorize(principal, Action.DESCRIBE, Resource("consumer_group", group))
    authorizer.authorize(principal, Action.BROWSE, Resource("topic", topic or UNRESOLVED))


async def unfinished_page(shard: Shard, group: str, queues: list[QueueName], first: Place, limit: int) -> Page:
    """Query: return a page of a group's unfinished messages on these queues, from `first` on."""
    lister = Lister(lambda: shard.view, partial(read_if_kept, shard), group, first, limit)
    slices = TimeSlices(SLICE_S)
    for _ in lister.run(queues):
        await slices.pause()
    return lister.page


QUERIES: Sequence[tuple[str, Callable[..., Any]]] = (("unfinished_page", unfinished_page),)
"""Each query with its wire name, which must never change."""
