"""Completes cross-shard transactions: delivers decisions to participants and inquires at coordinators.

The pending work is in the shard's state, grouped by the other shard, so a new leader resumes it. For each other shard,
at most one RPC with decisions and one RPC with inquiries are in flight, each with at most 256 parts. A failed RPC is
retried with exponential backoff. A shard without a leader therefore costs little, and does not delay the RPCs to other
shards.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import partial
from random import Random
from typing import Protocol

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.transactions import resolution_codec
from tallymq.txn.messages.check_backoff import INQUIRY_WAIT_MS_MAX, back_off_ms
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.commands import CheckSent, Confirm, Inquire, RecordChecks, Resolution, Resolve
from tallymq.txn.model.outcomes import Resolved
from tallymq.txn.queries import cross_shard

PARTS_MAX = 256
"""The most decisions or inquiries per RPC.

They take about 20 kB, and the other shard applies them in one entry of a few milliseconds.
"""
PAUSE_MS_MIN, PAUSE_MS_MAX = 100, 30_000
"""The bounds of the pause after a failed RPC. The minimum is shorter than an election, so a lost RPC is hardly noticed.
At the maximum, an unavailable shard costs two RPCs a minute, and a shard that recovers is reached within half a minute.
"""
FOLLOWER_SCAN_MS = 1_000
"""Minimum interval between scans of a shard that another node leads."""

log = structlog.get_logger("tallymq.service.core.transactions.cross_shard")


class ResolutionClient(Protocol):
    """Sends resolve and inquire RPCs. Implemented in `peers.resolution_rpc`."""

    async def run(self, number: int, request: resolution_codec.ResolutionRequest) -> list[int] | None:
        """Send a request to a shard's leader. Return one outcome per part, or None if the outcome is unknown."""

    async def resolve(self, shard: Shard, resolutions: Sequence[Resolution]) -> Resolved:
        """Apply coordinators' decisions to participants on a shard that is led here. Raises Refused."""

    def peer_disconnected(self, node: str) -> None:
        """Fail the RPCs in flight to a peer."""

    def close(self) -> None:
        """Cancel everything in flight."""


class _Direction(Enum):
    """The kind of RPC: decisions for participants, or inquiries for coordinators."""

    RESOLVE = 1
    INQUIRE = 2


@dataclass
class _RetryState:
    """Retry state for one other shard and one direction. Nothing is sent before `until_ms`."""

    in_flight: bool = False
    failures: int = 0
    until_ms: int = 0


class Resolver:
    """Sends one shard's RPCs while this node leads the shard.

    On a follower, the resolver only scans the pending work.
    """

    def __init__(self, cluster: Cluster, shard: Shard, rpc: ResolutionClient, random: Random) -> None:
        self.alarm = Alarm(lambda: shard.clock_ms, self._work, log.bind(work="cross-shard", shard=shard.number))
        self._cluster = cluster
        self._shard = shard
        self._rpc = rpc
        self._random = random
        self._retries: dict[tuple[_Direction, int], _RetryState] = {}
        self._next_scan_ms = 0
        self._tasks = Tasks(lambda error: log.error("cross-shard resolution failed", exc_info=error))

    def due(self, due_ms: int) -> None:
        """Note that an RPC is due at `due_ms`. On a busy shard nearly every entry causes a call."""
        self.alarm.set_due(due_ms if self._shard.is_leader else max(due_ms, self._next_scan_ms))

    def began_to_lead(self) -> None:
        """Send the RPCs that are due.

        Pauses are cleared, because the shard's time may have stepped since they were set.
        """
        for state in self._retries.values():
            state.until_ms = 0
        self.alarm.ring()

    async def run(self) -> None:
        """Send RPCs as they become due, until cancelled."""
        with self._tasks:
            await self.alarm.serve()

    async def _work(self) -> None:
        # Followers scan too. A scan makes the store remember which keys are deleted, so a new leader does not have to
        # step over the tombstones of all earlier deliveries.
        to_resolve, to_inquire = (
            cross_shard.shards_with_undelivered(self._shard.view),
            cross_shard.inquiry_queues(self._shard.view),
        )
        if not self._shard.is_leader:
            self._retries = {name: state for name, state in self._retries.items() if state.in_flight}
            self._next_scan_ms = self._shard.clock_ms + FOLLOWER_SCAN_MS
            return
        wanted = set[tuple[_Direction, int]]()
        for number in to_resolve:
            wanted.add((_Direction.RESOLVE, number))
            self._begin(_Direction.RESOLVE, number, self._resolve)
        for waiting in to_inquire:
            wanted.add((_Direction.INQUIRE, waiting.shard))
            if waiting.next_ms <= self._shard.clock_ms:
                self._begin(_Direction.INQUIRE, waiting.shard, self._inquire)
            else:
                self.alarm.set_due(waiting.next_ms)
        self._retries = {name: state for name, state in self._retries.items() if state.in_flight or name in wanted}

    def _begin(self, direction: _Direction, number: int, work: Callable[[int], Awaitable[bool]]) -> None:
        state = self._retries.setdefault((direction, number), _RetryState())
        if state.in_flight:
            return
        if state.until_ms > self._shard.clock_ms:
            self.alarm.set_due(state.until_ms)
            return
        state.in_flight = True
        self._tasks.start(self._send(state, number, work))

    async def _send(self, state: _RetryState, number: int, work: Callable[[int], Awaitable[bool]]) -> None:
        is_done = False
        try:
            is_done = await work(number)
        except Refused as refused:
            # Leadership has moved or is vacant. The next leader resumes the work.
            log.info("cross-shard resolution is delayed", shard=self._shard.number, error=refused.name)
        finally:
            state.in_flight = False
            state.failures = 0 if is_done else state.failures + 1
            if not is_done:
                pause_ms = min(PAUSE_MS_MIN << min(state.failures - 1, 10), PAUSE_MS_MAX)
                state.until_ms = self._shard.clock_ms + int(pause_ms * (0.5 + 0.5 * self._random.random()))
            self.alarm.ring()

    async def _resolve(self, number: int) -> bool:
        """Deliver decisions to the participants on a shard, and record the delivery. Return whether it succeeded."""
        page = cross_shard.undelivered_decisions(self._shard.view, self._shard.number, number, PARTS_MAX)
        if not page:
            return True
        outcomes = await self._rpc.run(number, Resolve(tuple(each.resolution for each in page)))
        if outcomes is None:
            return False
        # A participant's rejection is permanent and a retry cannot help, so rejected decisions are confirmed too.
        await self._cluster.require(self._shard, Confirm(tuple(each.confirmation for each in page)))
        return True

    async def _inquire(self, number: int) -> bool:
        """Ask shard `number` about the local participants whose coordinators it holds.

        Return whether the RPC succeeded.
        """
        due = cross_shard.inquiries(self._shard.view, number, self._shard.clock_ms, PARTS_MAX)
        if not due:
            return True
        questions = tuple(cross_shard.question(half, self._shard.number) for half in due)
        outcomes = await self._rpc.run(number, Inquire(questions))
        if outcomes is None:
            return False
        decided, waiting = cross_shard.sort_answers(due, map(resolution_codec.state_of, outcomes))
        if decided:
            await self._rpc.resolve(self._shard, decided)
        if waiting:
            await self._cluster.require(self._shard, RecordChecks(tuple(map(self._schedule_inquiry, waiting))))
        return True

    def _schedule_inquiry(self, half: HalfInfo) -> CheckSent:
        """Schedule the next inquiry. Inquiries are only a fallback, because the coordinator pushes its decision."""
        now_ms = self._shard.clock_ms
        wait_ms = back_off_ms(half.prepared_ms, now_ms, self._random.random(), INQUIRY_WAIT_MS_MAX)
        return CheckSent(half.index, half.batch, now_ms + wait_ms, counted=False, answered=True)


class Resolvers:
    """The resolvers of all shards of this node."""

    def __init__(self, cluster: Cluster, rpc: ResolutionClient, random: Random) -> None:
        self._rpc = rpc
        self._build = partial(Resolver, cluster, rpc=rpc, random=random)
        self._shards = {number: self._build(shard) for number, shard in cluster.shards.items()}
        self._tasks = Tasks(lambda error: log.error("cross-shard resolution failed", exc_info=error))

    def start(self) -> None:
        """Start the resolvers."""
        for shard in self._shards.values():
            self._tasks.start(shard.run())

    def add_shard(self, shard: Shard) -> None:
        """Start the resolver of a new shard."""
        added = self._shards[shard.number] = self._build(shard)
        self._tasks.start(added.run())

    def stop(self) -> None:
        """Stop the resolvers and their RPCs."""
        self._tasks.cancel()
        self._rpc.close()
        for shard in self._shards.values():
            shard.alarm.stop()

    def peer_disconnected(self, node: str) -> None:
        """Fail the RPCs in flight to a peer, so that they are retried with the current leaders."""
        self._rpc.peer_disconnected(node)

    def due(self, shard: int, due_ms: int) -> None:
        """Note that a shard has an RPC due at `due_ms`."""
        self._shards[shard].due(due_ms)

    def began_to_lead(self, shard: int) -> None:
        """Take over a shard whose leader this node has become."""
        self._shards[shard].began_to_lead()
