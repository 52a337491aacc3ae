"""List and cancel delayed messages."""

from collections.abc import Callable, Sequence
from typing import Any

from tallymq.proto.broker_logic.delayed import DelayedPage, check_listing, page_of
from tallymq.proto.broker_logic.validation import LIMIT_MAX, check_id
from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import shards_of
from tallymq.service.core.queries.watching import wait_until
from tallymq.service.core.survey import ask_each
from tallymq.txn.messages import cancellation, delayed_index
from tallymq.txn.model.answers import DelayedInfo
from tallymq.txn.model.commands import CancelDelayed
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Cancelled
from tallymq.txn.queries.delayed import delayed_messages


class DelayedAdmin:
    """Delayed message use cases."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer) -> None:
        self._cluster = cluster
        self._authorizer = authorizer

    async def list_delayed_messages(
        self, principal: Principal, topic: str, after: bytes = b"", limit: int = 0
    ) -> DelayedPage:
        """Return a page of a topic's delayed messages, soonest first."""
        first, limit = check_listing(topic, after, limit)
        await self._cluster.wait_for_topic(topic)
        info = self._cluster.topic(topic)

        async def ask(shard: Shard) -> list[DelayedInfo]:
            queues = [queue for queue, number in enumerate(info.queue_shards) if number == shard.number]
            return await self._cluster.query_leader(delayed_page, shard, topic, queues, first, limit + 1)

        answers, missing = await self._cluster.query_available(ask, shards_of(self._cluster, info))
        return page_of(sorted([each for found in answers.values() for each in found]), limit, missing)

    async def cancel_message(self, principal: Principal, message_id: bytes) -> Cancelled:
        """Cancel a delayed message. This node must lead its shard."""
        check_id(message_id, "message_id")
        shard, topic = await self._find(message_id)
        unknown = Refused(Error.UNKNOWN_DELAYED_MESSAGE, message_id.hex())
        self._authorizer.authorize_found(principal, Action.PUBLISH, Resource("topic", topic), unknown)
        await self._complete_index(shard)
        result = await self._cluster.require(shard, CancelDelayed(message_id))
        assert isinstance(result, Cancelled)
        return result

    async def _find(self, message_id: bytes) -> tuple[Shard, str]:
        """Return a message's shard and topic. Only the leaders can tell that there is no such message."""
        cluster = self._cluster
        for shard in cluster.held():
            if topic := cancellation.topic_of(reading(shard.view), message_id):
                return shard, topic
        while True:
            shards = [*cluster.shards.values()]
            answers, errors = await ask_each(lambda each: cluster.query_leader(delayed_topic, each, message_id), shards)
            for number, found in answers.items():
                if found:
                    return cluster.shards[number], found
            if errors:
                raise errors[min(errors)]
            unindexed = [cluster.shards[number] for number, found in answers.items() if found is None]
            if not unindexed:
                raise Refused(Error.UNKNOWN_DELAYED_MESSAGE, message_id.hex())
            await self._complete_index(next((each for each in unindexed if each.is_leader), unindexed[0]))

    async def _complete_index(self, shard: Shard) -> None:
        """Stored data: wait until a shard that is led here has indexed what the first release delayed."""
        self._cluster.require_leader(shard)
        await wait_until(lambda: delayed_index.is_complete(reading(shard.view)))


def delayed_page(shard: Shard, topic: str, queues: list[int], first: DelayedInfo, limit: int) -> list[DelayedInfo]:
    """Query: return the delayed messages of these queues from `first` on, at most a page and one more."""
    return delayed_messages(shard.view, topic, queues, first, min(limit, LIMIT_MAX + 1))


def delayed_topic(shard: Shard, message_id: bytes) -> str | None:
    """Query: return a message's topic, "" if the shard does not know it, or None if its index is incomplete."""
    draft = reading(shard.view)
    return cancellation.topic_of(draft, message_id) or ("" if delayed_index.is_complete(draft) else None)


QUERIES: Sequence[tuple[str, Callable[..., Any]]] = (("delayed_page", delayed_page), ("delayed_topic", delayed_topic))
"""Each query with its wire name, which must never change."""
