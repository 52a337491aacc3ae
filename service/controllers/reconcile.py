"""Copies topics and groups from the local metadata replica to the shards that this node leads.

Each shard's leader proposes EnsureQueue and PutGroup for what the shard lacks. The metadata leader adopts groups that
were first created on another shard. `removal.py` handles deletions.

A change of the metadata is followed by comparing only the topics and groups that it names. A periodic sweep compares
all.
"""

import asyncio

import structlog
from msgspec import structs

from tallymq.proto.broker_logic.layout import first_count
from tallymq.proto.broker_logic.topics import ensure_command, is_in_sync
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.controllers.removal import Removal
from tallymq.service.controllers.tombstones import Tombstones
from tallymq.service.controllers.worklist import Worklist, changed_groups, changed_topics
from tallymq.service.core import leaderless
from tallymq.service.core.alarm import RETRY_MS, Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import copy_to_shard, is_unknown_to_metadata, put_group, require_deletions_seen
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import group_pages_of, has_group_remnants
from tallymq.service.core.queries.topic_groups import groups_of, is_deleted
from tallymq.service.core.shares.time_slices import SLICE_S, TimeSlices
from tallymq.service.core.upgrade import enable_version
from tallymq.txn.model.answers import GroupInfo, GroupRecord, TopicInfo
from tallymq.txn.model.commands import Command, EnsureQueue, PutGroup
from tallymq.txn.model.types import ALL_METADATA, MetadataChanged
from tallymq.txn.model.versions import machine_version
from tallymq.txn.queries import lookup

BEHIND_MS = 50
"""Retry delay after a shard reported that it has seen newer metadata."""
SWEEP_MS = 30_000
"""Interval of the full sweep, in which the metadata leader also adopts groups."""
PROPOSED_AT_ONCE = 64

log = structlog.get_logger("tallymq.service.controllers.reconcile")


class Reconciler:
    """Reconciles the led shards with the metadata shard: changes at once, and everything in a periodic sweep.

    `removal` runs alongside, and each wakes the other after making changes.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._changes = Alarm(cluster.now_ms, self._compare_changes, log.bind(work="reconciling changes"))
        self._alarm = Alarm(cluster.now_ms, self._compare_all, log.bind(work="reconciling shards"))
        self._changed, self._changed_in_sweep = Worklist(), Worklist()
        self.removal = Removal(cluster, on_removed=self._compare_soon)
        self.tombstones = Tombstones(cluster)

    def start(self) -> None:
        """Start reconciling."""
        self.removal.alarm.start()
        self.tombstones.alarm.start()
        self._changes.start()
        self._alarm.start()

    def stop(self) -> None:
        """Stop reconciling."""
        self.removal.alarm.stop()
        self.tombstones.alarm.stop()
        self._changes.stop()
        self._alarm.stop()

    def wake(self) -> None:
        """Run a full sweep and a removal pass soon, because this node has started to lead another shard."""
        self._alarm.ring()
        self.tombstones.alarm.ring()
        self.removal.wake()

    def metadata_changed(self, changed: MetadataChanged) -> None:
        """Compare what has changed, and remove what was deleted, soon."""
        self._changed_in_sweep.add(changed)
        self._compare_soon(changed)
        self.removal.wake(changed)

    def _compare_soon(self, changed: MetadataChanged) -> None:
        self._changed.add(changed)
        self._changes.ring()

    async def _compare_changes(self) -> None:
        changed, is_done = self._changed.take(), False
        try:
            is_done = await self._compare(changed, self._changes)
        finally:
            if not is_done:
                self._changed.add(changed)

    async def _compare_all(self) -> None:
        self._changed_in_sweep.take()
        try:
            await self._compare(ALL_METADATA, self._alarm)
        finally:
            # The sweep may have overwritten these changes with the settings that it had read before them.
            self._compare_soon(self._changed_in_sweep.take())
        if self._cluster.metadata.is_leader:
            await asyncio.gather(*map(self._try_to_adopt, self._cluster.shards.values()))
        self._alarm.set_due(self._cluster.now_ms() + SWEEP_MS)

    async def _compare(self, changed: MetadataChanged, alarm: Alarm) -> bool:
        """Propose what the shards lack. Return False, and set `alarm`, if the local metadata is too old for that."""
        try:
            await self._compare_topics(changed)
            await self._compare_groups(changed)
        except Refused as refused:
            if refused.name != Error.METADATA_BEHIND:
                raise
            alarm.set_due(self._cluster.now_ms() + BEHIND_MS)
            return False
        return True

    async def _compare_topics(self, changed: MetadataChanged) -> None:
        slices = TimeSlices(SLICE_S)
        for metadata_index, page in changed_topics(self._cluster.metadata, changed):
            commands: list[tuple[Shard, Command]] = []
            for topic in page:
                try:
                    commands += [] if topic.deleting else await self._queue_commands(topic, metadata_index)
                except Refused as refused:
                    # Adding a queue needs the topic's other shards. Other topics must not wait for them.
                    log.debug("cannot create queues yet", topic=topic.name, error=refused.name)
                    self._changed.add(MetadataChanged(topics=(topic.name,)))
                    self._changes.set_due(self._cluster.now_ms() + RETRY_MS)
                await slices.pause()
            await self._propose_all(commands)
            await asyncio.sleep(0)

    async def _queue_commands(self, topic: TopicInfo, metadata_index: int) -> list[tuple[Shard, Command]]:
        """Return the commands that create or update a topic's queues on the led shards. Raises Refused."""
        commands: list[tuple[Shard, Command]] = []
        groups: list[str] | None = None
        joined: set[int] = set()
        for queue, number in enumerate(topic.queue_shards):
            shard = self._cluster.shards[number]
            if not shard.is_leader or is_in_sync(info := lookup.queue(shard.view, topic.name, queue), topic):
                continue
            if info is not None or queue < first_count(topic):
                commands.append((shard, ensure_command(topic, queue, metadata_index)))
                continue
            groups = await groups_of(self._cluster, topic) if groups is None else groups
            for group in groups if number not in joined else ():
                # A group that was deleted meanwhile must not be created again.
                if not is_deleted(self._cluster, group):
                    await copy_to_shard(self._cluster, shard, group)
                    self.removal.wake(MetadataChanged(groups=(group,)))
            joined.add(number)
            commands.append((shard, ensure_command(topic, queue, metadata_index, groups)))
        # A queue can be split only once the queues that it splits into exist.
        return commands[::-1] if topic.earlier_counts else commands

    async def _compare_groups(self, changed: MetadataChanged) -> None:
        metadata_index = self._cluster.metadata.applied_index
        for page in changed_groups(self._cluster.metadata, changed):
            groups = {record: record.info for record in page if record.info is not None}
            for shard in self._cluster.led() if groups else ():
                if shard.number != METADATA_SHARD:
                    require_deletions_seen(shard, metadata_index)
                    differing = [
                        _sync_command(shard, record, info) for record, info in groups.items() if _differs(shard, record)
                    ]
                    if any(command.sets_policies or command.options_version for command in differing):
                        # The policies or options were committed, so all nodes support them.
                        await enable_version(self._cluster, shard, machine_version(differing))
                    await self._propose_all([(shard, command) for command in differing])
                    await asyncio.sleep(0)
            await asyncio.sleep(0)

    async def _try_to_adopt(self, shard: Shard) -> None:
        """Adopt a shard's groups. If it cannot be queried, retry in a second without blocking the other shards.

        A leaderless shard waits for the next regular sweep, because a sweep every second would not give it a leader.
        """
        try:
            await self._adopt_groups(shard)
        except Refused as refused:
            log.debug("cannot adopt groups yet", shard=shard.number, error=refused.name)
            if shard.number not in self._cluster.leaderless.for_ms(leaderless.ELECTION_WAIT_MS):
                self._alarm.set_due(self._cluster.now_ms() + RETRY_MS)

    async def _adopt_groups(self, shard: Shard) -> None:
        metadata = self._cluster.metadata
        async for page in group_pages_of(self._cluster, shard):
            adoptions = [
                put_group(record.info, record.deletion, new_only=True)
                for record in page
                if record.info is not None and is_unknown_to_metadata(metadata, record)
            ]
            await self._propose_all([(metadata, command) for command in adoptions])

    async def _propose_all(self, commands: list[tuple[Shard, Command]]) -> None:
        """Propose in chunks, so that one group commit carries many commands."""
        for start in range(0, len(commands), PROPOSED_AT_ONCE):
            part = commands[start : start + PROPOSED_AT_ONCE]
            results = await asyncio.gather(
                *(self._cluster.require(shard, command) for shard, command in part), return_exceptions=True
            )
            # What was just created may have been deleted meanwhile, when there was nothing to remove yet.
            topics = tuple(command.topic for _, command in part if isinstance(command, EnsureQueue))
            groups = tuple(command.name for _, command in part if isinstance(command, PutGroup))
            self.removal.wake(MetadataChanged(topics, groups))
            for result in results:
                if isinstance(result, BaseException):
                    raise result


def _differs(shard: Shard, record: GroupRecord) -> bool:
    """Return whether a shard needs a group's settings.

    It does not while it has state of a deleted group of that name, or if it knows of a later deletion than this entry.
    """
    own = lookup.group_record(shard.view, record.name)
    return own is None or (
        own.info != record.info
        and own.deletion <= max(record.deletion, own.forgotten)
        and not has_group_remnants(shard, record)
    )


def _sync_command(shard: Shard, record: GroupRecord, info: GroupInfo) -> PutGroup:
    """Return the command that copies a group's settings to a shard, and removes outdated topic policies."""
    command, own = put_group(info, record.deletion), lookup.group(shard.view, record.name)
    return structs.replace(command, sets_policies=True) if own is not None and own.policies else command
