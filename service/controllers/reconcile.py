"""What the metadata shard says ought to be, made so on every shard: each led shard watches its own node's copy.

The leader of a shard proposes EnsureQueue and PutGroup for what the shard owns. The leader of the metadata shard adopts
groups that were first seen elsewhere. What was deleted is removed beside it (`removing.py`).

What was found as it ought to be is looked at again now and then only, or who makes the ten-thousandth topic would wait
until all the others were compared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

import structlog
from msgspec import structs

from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.controllers.removal import Removing
from tallymq.service.core import leaderless
from tallymq.service.core.alarm import RETRY_MS, Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import is_news, put_group
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.time_slices import TURN_S, Turns
from tallymq.service.core.upgrade import enable_refunds
from tallymq.service.peers.replica_queries import group_pages, group_pages_of, has_group_remnants, topic_pages
from tallymq.txn.model.answers import GroupCopy, GroupInfo, TopicInfo
from tallymq.txn.model.commands import Command, EnsureQueue, PutGroup
from tallymq.txn.queries import lookup

BEHIND_MS = 50
"""How soon to begin anew where a shard was told of newer metadata meanwhile."""
SWEEP_MS = 30_000
"""How often everything is compared, and the metadata shard's leader looks for groups first seen on another node."""
PROPOSED_AT_ONCE = 64

log = structlog.get_logger("tallymq.service.controllers.reconcile")


@dataclass(frozen=True)
class _Settled:
    """Topics and groups as they were last found to be on every shard led here, by name: settings may be set back."""

    topics: dict[str, TopicInfo] = field(default_factory=dict)
    groups: dict[str, GroupCopy] = field(default_factory=dict)


class Reconcile:
    """Compares all led shards with the metadata shard: with what is new there at once, and with all of it now and then.

    `removing` works beside it; each wakes the other by what it does.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._news = Alarm(cluster.now_ms)
        self._alarm = Alarm(cluster.now_ms)
        self._settled = _Settled()
        self.removing = Removing(cluster, on_removed=self._alarm.ring)

    def start(self) -> None:
        """Begin to compare."""
        self.removing.start()
        self._news.start(self._compare_news, log.bind(work="comparing shards with news"))
        self._alarm.start(self._compare_all, log.bind(work="comparing shards"))

    def stop(self) -> None:
        """Compare no more."""
        self.removing.stop()
        self._news.close()
        self._alarm.close()

    def wake(self) -> None:
        """Compare all and remove soon: this node leads another shard."""
        self._alarm.ring()
        self.removing.wake()

    def metadata_changed(self) -> None:
        """Compare what is new there, and remove, soon."""
        self._news.ring()
        self.removing.wake()

    async def _compare_news(self) -> None:
        await self._compare(self._settled, self._news)

    async def _compare_all(self) -> None:
        settled = _Settled()
        await self._compare(settled, self._alarm)
        # Where news of this run's time found a group otherwise, nobody knows which settings reached a shard last.
        before = self._settled.groups
        groups = {name: copy for name, copy in settled.groups.items() if before.get(name) == copy}
        self._settled = replace(settled, groups=groups)
        # News of this run's time was held against what was settled before it: a deletion taken back is no news there.
        self._news.ring()
        if self._cluster.metadata.is_leader:
            await asyncio.gather(*map(self._try_to_adopt, self._cluster.shards.values()))
        self._alarm.set_due(self._cluster.now_ms() + SWEEP_MS)

    async def _compare(self, settled: _Settled, alarm: Alarm) -> None:
        """Propose what is missing, but for what is settled, and add what is settled now."""
        try:
            await self._compare_topics(settled)
            await self._compare_groups(settled)
        except Refused as refused:
            if refused.name != "METADATA_BEHIND":
                raise
            alarm.set_due(self._cluster.now_ms() + BEHIND_MS)

    async def _compare_topics(self, settled: _Settled) -> None:
        turns = Turns(TURN_S)
        for metadata_index, page in topic_pages(self._cluster.metadata):
            topics = [topic for topic in page if not topic.deleting and settled.topics.get(topic.name) != topic]
            wanted: list[tuple[Shard, Command]] = []
            for topic in topics:
                wanted += self._missing_queues(topic, metadata_index)
                await turns.pause()
            await self._propose_all(wanted)
            settled.topics.update({topic.name: topic for topic in topics})
            await asyncio.sleep(0)

    def _missing_queues(self, topic: TopicInfo, metadata_index: int) -> Iterator[tuple[Shard, Command]]:
        for queue, number in enumerate(topic.queue_shards):
            shard = self._cluster.shards[number]
            if shard.is_leader and not _is_as_wanted(shard, topic, queue):
                yield shard, _ensure(topic, queue, metadata_index)

    async def _compare_groups(self, settled: _Settled) -> None:
        for page in group_pages(self._cluster.metadata):
            groups = {
                copy: copy.info for copy in page if copy.info is not None and settled.groups.get(copy.name) != copy
            }
            for copy in groups:
                # Some shards may get these settings and others not, before the old ones are set again.
                settled.groups.pop(copy.name, None)
            for shard in self._cluster.led() if groups else ():
                if shard.number != METADATA_SHARD:
                    differing = [_copy(shard, copy, info) for copy, info in groups.items() if _differs(shard, copy)]
                    if any(command.sets_policies for command in differing):
                        # The policies were committed, so all nodes support them.
                        await enable_refunds(self._cluster, shard)
                    await self._propose_all([(shard, command) for command in differing])
                    await asyncio.sleep(0)
            settled.groups.update({copy.name: copy for copy in groups})
            await asyncio.sleep(0)

    async def _try_to_adopt(self, shard: Shard) -> None:
        """Adopt groups of a shard; one that cannot be asked is asked again in a second, and holds up no other.

        One that nobody leads is asked again when all are: comparing everything each second would bring it no leader.
        """
        try:
            await self._adopt_groups(shard)
        except Refused as refused:
            log.debug("groups are not looked at yet", shard=shard.number, refusal=refused.name)
            if shard.number not in self._cluster.leaderless.for_ms(leaderless.CHOSEN_MS):
                self._alarm.set_due(self._cluster.now_ms() + RETRY_MS)

    async def _adopt_groups(self, shard: Shard) -> None:
        metadata = self._cluster.metadata
        async for page in group_pages_of(self._cluster, shard):
            news = [
                put_group(copy.info, copy.deletion, new_only=True)
                for copy in page
                if copy.info is not None and is_news(metadata, copy)
            ]
            await self._propose_all([(metadata, command) for command in news])

    async def _propose_all(self, wanted: list[tuple[Shard, Command]]) -> None:
        """Propose a few at a time, so that one round of the log carries many."""
        for start in range(0, len(wanted), PROPOSED_AT_ONCE):
            part = wanted[start : start + PROPOSED_AT_ONCE]
            results = await asyncio.gather(
                *(self._cluster.require(shard, command) for shard, command in part), return_exceptions=True
            )
            # What was made may have been deleted meanwhile, while there was nothing to remove yet.
            self.removing.wake()
            for result in results:
                if isinstance(result, BaseException):
                    raise result


def _differs(shard: Shard, copy: GroupCopy) -> bool:
    """Return whether a shard is to be told of a group.

    Not while it has something of one that was deleted; nor where it has heard of a deletion that the copy has not.
    """
    own = lookup.group_copy(shard.view, copy.name)
    return own is None or (
        own.info != copy.info and own.deletion <= copy.deletion and not has_group_remnants(shard, copy)
    )


def _copy(shard: Shard, copy: GroupCopy, info: GroupInfo) -> PutGroup:
    """Return the command that copies a group's settings to a shard, and removes outdated topic policies."""
    command, own = put_group(info, copy.deletion), lookup.group(shard.view, copy.name)
    return structs.replace(command, sets_policies=True) if own is not None and own.policies else command


def _is_as_wanted(shard: Shard, topic: TopicInfo, queue: int) -> bool:
    info = lookup.queue(shard.view, topic.name, queue)
    return info is not None and (
        info.topic_id,
        info.queue_count,
        info.retention_ms,
        info.retention_bytes,
        info.dropping,
    ) == (topic.topic_id, len(topic.queue_shards), topic.retention_ms, topic.retention_bytes, False)


def _ensure(topic: TopicInfo, queue: int, metadata_index: int) -> EnsureQueue:
    return EnsureQueue(
        topic=topic.name,
        topic_id=topic.topic_id,
        queue=queue,
        queue_count=len(topic.queue_shards),
        retention_ms=topic.retention_ms,
        retention_bytes=topic.retention_bytes,
        metadata_index=metadata_index,
        ordered_by_key=topic.ordered_by_key,
    )
