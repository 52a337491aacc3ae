"""Lets dead letters go that were kept long enough: the leader of each shard looks for them now and then.

What goes is decided by the rules (`txn.dead_letter`), at one place of the log. Here is only when to look, and how much
at once.
"""

from __future__ import annotations

import asyncio

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.peers.replica_queries import PLACES
from tallymq.txn.model.answers import Seat
from tallymq.txn.model.commands import DropDeadLetters, rules_version
from tallymq.txn.model.outcomes import DeadLettersDropped
from tallymq.txn.queries import lookup

LOOK_MS = 300_000
"""Pause between looks: they were kept for days."""
DROPPED_AT_ONCE = 1_000

log = structlog.get_logger("tallymq.service.controllers.dead_letters")


class ShardDeadLetters:
    """Of one shard; works while this node leads it. `turn`: all look at the same times, and are to do so one by one."""

    def __init__(self, cluster: Cluster, shard: Shard, kept_ms: int, turn: asyncio.Lock) -> None:
        self._cluster = cluster
        self._shard = shard
        self._kept_ms = kept_ms
        self._turn = turn
        self._after = b""
        self.alarm = Alarm(lambda: shard.clock_ms)

    def start(self) -> None:
        """Look now, and every `LOOK_MS`."""
        self.alarm.start(self._look, log.bind(work="dead letters", shard=self._shard.number))

    async def _look(self) -> None:
        """Look at all places; where one is refused, the next look goes on from there."""
        until_ms = self._shard.clock_ms - self._kept_ms
        after: bytes | None = self._after
        while after is not None and self._shard.is_leader:
            self._after = after
            async with self._turn:
                await asyncio.sleep(0)
                seats, after = lookup.dead_letters_past(self._shard.view, until_ms, after, PLACES)
            for seat in seats:
                await self._drop(seat, until_ms)
        self._after = b""
        self.alarm.set_due(self._shard.clock_ms + LOOK_MS)

    async def _drop(self, seat: Seat, until_ms: int) -> None:
        """Let go what is old enough at one place; nothing while a member may not know how, as in an upgrade.

        There may be millions, and nobody waits for it: others have as much time as it takes.
        """
        command = DropDeadLetters(seat.group, seat.topic, seat.topic_id, seat.queue, until_ms, DROPPED_AT_ONCE)
        if not self._cluster.members_know(self._shard, rules_version([command])):
            return
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        # Refused where the group or the topic is being deleted: then they go with it.
        while isinstance(result := await self._cluster.ask(self._shard, command), DeadLettersDropped):
            if result.complete:
                return
            await asyncio.sleep(now_s() - began_s)
            began_s = now_s()


class DeadLetters:
    """Of every shard that this node leads. `kept_ms`: from when they were given up on; 0: for ever."""

    def __init__(self, cluster: Cluster, kept_ms: int) -> None:
        turn = asyncio.Lock()
        shards = cluster.shards.values() if kept_ms else ()
        self._shards = [ShardDeadLetters(cluster, shard, kept_ms, turn) for shard in shards]

    def start(self) -> None:
        """Begin to look."""
        for each in self._shards:
            each.start()

    def stop(self) -> None:
        """Look no more."""
        for each in self._shards:
            each.alarm.close()
