"""Deletes dead letters after their retention time. Each shard's leader scans for them periodically.

The state machine decides what a command deletes. This module only decides when to propose one, and its size.
"""

from __future__ import annotations

import asyncio

import structlog

from tallymq.service.core.admin.groups.handlers import DROPPED_AT_ONCE
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.replica_queries import POSITIONS_AT_ONCE
from tallymq.txn.model.answers import GroupPosition
from tallymq.txn.model.commands import DropDeadLetters, machine_version
from tallymq.txn.model.outcomes import DeadLettersDropped
from tallymq.txn.queries import lookup

INTERVAL_MS = 300_000
"""Interval between scans. It can be long, because dead letters are kept for days."""

log = structlog.get_logger("tallymq.service.controllers.dead_letters")


class ShardDeadLetters:
    """Scans one shard while this node leads it. All shards are due at the same times, so `lock` serializes them.

    `kept_ms` counts from when a message became a dead letter; 0 keeps them forever.
    """

    def __init__(self, cluster: Cluster, shard: Shard, kept_ms: int, lock: asyncio.Lock) -> None:
        self._cluster = cluster
        self._shard = shard
        self._kept_ms = kept_ms
        self._lock = lock
        self._after = b""
        self.alarm = Alarm(lambda: shard.clock_ms, self._scan, log.bind(work="dead letters", shard=shard.number))

    async def _scan(self) -> None:
        """Scan all group positions. After an error the next scan resumes from the same page."""
        if not self._kept_ms:
            return
        until_ms = self._shard.clock_ms - self._kept_ms
        after: bytes | None = self._after
        while after is not None and self._shard.is_leader:
            self._after = after
            async with self._lock:
                await asyncio.sleep(0)
                positions, after = lookup.dead_letters_past(self._shard.view, until_ms, after, POSITIONS_AT_ONCE)
            for position in positions:
                await self._drop(position, until_ms)
        self._after = b""
        self.alarm.set_due(self._shard.clock_ms + INTERVAL_MS)

    async def _drop(self, position: GroupPosition, until_ms: int) -> None:
        """Delete the expired dead letters of one group on one queue, if all members support the command.

        There may be millions and no client waits, so pause after each command for as long as it took.
        """
        command = DropDeadLetters(
            position.group, position.topic, position.topic_id, position.queue, until_ms, DROPPED_AT_ONCE
        )
        if not self._cluster.members_support(self._shard, machine_version([command])):
            return
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        # The command is rejected if the group or topic is being deleted, which also deletes its dead letters.
        while isinstance(result := await self._cluster.ask(self._shard, command), DeadLettersDropped):
            if result.complete:
                return
            await asyncio.sleep(now_s() - began_s)
            began_s = now_s()
