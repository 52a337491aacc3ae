"""Removes the old tombstones of deleted groups from the shards that this node leads.

The metadata shard goes last, once all others have: until then its tombstones tell a shard that was away what to remove.
"""

import asyncio
from bisect import bisect_right
from operator import attrgetter
from time import monotonic

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import forgotten_index, group_pages
from tallymq.txn.model.commands import DeletedGroup, ForgetGroups

KEPT_MS = 3_600_000
"""A tombstone stays at least this long, so that the shards of one backup agree on whether its group exists."""
INTERVAL_MS = 300_000
FORGOTTEN_AT_ONCE = 500

_deletion = attrgetter("deletion")

log = structlog.get_logger("tallymq.service.controllers.tombstones")


class Tombstones:
    """Runs periodically. A tombstone has no time, so its age is how long this node has known its index."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.alarm = Alarm(cluster.now_ms, self._forget_all, log.bind(work="removing tombstones"))
        self._noted_s, self._noted_index = monotonic(), 0
        self._old_index = 0
        """An index that the local metadata replica had applied at least `KEPT_MS` ago."""

    async def _forget_all(self) -> None:
        cluster, now_s = self._cluster, monotonic()
        metadata = cluster.metadata
        self.alarm.set_due(cluster.now_ms() + INTERVAL_MS)
        if not self._noted_index or now_s - self._noted_s >= KEPT_MS / 1_000:
            self._old_index, self._noted_index, self._noted_s = self._noted_index, metadata.applied_index, now_s
        # A shard that was added later starts where the metadata shard is.
        passed = forgotten_index(metadata)
        old = await self._deleted_until(max(self._old_index, passed))
        for shard in sorted(cluster.led(), key=lambda each: each is metadata):
            try:
                due = await self._forgotten_elsewhere(old) if shard is metadata else old
                await self._forget(shard, due, passed)
            except Refused as refused:
                log.debug("tombstones stay for now", shard=shard.number, error=refused.name)

    async def _deleted_until(self, index: int) -> list[DeletedGroup]:
        """Return the names whose last deletion is not after an index, oldest first. Some are in use again."""
        found: list[DeletedGroup] = []
        for page in group_pages(self._cluster.metadata) if index else ():
            found += [DeletedGroup(each.name, each.deletion) for each in page if 0 < each.deletion <= index]
            await asyncio.sleep(0)
        return sorted(found, key=_deletion)

    async def _forgotten_elsewhere(self, old: list[DeletedGroup]) -> list[DeletedGroup]:
        """Return the deletions that all other shards have forgotten. Raises Refused."""
        cluster = self._cluster
        if not old or old[-1].deletion <= forgotten_index(cluster.metadata):
            return []
        others = [shard for shard in cluster.shards.values() if shard is not cluster.metadata]
        answers = await cluster.query_all(forgotten_index, others)
        return old[: bisect_right(old, min(answers.values(), default=old[-1].deletion), key=_deletion)]

    async def _forget(self, shard: Shard, old: list[DeletedGroup], passed: int) -> None:
        """Advance a shard past these deletions, and at least to `passed`. Raises Refused."""
        goal = max(old[-1].deletion if old else 0, passed)
        while forgotten_index(shard) < goal:
            start = bisect_right(old, forgotten_index(shard), key=_deletion)
            until = old[start + FORGOTTEN_AT_ONCE].deletion if start + FORGOTTEN_AT_ONCE < len(old) else goal
            # One entry may have deleted several groups, which must go together.
            groups = tuple(old[start : bisect_right(old, until, key=_deletion)])
            await self._cluster.require(shard, ForgetGroups(until, groups))
