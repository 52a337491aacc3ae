"""Keeps the time of this node's shards: leaders step after a correction of the clocks, and followers go by a leader."""

import asyncio
from collections.abc import Callable

import structlog

from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.host import Shard
from tallymq.service.core.messaging import Messaging
from tallymq.txn.model.commands import Barrier, StepTime

INTERVAL_MS = 1_000
ASK_MS = 10_000
"""How often a node that leads no shard asks for the time."""
ANSWER_S = 1.0
IDLE_MS_MAX = 600_000
"""An idle shard gets an entry this often. After a restart of all nodes, the time since the last one is unmeasured."""

log = structlog.get_logger("tallymq.service.controllers.shard_time")


class ShardTime:
    """Runs every second. `restart` is called with a led shard whose time has stepped, as for a new leadership."""

    def __init__(self, cluster: Cluster, router: Router, restart: Callable[[int], None]) -> None:
        self._cluster = cluster
        self._router = router
        self._restart = restart
        self.alarm = Alarm(cluster.now_ms, self._work, log)
        self._steps: dict[int, StepTime] = {}
        """The last step that each shard's controllers were told about."""
        self._ahead_ms: int | None = None
        """How far a leader's time was ahead of `Cluster.now_ms`."""
        self._ask_ms = 0

    def began_to_lead(self, number: int) -> None:
        """Record the step with which a leadership may have begun."""
        shard = self._cluster.shards[number]
        if shard.clock.last_step is not None:
            self._note(number, shard.clock.last_step)
        self.alarm.ring()

    def _note(self, number: int, step: StepTime) -> None:
        if self._steps.get(number) is step:
            return
        self._steps[number], step_ms = step, step.to_ms - step.from_ms
        if step_ms < 0:
            log.warning("the shard's time was ahead of the clocks, and stepped back", shard=number, step_ms=step_ms)
        elif step_ms > IDLE_MS_MAX + INTERVAL_MS:
            log.warning(
                "the shard's time jumped to the clocks: an outage, a suspend or a wrong clock",
                shard=number,
                step_ms=step_ms,
            )

    async def _work(self) -> None:
        cluster = self._cluster
        self.alarm.set_due(cluster.now_ms() + INTERVAL_MS)
        await self._learn_time()
        cluster.knows_time = self._ahead_ms is not None
        for shard in [*cluster.shards.values()]:
            if not shard.is_leader:
                shard.clock.follow(None if self._ahead_ms is None else cluster.now_ms() + self._ahead_ms)
                continue
            shard.clock.correct()
            if (step := shard.clock.last_step) is not None and self._steps.get(shard.number) is not step:
                self._restart(shard.number)
        await asyncio.gather(*map(self._record, cluster.led()))

    async def _record(self, shard: Shard) -> None:
        """Write an entry if the shard has a step to record or has long been idle."""
        if not shard.clock.records_steps:
            return
        try:
            if shard.clock.unrecorded is not None or shard.clock.idle_ms >= IDLE_MS_MAX:
                await self._cluster.require(shard, Barrier())
        except Refused as refused:
            log.debug("the shard's time is not recorded yet", shard=shard.number, error=refused.name)

    async def _learn_time(self) -> None:
        """Take the time from a shard that this node leads, or else from the metadata shard's leader."""
        cluster, leader = self._cluster, self._cluster.metadata.leader
        if cluster.led():
            self._ahead_ms = cluster.clock_ms - cluster.now_ms()
        elif leader and leader != cluster.node and cluster.now_ms() >= self._ask_ms:
            try:
                route = await self._router.at(leader, ANSWER_S)(Messaging.route, SYSTEM, ())
            except Refused:
                return
            self._ahead_ms, self._ask_ms = route.time_ms - cluster.now_ms(), cluster.now_ms() + ASK_MS
