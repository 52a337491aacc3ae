"""Removes from the led shards the queues of deleted topics, and the state of groups that are deleted or have left.

The metadata leader drives a topic's deletion from what the topic's shards report. It aborts the deletion if a queue has
a transaction in doubt, confirms it once every queue is marked, and removes the topic once every queue is gone. Leaders
remove a queue's data only after the confirmation.

This runs in its own task, so that creation does not wait for a large removal, and removal does not wait for creation,
which fails on a full disk.
"""

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from tallymq.service.controllers.worklist import Worklist, changed_groups, changed_topics
from tallymq.service.core.alarm import RETRY_MS, Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import require_deletions_seen
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import (
    deletion_progress,
    has_group_remnants,
    has_queue,
    is_settled,
    shards_of,
)
from tallymq.txn.model.answers import GroupRecord, TopicInfo
from tallymq.txn.model.commands import (
    Command,
    ConfirmDelete,
    CopyDeparture,
    DropGroup,
    DropQueue,
    RemoveTopic,
    UndeleteTopic,
)
from tallymq.txn.model.outcomes import GroupDropped, QueueDropped, Rejection
from tallymq.txn.model.types import ALL_METADATA, MetadataChanged
from tallymq.txn.queries import lookup

REMOVED_AT_ONCE = 1_000
SWEEP_MS = 30_000
"""Interval of the sweep for groups that were created on a shard before it learned of their deletion."""
POLL_MS = 50
"""Initial poll interval while a topic is being deleted; progress on other nodes causes no notification.

It doubles up to `RETRY_MS` until the metadata changes, because a leaderless shard may block a deletion for days.
"""

log = structlog.get_logger("tallymq.service.controllers.removal")


class Removal:
    """Looks at what a change of the metadata names, and at everything periodically and after a leadership change.

    Calls `on_removed` after removing a group or marking a queue.
    """

    def __init__(self, cluster: Cluster, on_removed: Callable[[MetadataChanged], None]) -> None:
        self._cluster = cluster
        self._on_removed = on_removed
        self.alarm = Alarm(cluster.now_ms, self._remove, log.bind(work="removal"))
        self._pause_ms = POLL_MS
        self._changed = Worklist()
        self._swept_ms = -SWEEP_MS

    def wake(self, changed: MetadataChanged = ALL_METADATA) -> None:
        """Run soon, because the metadata changed or this node has started to lead another shard."""
        self._pause_ms = POLL_MS
        self._changed.add(changed)
        self.alarm.ring()

    async def _remove(self) -> None:
        if not 0 <= self._cluster.now_ms() - self._swept_ms < SWEEP_MS:
            self._swept_ms = self._cluster.now_ms()
            self._changed.add(ALL_METADATA)
        changed = self._changed.take()
        try:
            await self._remove_topics(changed)
            await self._remove_groups(changed)
        except BaseException:
            self._changed.add(changed)
            raise
        self.alarm.set_due(self._swept_ms + SWEEP_MS)

    async def _remove_topics(self, changed: MetadataChanged) -> None:
        """Remove what can be removed here, and poll again while a topic's other queues are pending."""
        pause_ms, self._pause_ms = self._pause_ms, min(self._pause_ms * 2, RETRY_MS)
        for metadata_index, page in changed_topics(self._cluster.metadata, changed):
            for topic in page:
                if topic.deleting:
                    await self._try(self._remove_topic(topic, metadata_index))
                    self._changed.add(MetadataChanged(topics=(topic.name,)))
                    self.alarm.set_due(self._cluster.now_ms() + pause_ms)
            await asyncio.sleep(0)

    async def _remove_groups(self, changed: MetadataChanged) -> None:
        for entries in changed_groups(self._cluster.metadata, changed):
            await self._copy_departures(entries)
            deleted = [entry for entry in entries if entry.deletion]
            for shard in self._cluster.led() if deleted else ():
                for entry in deleted:
                    if has_group_remnants(shard, entry) and not await self._try(self._remove_group(shard, entry)):
                        self._changed.add(MetadataChanged(groups=(entry.name,)))
                await asyncio.sleep(0)
            await asyncio.sleep(0)

    async def _copy_departures(self, entries: list[GroupRecord]) -> None:
        """Tell the led shards of the topics that groups have left. Reconciliation would, but not on a full disk."""
        metadata_index = self._cluster.metadata.applied_index
        for entry in entries:
            if entry.info is None or not any(each.left_ms for each in entry.info.options):
                continue
            command = CopyDeparture(entry.name, entry.deletion, entry.info.options, entry.info.options_version)
            for shard in self._cluster.led():
                own = lookup.group(shard.view, entry.name)
                is_behind = own is not None and own.options_version < command.options_version
                if is_behind and not await self._try(self._copy_departure(shard, command, metadata_index)):
                    self._changed.add(MetadataChanged(groups=(entry.name,)))

    async def _copy_departure(self, shard: Shard, command: CopyDeparture, metadata_index: int) -> None:
        require_deletions_seen(shard, metadata_index)
        await self._cluster.require(shard, command)

    async def _try(self, work: Awaitable[None]) -> bool:
        """Run one removal and return whether it succeeded. If not, run again in a second; the others go on."""
        try:
            await work
        except Refused as refused:
            # Debug level: a leaderless shard can make this repeat every second for days.
            log.debug("removal failed and will be retried", error=refused.name)
            self.alarm.set_due(self._cluster.now_ms() + RETRY_MS)
            return False
        return True

    async def _remove_topic(self, topic: TopicInfo, metadata_index: int) -> None:
        for queue, number in enumerate(topic.queue_shards):
            shard = self._cluster.shards[number]
            if shard.is_leader and topic.confirmed:
                await self._drop(shard, topic, queue, metadata_index)
            elif shard.is_leader:
                await self._mark(shard, topic, queue, metadata_index)
        if self._cluster.metadata.is_leader:
            await self._advance_deletion(topic)

    async def _mark(self, shard: Shard, topic: TopicInfo, queue: int, metadata_index: int) -> None:
        """Make a queue reject new messages, without removing any data."""
        if is_settled(shard, topic, queue):
            return
        result = await self._cluster.ask(shard, DropQueue(topic.name, topic.topic_id, queue, 0, metadata_index))
        if isinstance(result, Rejection):
            log.debug("could not mark a queue for deletion", topic=topic.name, queue=queue, error=result.value)
            return
        # The deletion may have been aborted meanwhile. Reconciliation then reopens the queue.
        self._on_removed(MetadataChanged(topics=(topic.name,)))

    async def _drop(self, shard: Shard, topic: TopicInfo, queue: int, metadata_index: int) -> None:
        """Remove a queue in chunks."""
        while has_queue(shard, topic, queue):
            command = DropQueue(topic.name, topic.topic_id, queue, REMOVED_AT_ONCE, metadata_index)
            result = await self._cluster.ask(shard, command)
            if isinstance(result, Rejection):
                log.debug("could not remove a queue", topic=topic.name, queue=queue, error=result.value)
                return
            if isinstance(result, QueueDropped) and result.complete:
                return

    async def _advance_deletion(self, topic: TopicInfo) -> None:
        """Abort, confirm or finish a topic's deletion, depending on what its shards report."""
        answers = await self._cluster.query_all(deletion_progress, shards_of(self._cluster, topic), topic)
        shards = answers.values()
        command: Command | None = None
        if topic.confirmed:
            # A replica that has not seen the deletion yet may not have seen the queue's creation either.
            if all(shard.settled and not shard.held for shard in shards):
                command = RemoveTopic(topic.name, topic.topic_id)
        elif any(shard.in_doubt for shard in shards):
            command = UndeleteTopic(topic.name, topic.topic_id)
        elif all(shard.settled for shard in shards):
            command = ConfirmDelete(topic.name, topic.topic_id, topic.deletion)
        if command is not None:
            await self._cluster.require(self._cluster.metadata, command)

    async def _remove_group(self, shard: Shard, entry: GroupRecord) -> None:
        """Remove a deleted group's state from a shard in chunks."""
        command = DropGroup(entry.name, entry.deletion, REMOVED_AT_ONCE)
        is_gone = False
        while not is_gone:
            result = await self._cluster.require(shard, command)
            is_gone = not isinstance(result, GroupDropped) or result.complete
        self._on_removed(MetadataChanged(groups=(entry.name,)))
