"""A simulated node's background work: flushes, timers, transaction checks and its service.

In a real node, the host's upkeep and the service's loops do the first three. This module proposes the same commands at
the same points, so that they appear in the log.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from tallymq.raftlog.errors import StoreFull
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.txn.model.commands import CheckSent, Command, Expire, RecordChecks
from tallymq.txn.model.types import ChecksDue, Effect, MetadataChanged, TimersDue
from tallymq.txn.queries import lookup
from tests.simulator.handle import Caller
from tests.simulator.service import Service

if TYPE_CHECKING:
    from tests.simulator.node import Node

CHECK_AGAIN_MS = 2_000
RETRY_US = 500_000
EXPIRE_LIMIT = 50
CHECKS_AT_ONCE = 10


class BackgroundWork:
    """The background work of one node process."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._world = node.world
        self._flushing = False
        self._begun = self._requested = self._completed = 0
        self._awaited: set[tuple[int, str]] = set()
        self._due_us: dict[tuple[int, str], int] = {}
        self.service = Service(node)

    def start(self) -> None:
        self._plan_flush()

    def _after(self, delay_us: int, action: object, *arguments: object) -> None:
        self._world.after(delay_us, self._node.do, self._node.life, action, *arguments)

    # Flushes

    def _plan_flush(self) -> None:
        low, high = self._world.shape.flush_us
        self._after(self._node.chance.randrange(low, high), self._flush_sometimes)

    def request(self) -> int:
        """Request a flush that starts after this call. Return a ticket for `done`."""
        self._requested = self._begun + 1
        self._after(10_000, self._flush_wanted)
        return self._requested

    def done(self, ticket: int) -> bool:
        """Return whether the requested flush has completed."""
        return self._completed >= ticket

    def _flush_wanted(self) -> None:
        if self._completed < self._requested:
            self._flush()
            self._after(100_000, self._flush_wanted)

    def _flush_sometimes(self) -> None:
        self._plan_flush()
        self._flush()

    def _flush(self) -> None:
        """Retry stalled writes, write the checkpoint and start a flush, as the host's upkeep does."""
        node = self._node
        # Retry every replica, even if an earlier one is still stalled.
        stalled = [shard for shard, replica in node.replicas.items() if not replica.flush_writes()]
        if stalled or self._flushing:
            return
        applied = {shard: replica.applied_index for shard, replica in node.replicas.items()}
        for shard, index in applied.items():
            node.log.applied(shard, index)
        node.log.repeat_waiting(2 * self._world.shape.segment_bytes, 1 << 20)
        if node.store.write(node.log.checkpoint_pairs(applied)):
            self._flushing = True
            self._begun += 1
            self._after(self._world.sync_us(node) * 3, self._flushed, node.store.unflushed, self._begun)

    def _flushed(self, batches: int, begun: int) -> None:
        self._flushing = False
        try:
            self._node.store.flushed(batches)
        except StoreFull:
            self._node.store_full()
            return
        self._node.is_store_full = False
        self._completed = begun
        self._node.log.flushes.completed()

    # Timers and checks of the shards that this node leads

    def notices(self, shard: int, effects: Sequence[Effect]) -> None:
        """Note when something becomes due."""
        for effect in effects:
            if isinstance(effect, TimersDue):
                self._at(shard, "timers", effect.due_ms)
            elif isinstance(effect, ChecksDue):
                self._at(shard, "checks", effect.due_ms)
            elif isinstance(effect, MetadataChanged) and shard == METADATA_SHARD:
                self.service.metadata_changed(effect)

    def role(self, shard: int, is_leader: bool) -> None:
        if is_leader:
            self._awaited = {item for item in self._awaited if item[0] != shard}
            for what in ("timers", "checks"):
                self._at(shard, what, 1)
        self.service.leadership(shard, is_leader)

    def _at(self, shard: int, what: str, due_ms: int) -> None:
        handle = self._node.handles.get(shard)
        if due_ms <= 0 or handle is None or not handle.is_leader:
            return
        wait_us = max(due_ms - handle.clock_ms, 1) * 1_000
        due_us = self._world.now_us + min(wait_us, 60_000_000)
        if due_us < self._due_us.get((shard, what), 1 << 62):
            self._due_us[shard, what] = due_us
            self._after(due_us - self._world.now_us, self._look, shard, what, due_us)

    def _look(self, shard: int, what: str, due_us: int) -> None:
        if self._due_us.get((shard, what)) != due_us:
            return
        del self._due_us[shard, what]
        handle = self._node.handles[shard]
        if not handle.is_leader:
            return
        ask_next = lookup.next_timer_ms if what == "timers" else lookup.next_check_ms
        next_ms = ask_next(handle.view)
        if next_ms > handle.clock_ms or next_ms == 0:
            self._at(shard, what, next_ms)
        elif (shard, what) not in self._awaited:
            command = Expire(EXPIRE_LIMIT) if what == "timers" else self._checks(shard)
            self._propose(shard, command, what)

    def _checks(self, shard: int) -> Command:
        """Ask a producer about each transaction whose check is due."""
        handle = self._node.handles[shard]
        due = lookup.checks_due(handle.view, handle.clock_ms, CHECKS_AT_ONCE)
        for half in due:
            self._world.ask_producer(self._node, shard, half)
        next_ms = handle.clock_ms + CHECK_AGAIN_MS
        return RecordChecks(tuple(CheckSent(half.index, half.batch, next_ms) for half in due))

    def _propose(self, shard: int, command: Command, what: str) -> None:
        self._awaited.add((shard, what))

        def answered(result: object, error: Exception | None) -> None:
            self._awaited.discard((shard, what))
            self._after(RETRY_US if error else 10_000, self._at, shard, what, 1)

        self._node.handles[shard].propose_for(Caller(answered), command)
