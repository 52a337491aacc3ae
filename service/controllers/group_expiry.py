"""Deletes the groups that have an expiry time and have had no consumer for that long. Runs on the metadata leader.

It asks every node about the groups' consumers, and stores until when each group is kept, so the time survives restarts.
Consumers on gateways count through the calls that they cause on nodes.
"""

import asyncio

import structlog

from tallymq.service.controllers.dead_letters import Expiry
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.presence import Usage
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.queries.replica_queries import group_pages, positions_of
from tallymq.txn.consumption.group_options import expires_after_ms
from tallymq.txn.model.commands import ExpireGroup
from tallymq.txn.queries import lookup

INTERVAL_MS = 15_000
SETTLE_MS = 60_000
"""Nothing expires until all nodes and shards have been available for this long, so that consumers can reconnect."""
ANSWER_S = 5.0
SLACK_DIVISOR = 8
"""A group in use is kept this fraction longer than it must be, so that it needs few Raft entries."""

log = structlog.get_logger("tallymq.service.controllers.group_expiry")


class GroupExpiry:
    """Scans periodically while some group can expire."""

    def __init__(self, cluster: Cluster, router: Router, dead_letters: Expiry) -> None:
        self._dead_letters = dead_letters
        self._cluster = cluster
        self._router = router
        self.alarm = Alarm(cluster.now_ms, self._scan, log.bind(work="group expiry"))
        self._settled_ms = 0
        """When groups may expire, by the metadata shard's clock; 0 before this node's first scan as its leader."""

    def began_to_lead(self, shard: int) -> None:
        """Give consumers time to connect to a new leader of the metadata shard, or after a step of its time."""
        if shard == self._cluster.metadata.number:
            self._settled_ms = 0

    def wake(self) -> None:
        """Scan within the interval, because the groups or the leadership changed."""
        self.alarm.set_due(self._cluster.now_ms() + INTERVAL_MS)

    async def _scan(self) -> None:
        metadata = self._cluster.metadata
        if not metadata.is_leader:
            self._settled_ms = 0
            return
        self._settled_ms = self._settled_ms or metadata.clock_ms + SETTLE_MS
        for page in group_pages(metadata):
            lifetimes = {each.name: ms for each in page if each.info and (ms := expires_after_ms(each.info))}
            if lifetimes:
                self.wake()
                idle_ms = await self._idle_ms([*lifetimes])
                await asyncio.gather(*(self._decide(name, ms, idle_ms.get(name)) for name, ms in lifetimes.items()))
            await asyncio.sleep(0)

    async def _idle_ms(self, names: list[str]) -> dict[str, int]:
        """Return how long ago the recently used groups had a consumer on any node."""
        metadata = self._cluster.metadata
        answers = await asyncio.gather(*(self._ask(node, names) for node in {*metadata.voters, *metadata.learners}))
        uptime_ms = 0 if self._cluster.leaderless.for_ms(0) else min(each.uptime_ms for each in answers)
        self._settled_ms = max(
            self._settled_ms or metadata.clock_ms + SETTLE_MS, metadata.clock_ms + SETTLE_MS - uptime_ms
        )
        found: dict[str, int] = {}
        for answer in answers:
            found |= {name: min(ms, found.get(name, ms)) for name, ms in answer.idle_ms.items()}
        return found

    async def _ask(self, node: str, names: list[str]) -> Usage:
        try:
            return await self._router.at(node, ANSWER_S)(Messaging.group_usage, SYSTEM, names)
        except Refused:
            # It may have consumers.
            return Usage({}, uptime_ms=0)

    async def _decide(self, name: str, lifetime_ms: int, idle_ms: int | None) -> None:
        metadata = self._cluster.metadata
        now_ms, kept_ms = metadata.clock_ms, lookup.kept_until_ms(metadata.view, name)
        needed_ms = 0 if idle_ms is None else now_ms - idle_ms + lifetime_ms
        if needed_ms > max(kept_ms, now_ms):
            await self._cluster.ask(metadata, ExpireGroup(name, needed_ms + lifetime_ms // SLACK_DIVISOR))
        elif self._settled_ms <= now_ms and kept_ms - lifetime_ms <= metadata.clock.cutoff_ms(lifetime_ms):
            dead_letters = await self._count_dead_letters(name)
            await self._cluster.ask(metadata, ExpireGroup(name, 0))
            if lookup.group(metadata.view, name) is None:
                log.warning("abandoned group expired and was deleted", group=name, expires_after_ms=lifetime_ms)
                self._dead_letters.note(dead_letters, name)

    async def _count_dead_letters(self, name: str) -> int:
        count = 0
        for shard in [*self._cluster.shards.values()]:
            count += sum([position.dead_letters async for _, position in positions_of(self._cluster, shard, name)])
        return count
