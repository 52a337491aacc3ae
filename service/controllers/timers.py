"""Proposes Expire when the earliest timer of a led shard is due. A notification of an earlier timer ends the sleep.

Cleanup timers wait briefly for each other (see `txn.queries.timers`).

Due times are compared with the shard's clock, not the system clock, which may have jumped.
"""

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.txn.model.commands import Expire
from tallymq.txn.model.outcomes import Expired
from tallymq.txn.model.types import NO_TIMER
from tallymq.txn.queries import lookup
from tallymq.txn.queries.apply_cost import expiry_limit
from tallymq.txn.queries.timers import next_expire_ms

TIMERS_AT_ONCE = 1_000
RETRY_MS = 50
"""Retry delay when no timer fired: the log's timestamps may lag behind this node's clock."""

log = structlog.get_logger("tallymq.service.controllers.timers")


class ShardTimers:
    """Fires the timers of one shard while this node leads it."""

    def __init__(self, cluster: Cluster, shard: Shard) -> None:
        self.alarm = Alarm(lambda: shard.clock_ms, self._expire_due, log.bind(work="timers", shard=shard.number))
        self._cluster = cluster
        self._shard = shard

    async def _expire_due(self) -> None:
        if not self._shard.is_leader:
            return
        due_ms = lookup.next_timer_ms(self._shard.view)
        if 0 < due_ms <= self._shard.clock_ms:
            due_ms = next_expire_ms(self._shard.view, due_ms)
        if due_ms == NO_TIMER or due_ms > self._shard.clock_ms:
            self.alarm.set_due(due_ms)
            return
        limit = expiry_limit(self._shard.view, self._shard.clock_ms, TIMERS_AT_ONCE)
        result = await self._cluster.require(self._shard, Expire(limit))
        if isinstance(result, Expired):
            pause_ms = 0 if result.handled else RETRY_MS
            if result.next_due_ms:
                self.alarm.set_due(max(result.next_due_ms, self._shard.clock_ms + pause_ms))
