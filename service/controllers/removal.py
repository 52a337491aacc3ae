"""Removes what was deleted: queues of topics, and what groups left. Each led shard watches its own node's copy.

The leader of the metadata shard carries a topic's deletion on by what the copies of the other shards show: it takes
the deletion back where a queue holds a transaction in doubt, confirms it once every queue is marked, and removes the
topic once all of them are gone. Only for a confirmed deletion do leaders remove what lies on a queue.

It has a task of its own: much may have to go, and nothing that is made waits for it; nor does it wait for anything that
is made, which a full disk refuses.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from tallymq.service.core.alarm import RETRY_MS, Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.peers.replica_queries import (
    deletion_progress,
    group_pages,
    has_group_remnants,
    holds,
    is_settled,
    shards_of,
    topic_pages,
)
from tallymq.txn.model.answers import GroupCopy, TopicInfo
from tallymq.txn.model.commands import Command, ConfirmDelete, DropGroup, DropQueue, RemoveTopic, UndeleteTopic
from tallymq.txn.model.outcomes import GroupDropped, QueueDropped, Refusal

REMOVED_AT_ONCE = 1_000
SWEEP_MS = 30_000
"""How often to look for groups that were made where nobody had heard yet that they are deleted."""
LOOK_MS = 50
"""How soon to look again while a topic is being deleted: other nodes' progress shows in our copies without a notice.

Each time twice as long, up to `RETRY_MS`, until the metadata changes: a shard without a leader may hold it up for days.
"""

log = structlog.get_logger("tallymq.service.controllers.removal")


class Removing:
    """Looks whenever the metadata shard changes or a shard is led anew. `on_removed`: something was, or was closed."""

    def __init__(self, cluster: Cluster, on_removed: Callable[[], None]) -> None:
        self._cluster = cluster
        self._on_removed = on_removed
        self._alarm = Alarm(cluster.now_ms)
        self._pause_ms = LOOK_MS

    def start(self) -> None:
        """Begin to look."""
        self._alarm.start(self._remove, log.bind(work="removing what was deleted"))

    def stop(self) -> None:
        """Look no more."""
        self._alarm.close()

    def wake(self) -> None:
        """Look soon: the metadata changed, or this node leads another shard."""
        self._pause_ms = LOOK_MS
        self._alarm.ring()

    async def _remove(self) -> None:
        """Remove all there is to remove here, and look again soon while a topic's other queues are awaited."""
        pause_ms, self._pause_ms = self._pause_ms, min(self._pause_ms * 2, RETRY_MS)
        for metadata_index, page in topic_pages(self._cluster.metadata):
            for topic in page:
                if topic.deleting:
                    await self._try(self._remove_topic(topic, metadata_index))
                    self._alarm.set_due(self._cluster.now_ms() + pause_ms)
            await asyncio.sleep(0)
        for copies in group_pages(self._cluster.metadata):
            deleted = [copy for copy in copies if copy.deletion]
            for shard in self._cluster.led() if deleted else ():
                for copy in deleted:
                    if has_group_remnants(shard, copy):
                        await self._try(self._let_go(shard, copy))
                await asyncio.sleep(0)
            await asyncio.sleep(0)
        self._alarm.set_due(self._cluster.now_ms() + SWEEP_MS)

    async def _try(self, work: Awaitable[None]) -> None:
        """Do a part of what is to be done; what is refused is tried again in a second, and holds nothing else up."""
        try:
            await work
        except Refused as refused:
            # Each second, maybe for days: a shard without a leader holds it up for as long.
            log.debug("is not removed yet", refusal=refused.name)
            self._alarm.set_due(self._cluster.now_ms() + RETRY_MS)

    async def _remove_topic(self, topic: TopicInfo, metadata_index: int) -> None:
        for queue, number in enumerate(topic.queue_shards):
            shard = self._cluster.shards[number]
            if shard.is_leader and topic.confirmed:
                await self._drop(shard, topic, queue, metadata_index)
            elif shard.is_leader:
                await self._mark(shard, topic, queue, metadata_index)
        if self._cluster.metadata.is_leader:
            await self._carry_on(topic)

    async def _mark(self, shard: Shard, topic: TopicInfo, queue: int, metadata_index: int) -> None:
        """Let a queue take nothing new; none of it is removed."""
        if is_settled(shard, topic, queue):
            return
        result = await self._cluster.ask(shard, DropQueue(topic.name, topic.topic_id, queue, 0, metadata_index))
        if isinstance(result, Refusal):
            log.debug("queue is not marked", topic=topic.name, queue=queue, refusal=result.value)
            return
        # The deletion may have been taken back while this was under way: whoever compares opens the queue again.
        self._on_removed()

    async def _drop(self, shard: Shard, topic: TopicInfo, queue: int, metadata_index: int) -> None:
        """Remove a queue piece by piece."""
        while holds(shard, topic, queue):
            command = DropQueue(topic.name, topic.topic_id, queue, REMOVED_AT_ONCE, metadata_index)
            result = await self._cluster.ask(shard, command)
            if isinstance(result, Refusal):
                log.debug("queue is not dropped", topic=topic.name, queue=queue, refusal=result.value)
                return
            if isinstance(result, QueueDropped) and result.complete:
                return

    async def _carry_on(self, topic: TopicInfo) -> None:
        """Take a deletion back, confirm it or end it, as the topic's shards show; or wait."""
        answers, refused = await self._cluster.query_each(deletion_progress, shards_of(self._cluster, topic), topic)
        if refused:
            raise refused[min(refused)]
        shards = answers.values()
        command: Command | None = None
        if topic.confirmed:
            # A copy that has not heard of the deletion yet may not have heard of the queue either.
            if all(shard.settled and not shard.held for shard in shards):
                command = RemoveTopic(topic.name, topic.topic_id)
        elif any(shard.in_doubt for shard in shards):
            command = UndeleteTopic(topic.name, topic.topic_id)
        elif all(shard.settled for shard in shards):
            command = ConfirmDelete(topic.name, topic.topic_id, topic.deletion)
        if command is not None:
            await self._cluster.require(self._cluster.metadata, command)

    async def _let_go(self, shard: Shard, copy: GroupCopy) -> None:
        """Remove what a deleted group left on a shard, piece by piece."""
        command = DropGroup(copy.name, copy.deletion, REMOVED_AT_ONCE)
        is_gone = False
        while not is_gone:
            result = await self._cluster.require(shard, command)
            is_gone = not isinstance(result, GroupDropped) or result.complete
        self._on_removed()
