"""Carries out the resets that the metadata shard lists as pending.

Each shard's leader resets its queues, and the metadata leader ends a reset once all have. A queue ignores a reset that
it has had, so new leaders and stale replicas may repeat any step.
"""

import asyncio
from collections import defaultdict

import structlog
from msgspec.structs import replace

from tallymq.proto.broker_logic.reapplying import RangePage
from tallymq.proto.broker_logic.resets import queue_command
from tallymq.service.core.alarm import RETRY_MS, Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import require_deletions_seen
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.overtaking import check_deadline_s, run_check
from tallymq.service.core.queries.replica_queries import has_reapplied, has_reset
from tallymq.service.core.survey import ask_each
from tallymq.service.core.upgrade import require_version
from tallymq.txn.model.commands import EndReset
from tallymq.txn.model.state import PendingReset
from tallymq.txn.model.types import QueueTarget
from tallymq.txn.model.versions import machine_version
from tallymq.txn.queries import lookup, resets
from tallymq.txn.queries.departures import left_topic_ms

PAGE = 16
"""How many pending resets are read at once. The event loop gets a turn after each page."""
PROPOSED_AT_ONCE = 64
"""How many queues' commands are proposed together, before their results are awaited."""
RANGE_PAGES = 16
"""How many pages of reapplied ranges a shard appends before other resets get their turn."""
POLL_MS = 20
"""The first pause while a reset is pending, since other nodes do not report their progress. It doubles."""

log = structlog.get_logger("tallymq.service.controllers.resets")


class Resets:
    """Runs after each metadata or leadership change, and while a reset is pending."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.alarm = Alarm(cluster.now_ms, self._advance_all, log.bind(work="resets"))
        self._pause_ms = POLL_MS
        """The pause after the next round. It doubles with each round, up to `RETRY_MS`, until `wake` is called."""

    def wake(self) -> None:
        """Run soon."""
        self._pause_ms = POLL_MS
        self.alarm.ring()

    async def _advance_all(self) -> None:
        pause_ms = self._pause_ms
        self._pause_ms = min(2 * pause_ms, RETRY_MS)
        last = None
        while page := resets.pending(self._cluster.metadata.view, after=last, limit=PAGE):
            # Only a round that finds a pending reset schedules another, so an idle node does not poll.
            self.alarm.set_due(self._cluster.now_ms() + pause_ms)
            for pending in page:
                try:
                    await self._advance(pending)
                except Refused as refused:
                    # The next round repeats this reset, and the others need not wait for it.
                    log.debug("reset is delayed", group=pending.group, topic=pending.reset.topic, error=refused.name)
            last = page[-1]
            await asyncio.sleep(0)

    async def _advance(self, pending: PendingReset) -> None:
        """Reset the queues whose shards this node leads. On the metadata leader, end the reset if all are done."""
        cluster = self._cluster
        reset = pending.reset
        by_shard = self._targets_by_shard(pending)
        # The index of the metadata in which the group was just found. This replica may lag behind its deletion.
        metadata_index = cluster.metadata.applied_index

        async def advance_shard(shard: Shard) -> bool:
            """Return whether the shard is known to have reset its queues."""
            targets = by_shard[shard.number]
            if shard.is_leader:
                require_deletions_seen(shard, metadata_index)
                if reset.appends:
                    return await self._append_ranges(shard, pending, targets)
                await self._carry_out(shard, pending, targets)
                return True
            if not cluster.metadata.is_leader:
                # Only the node that ends the reset needs to know.
                return False
            if reset.appends:
                # Only the leader can tell: a replica that lags may lack the cursor, as if nothing were to be appended.
                return await cluster.query_leader(has_reapplied, shard, replace(pending, targets=tuple(targets)))
            queues = [each.queue for each in targets]
            return await cluster.query(has_reset, shard, pending.group, pending.topic_id, queues, reset.time_ms)

        done, errors = await ask_each(advance_shard, [cluster.shards[number] for number in by_shard])
        if errors:
            # The caller only logs the error, so that of the lowest shard stands for all.
            raise errors[min(errors)]
        if cluster.metadata.is_leader and all(done.values()):
            await cluster.require(cluster.metadata, EndReset(pending.group, reset.topic, reset.time_ms))

    def _targets_by_shard(self, pending: PendingReset) -> dict[int, list[QueueTarget]]:
        """Return the queues to reset, or none if the reset just ends.

        It does if the group or the topic was deleted, or the group has left the topic since the reset began.
        A name may be in use again, so this compares the group's last deletion and the topic's id.
        """
        topic = self._cluster.find_topic(pending.reset.topic)
        record = lookup.group_record(self._cluster.metadata.view, pending.group)
        is_same_group = record is not None and record.info is not None and record.deletion == pending.deletion
        by_shard = defaultdict[int, list[QueueTarget]](list)
        has_left = record is not None and left_topic_ms(record.info, pending.reset.topic) > pending.reset.time_ms
        if is_same_group and not has_left and topic is not None and topic.topic_id == pending.topic_id:
            for target in pending.targets:
                by_shard[topic.queue_shards[target.queue]].append(target)
        return by_shard

    async def _append_ranges(self, shard: Shard, pending: PendingReset, targets: list[QueueTarget]) -> bool:
        """Append some pages of the ranges, and return whether none is left.

        The queues take their turns in ascending order, because a key's older messages are in the parents of its queue.
        """
        cluster = self._cluster
        topic = cluster.topic(pending.reset.topic)
        # A new leader must know which pages its predecessor has appended, before it reports that none is left.
        await cluster.catch_up(shard)
        pages_left = RANGE_PAGES
        for target in targets:
            while (offset := resets.next_page_offset(shard.view, pending, target)) is not None:
                if not pages_left:
                    self.wake()
                    return False
                pages_left -= 1
                page = RangePage(shard, topic, pending, target, offset)
                for _ in page.select():
                    await cluster.query_slice.pause()
                await run_check(page.check(), cluster.query_slice.pause, check_deadline_s())
                command = page.command()
                await require_version(cluster, shard, machine_version([command]))
                await cluster.require(shard, command)
                if resets.next_page_offset(shard.view, pending, target) == offset:
                    # The shard knows that the group has left the topic, and this node's metadata does not yet.
                    return False
        return True

    async def _carry_out(self, shard: Shard, pending: PendingReset, targets: list[QueueTarget]) -> None:
        """Reset queues in ascending order: an added queue must not deliver again before its parent is moved back."""
        wanted, own = (lookup.group(each.view, pending.group) for each in (self._cluster.metadata, shard))
        if left_topic_ms(own, pending.reset.topic) < left_topic_ms(wanted, pending.reset.topic):
            # The shard has yet to carry out an earlier departure from the topic, which would undo the reset.
            raise Refused(Error.METADATA_BEHIND, "a group's departure")
        commands = [
            queue_command(pending, target)
            for target in targets
            if not has_reset(shard, pending.group, pending.topic_id, [target.queue], pending.reset.time_ms)
        ]
        await require_version(self._cluster, shard, machine_version(commands))
        # A start may copy thousands of messages on each queue, and other commands must get their turn in between.
        step = 1 if pending.reset.like else PROPOSED_AT_ONCE
        for start in range(0, len(commands), step):
            proposals = (self._cluster.require(shard, each) for each in commands[start : start + step])
            # Wait for every proposal before raising, so that none is still in flight in the next round.
            for result in await asyncio.gather(*proposals, return_exceptions=True):
                if isinstance(result, BaseException):
                    raise result
