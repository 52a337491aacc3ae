"""Carries out the resets that the metadata shard lists as pending.

Each shard's leader resets its queues, and the metadata leader ends a reset once all have. A queue ignores a reset that
it has had, so new leaders and stale replicas may repeat any step.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict

import structlog

from tallymq.proto.broker_logic.resets import queue_command
from tallymq.service.core.alarm import RETRY_MS, Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import require_deletions_seen
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import has_reset
from tallymq.service.core.survey import ask_each
from tallymq.service.core.upgrade import require_version
from tallymq.txn.model.commands import EndReset
from tallymq.txn.model.state import PendingReset
from tallymq.txn.model.types import QueueTarget
from tallymq.txn.queries import lookup, resets

PAGE = 16
PROPOSED_AT_ONCE = 64
POLL_MS = 20
"""The first pause while a reset is pending, since other nodes do not report their progress. It doubles."""

log = structlog.get_logger("tallymq.service.controllers.resets")


class Resets:
    """Runs after each metadata or leadership change, and while a reset is pending."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.alarm = Alarm(cluster.now_ms, self._advance_all, log.bind(work="resets"))
        self._pause_ms = POLL_MS

    def wake(self) -> None:
        """Run soon."""
        self._pause_ms = POLL_MS
        self.alarm.ring()

    async def _advance_all(self) -> None:
        pause_ms, self._pause_ms = self._pause_ms, min(2 * self._pause_ms, RETRY_MS)
        last = None
        while page := resets.pending(self._cluster.metadata.view, last, PAGE):
            self.alarm.set_due(self._cluster.now_ms() + pause_ms)
            for last in page:
                try:
                    await self._advance(last)
                except Refused as refused:
                    log.debug("reset is delayed", group=last.group, topic=last.reset.topic, error=refused.name)
            await asyncio.sleep(0)

    async def _advance(self, pending: PendingReset) -> None:
        cluster, reset = self._cluster, pending.reset
        topic, record = cluster.find_topic(reset.topic), lookup.group_record(cluster.metadata.view, pending.group)
        is_live = record is not None and record.info is not None and record.deletion == pending.deletion
        metadata_index = cluster.metadata.applied_index
        by_shard = defaultdict[int, list[QueueTarget]](list)
        if is_live and topic is not None and topic.topic_id == pending.topic_id:
            for target in pending.targets:
                by_shard[topic.queue_shards[target.queue]].append(target)

        async def advance_shard(shard: Shard) -> bool:
            targets = by_shard[shard.number]
            if shard.is_leader:
                require_deletions_seen(shard, metadata_index)
                await self._carry_out(shard, pending, targets)
                return True
            arguments = (pending.group, pending.topic_id, [each.queue for each in targets], reset.time_ms)
            return cluster.metadata.is_leader and await cluster.query(has_reset, shard, *arguments)

        done, errors = await ask_each(advance_shard, [cluster.shards[number] for number in by_shard])
        if errors:
            raise errors[min(errors)]
        if cluster.metadata.is_leader and all(done.values()):
            await cluster.require(cluster.metadata, EndReset(pending.group, reset.topic, reset.time_ms))

    async def _carry_out(self, shard: Shard, pending: PendingReset, targets: list[QueueTarget]) -> None:
        """Reset queues in ascending order: an added queue must not deliver again before its parent is moved back."""
        commands = [
            queue_command(pending, target)
            for target in targets
            if not has_reset(shard, pending.group, pending.topic_id, [target.queue], pending.reset.time_ms)
        ]
        await require_version(self._cluster, shard)
        for start in range(0, len(commands), PROPOSED_AT_ONCE):
            proposals = (self._cluster.require(shard, each) for each in commands[start : start + PROPOSED_AT_ONCE])
            for result in await asyncio.gather(*proposals, return_exceptions=True):
                if isinstance(result, BaseException):
                    raise result
