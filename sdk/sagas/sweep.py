"""Drives on the sagas whose commands or timers the broker has lost. The starter's table says what they wait for.

A saga that is merely late gets no message, because it may wait in a backlog. The sweep needs one of two proofs:

- The cluster has been restored or recovered since the saga's command was sent.
- The saga's timer was due, the starter has handled all the timers up to then, and the saga has not moved. That is what
  a purge, a new cluster or a failover to another site leaves.

A request names the saga's `sequence`, so it does nothing once the saga has moved on.
"""

import asyncio
import logging
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from tallymq._base.failure_streak import FailureStreak
from tallymq._base.records import with_request_id
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.steps import Rows, Statement, is_readable, number
from tallymq._produce.engine import Engine
from tallymq._transport.channel import ADMIN
from tallymq.proto import admin_pb2 as pb
from tallymq.sagas import store
from tallymq.sagas.progress import MOVING, UNFINISHED, Progress
from tallymq.sagas.protocol import Reply, reply_topic
from tallymq.sagas.timers import CALL_S

log = logging.getLogger("tallymq")

FIRST_LOOK_S = 1.0
LOOK_S = 15.0
"""The interval between two looks."""
SETTLE_MS = 60_000
"""The time in which a timer that an outage has left in doubt is committed."""
REST_FACTOR = 100
"""After reading the unfinished sagas, the sweep rests for this many times as long. Very many of them may be waiting."""


@dataclass(frozen=True, slots=True)
class Timing:
    """The waits of one kind of saga, and the starter's clock."""

    stuck_after_ms: int
    shortest_wait_ms: int
    """The least of `stuck_after_ms` and the timeouts of the declared steps."""
    now_ms: Callable[[], int]


class _Watermark(NamedTuple):
    """The timers that were due before `due_ms` are in the reply topic by `visible_ms`, unless they are lost."""

    due_ms: int
    visible_ms: int


class Sweep:
    """Sweeps one kind of saga. Belongs to the engine's loop."""

    def __init__(self, engine: Engine, database: BackgroundSql, group: str, name: str, timing: Timing) -> None:
        self._engine = engine
        self._database = database
        self._group = group
        self._name = name
        self._topic = reply_topic(group, name)
        self._timing = timing
        self._swept_restore_ms = 0
        self._watermark: _Watermark | None = None
        """Set while the sweep waits for the starter's group to pass it."""
        self._read_s = 0.0
        """How long the present look has read sagas."""
        self.streak = FailureStreak(f"Looking for the overdue sagas of {self._topic}")

    @property
    def restored_ms(self) -> int:
        """When the cluster was last restored or recovered, or 0. Thread-safe."""
        epoch = self._engine.cluster.routes.epoch
        # While the starter's clock is behind it, each repeated command would again seem older than the restore.
        return epoch if epoch <= self._timing.now_ms() else 0

    async def run(self, takes_replies: Callable[[], bool]) -> None:
        """Look until cancelled. A process that leaves the replies to others leaves the sweep to them too."""
        await asyncio.sleep(FIRST_LOOK_S)
        rest_s = 0.0
        while True:
            # A restore does not wait for the end of a long rest.
            if takes_replies() and (rest_s <= 0 or self.restored_ms > self._swept_restore_ms):
                self._read_s = 0.0
                await self._try_look()
                rest_s = REST_FACTOR * self._read_s
            await asyncio.sleep(LOOK_S)
            rest_s -= LOOK_S

    async def _try_look(self) -> None:
        try:
            await self.look()
        except Exception as error:  # noqa: BLE001 - any error of the driver or the broker is retried
            log.warning("The sagas of %s cannot be swept now: %s: %s", self._topic, type(error).__name__, error)
            self.streak.failed(error)
        else:
            self.streak.succeeded()

    async def look(self) -> None:
        """Take the next step. Raises TallyError, TimeoutError or a driver's error."""
        restored_ms = self.restored_ms
        if restored_ms > self._swept_restore_ms:
            await self._drive_on(UNFINISHED, restored_ms, lambda saga: saga.waits_for_message)
            self._swept_restore_ms = restored_ms
            self._watermark = None
        elif self._watermark is None:
            if await self._database.run_in_time(self._may_be_overdue):
                self._watermark = await self._new_watermark()
        elif await self._has_passed(self._watermark):
            due_ms = self._watermark.due_ms
            changed_ms = due_ms - self._timing.shortest_wait_ms
            await self._drive_on(MOVING, changed_ms, lambda saga: saga.due_ms(self._timing.stuck_after_ms) < due_ms)
            # The next watermark lies behind these requests, so they are not repeated while they wait in a backlog.
            self._watermark = None

    def _may_be_overdue(self, _dialect: str) -> Generator[Statement, Rows, bool]:
        before_ms = self._timing.now_ms() - self._timing.shortest_wait_ms
        for state in MOVING:
            if (yield from store.changed_before(state, before_ms, store.START, self._group, self._name, 1)):
                return True
        return False

    async def _new_watermark(self) -> _Watermark | None:
        """Return None if a shard has no leader. A timer goes from the outbox to the delayed messages to its queue."""
        due_ms = await self._database.run_in_time(self._shipped_until_ms)
        request = pb.ListDelayedMessagesRequest(topic=self._topic, limit=1)
        call = self._engine.cluster.call
        delayed = await call(ADMIN + "ListDelayedMessages", request, pb.ListDelayedMessagesReply, CALL_S)
        if delayed.missing_shards:
            return None
        broker_ms = (await self._get_group()).time_ms
        due_ms = min(due_ms, broker_ms, *(each.delivery_time_ms for each in delayed.messages))
        return _Watermark(due_ms, visible_ms=broker_ms + SETTLE_MS)

    def _shipped_until_ms(self, dialect: str) -> Generator[Statement, Rows, int]:
        """Return the time before which no timer that waits in the outbox is due."""
        now_ms = self._timing.now_ms()
        if not (yield from is_readable(dialect, "tallymq_outbox")):
            return now_ms
        sql = "SELECT MIN(delivery_time_ms) FROM tallymq_outbox WHERE topic = ? AND delivery_time_ms > 0"
        ((first_ms,),) = (yield Statement(f"{sql} AND refusal IS NULL", [self._topic])).rows
        return now_ms if first_ms is None else min(now_ms, number(first_ms))

    async def _has_passed(self, watermark: _Watermark) -> bool:
        """Return whether the starter's group has finished all the messages up to the watermark."""
        found = await self._get_group()
        backlog_ms = max((each.age_ms for each in found.group.lags if each.topic == self._topic), default=0)
        return not found.missing_shards and found.time_ms - backlog_ms > watermark.visible_ms

    async def _get_group(self) -> pb.GetGroupReply:
        request = pb.GetGroupRequest(name=self._group)
        return await self._engine.cluster.call(ADMIN + "GetGroup", request, pb.GetGroupReply, CALL_S)

    async def _drive_on(self, states: Sequence[str], before_ms: int, is_lost: Callable[[Progress], bool]) -> None:
        """Send a request for each saga in these states that has not changed since a time, and `is_lost`."""
        count = 0
        for state in states:
            after = store.START
            while page := await self._read(state, before_ms, after):
                after = page[-1][0]
                count += await self._send([self._request(saga) for _place, saga in page if is_lost(saga)])
        if count:
            log.warning("The broker may have lost the messages of %d sagas of %s. They go on now", count, self._topic)

    async def _read(self, state: str, before_ms: int, after: store.Place) -> list[tuple[store.Place, Progress]]:
        began = self._engine.loop.time()
        read = partial(store.changed_before, state, before_ms, after, self._group, self._name, store.PAGE)
        page = await self._database.run_in_time(lambda _dialect: read())
        self._read_s += self._engine.loop.time() - began
        return page

    def _request(self, saga: Progress) -> Reply:
        """Return the lost timer of a step whose time is up, and otherwise the request to repeat the command."""
        is_due = saga.timeout is not None and saga.due_ms(self._timing.stuck_after_ms) <= self._timing.now_ms()
        return saga.timer() if is_due else saga.retry()

    async def _send(self, requests: Sequence[Reply]) -> int:
        """Return how many were new. All the starter's processes sweep, and the request id stores each request once."""
        messages = [
            with_request_id(each.to(self._topic, {}), f"{each.step}-{each.outcome}-{each.detail}", None)
            for each in requests
        ]
        timeout_s = self._engine.settings.timeout_s
        receipts = await asyncio.gather(*(self._engine.publish(each, timeout_s) for each in messages))
        return sum(not each.duplicate for each in receipts)
