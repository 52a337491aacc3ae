"""Keeps a group that starts at the latest message from starting there again after a restore has lost it.

A group that is newer than the backup looks new to the restored cluster. It would pass the messages that have been
resent or published since the restore. So its consumers record its start in the inbox, and it starts at that time again
if the cluster has lost that time. Otherwise the backup had the group, and only an operator can have deleted it.
"""

import asyncio
import logging
from concurrent.futures import Executor
from dataclasses import replace
from functools import partial

from tallymq._base.failure_streak import FailureStreak
from tallymq._consume.groups import JOIN_S_MAX, fix_positions
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.tables import is_inbox_closed
from tallymq._inbox import start_rows
from tallymq._runtime.renaming import CheckPostponed
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import MESSAGING
from tallymq.proto.messaging_pb2 import FindDataEndReply, FindDataEndRequest
from tallymq.types import jitter

log = logging.getLogger("tallymq")

POLL_S = 1.0
RETRY_S_MAX = 30.0


class GroupStart:
    """Where one consumer's group starts."""

    def __init__(self, cluster: ClusterAccess, spec: ConsumerSpec, sql: BackgroundSql) -> None:
        self._cluster = cluster
        self._spec = spec
        self._sql = sql
        self.streak = FailureStreak(f"Recording the start of group {spec.group} on {spec.topic}")
        self._postponed_ms = 0
        """The broker's time at the first start that an outage of the database has postponed."""
        self._joined_ms = 0
        """The broker's time just before the group was last given its position."""
        self._recorded_ms: int | None = None

    async def decide(
        self, spec: ConsumerSpec, deadline: float, timeout_s: float, *, has_database: bool
    ) -> ConsumerSpec:
        """Return `spec` with the group's start. Raises TallyError, such as CheckPostponed."""
        routes = self._cluster.routes
        await routes.refresh_by(deadline)
        self._joined_ms = self._now_ms()
        is_known = has_database and await self._read(timeout_s)
        if routes.epoch and not is_known:
            self._postponed_ms = self._postponed_ms or self._joined_ms
            raise CheckPostponed(spec, "database", "The cluster's restore may have lost the group.")
        if self._recorded_ms is not None and await self._is_lost(self._recorded_ms, timeout_s):
            return spec.starting_by(self._recorded_ms)
        # A new group gets all that is published after start() has returned.
        return replace(spec, start_at_ms=spec.start_at_ms or self._postponed_ms)

    async def _read(self, timeout_s: float) -> bool:
        """Read the latest row. Return False in an outage of the database."""
        read = partial(start_rows.last_time_ms, self._spec.group, self._spec.topic)
        try:
            async with asyncio.timeout(timeout_s):
                self._recorded_ms = await self._sql.run(read)
        except Exception as error:  # noqa: BLE001 - any driver error
            log.info("The start of group %s cannot be read from the inbox: %s", self._spec.group, type(error).__name__)
            return is_inbox_closed(error)
        return True

    async def _is_lost(self, time_ms: int, timeout_s: float) -> bool:
        """Return whether a restore or a recovery has lost what the cluster stored at this time."""
        if time_ms >= self._cluster.routes.epoch:
            return False
        ask = partial(self._cluster.call, MESSAGING + "FindDataEnd", reply_type=FindDataEndReply, timeout_s=timeout_s)
        earlier_epochs = [each for each in (await ask(FindDataEndRequest())).epochs if each <= time_ms]
        reply = await ask(FindDataEndRequest(epochs=earlier_epochs))
        return reply.HasField("end_time_ms") and reply.end_time_ms < time_ms

    async def record(self) -> bool:
        """Store a row for the present epoch, unless it has one. Return False after a failure."""
        routes = self._cluster.routes
        if self._recorded_ms is not None and self._recorded_ms >= routes.epoch:
            return True
        spec = self._spec
        try:
            if self._joined_ms < routes.epoch:
                # Once the row is there, the next process would start at the end.
                now_ms = self._now_ms()
                shards = await routes.queue_shards(spec.topic, self._cluster.loop.time() + JOIN_S_MAX)
                await fix_positions(self._cluster, spec.starting_by(self._joined_ms), shards, JOIN_S_MAX)
                self._joined_ms = now_ms
            await self._sql.run_in_time(partial(start_rows.insert, spec.group, spec.topic, self._joined_ms))
        except Exception as error:  # noqa: BLE001 - any driver error
            log.info("The start of group %s is not recorded in the inbox: %s", spec.group, type(error).__name__)
            if not is_inbox_closed(error):
                self.streak.failed(error)
                return False
        self.streak.succeeded()
        self._recorded_ms = self._joined_ms
        return True

    async def record_last(self) -> None:
        """Call `record` at the end. The streams can reach a restored cluster before the routes know of it."""
        await self._cluster.routes.refresh()
        await self.record()

    def _now_ms(self) -> int:
        """The epoch comes from the clock of the machine that ran the restore, which may be ahead."""
        return max(self._cluster.routes.clock.deadline_ms(0), self._cluster.routes.epoch)

    async def keep_recording(self) -> None:
        """Call `record` until cancelled: a running consumer can outlast a restore."""
        pause_s = POLL_S
        while True:
            await asyncio.sleep(jitter(pause_s))
            pause_s = POLL_S if await self.record() else min(2 * pause_s, RETRY_S_MAX)


def group_start(cluster: ClusterAccess, spec: ConsumerSpec, executor: Executor) -> GroupStart | None:
    """Return None unless the consumer has a `start_at`, an inbox, and a cluster that can be restored."""
    if spec.from_start or not cluster.settings.transport.has_nodes:
        return None
    source = spec.inbox_engine()
    return None if source is None else GroupStart(cluster, spec, BackgroundSql(source, executor))
