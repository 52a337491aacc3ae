"""Faults that close no connection and are never healed. The cluster must make progress while they last.

A client may call any node, and a node forwards a call in one hop. So progress means that every node which the fault has
left in the cluster can commit to every shard and read from its leader, which is asked over the nodes' real links.
"""

from collections.abc import Collection
from functools import partial
from typing import TYPE_CHECKING

from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.queries.replica_queries import applied_index
from tallymq.txn.model.commands import Barrier
from tests.simulator.handle import Caller
from tests.simulator.service import Service
from tests.simulator.shape import SECOND_US
from tests.simulator.watch import Violation

if TYPE_CHECKING:
    from tests.simulator.world import World

PROGRESS_US_MAX = 20 * SECOND_US
PROBE_US = 2 * SECOND_US


class Silence:
    """The lasting faults of one world. Creating it makes the members watch their links."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.members = sorted(place.node for place in world.roster.newest(METADATA_SHARD).places)
        for name in self.members:
            self.watch_links(name)

    def watch_links(self, name: str) -> None:
        """Make a node's current process watch its links."""
        node = self._world.nodes[name]
        if node.alive:
            node.do(node.life, node.duties.service.watch_links, self.members)

    def demand_progress(self, kind: str) -> None:
        """Begin one of `SILENCES` at a leader, unless the cluster has no node to spare. Raises Violation."""
        world = self._world
        shards = range(world.shape.shards)
        chance = world.random("silence")
        leader = world.leader(chance.choice(shards))
        has_spare = all(len(world.roster.newest(shard).voters) >= 3 for shard in shards)
        if leader is None or not has_spare or not all(world.nodes[name].alive for name in self.members):
            return
        others = [name for name in self.members if name != leader.name]
        world.note("silence", kind, leader.name)
        if kind == "cut link":
            self.cut(leader.name, chance.choice(others))
        elif kind == "one-way cut":
            world.network.block([(leader.name, chance.choice(others))])
        else:
            for other in others:
                self.cut(leader.name, other)
            # A node without peers runs on, and so may disturb the others. A silent machine does nothing more.
            leader.paused = kind == "silent machine"
        callers = self.members if kind in ("cut link", "one-way cut") else others
        if stranded := self.stranded(callers):
            raise Violation(f"liveness: {kind}: these nodes do not reach these shards: {stranded}")

    def cut(self, one: str, other: str) -> None:
        """Drop everything between two nodes."""
        self._world.network.block([(one, other), (other, one)])

    def repair(self, one: str, other: str) -> None:
        """Undo `cut`."""
        self._world.network.unblock([(one, other), (other, one)])

    def stranded(self, callers: Collection[str]) -> list[tuple[str, int]]:
        """Wait up to `PROGRESS_US_MAX` for a round of calls that all succeed. Return those that failed in the last."""
        for _ in range(PROGRESS_US_MAX // PROBE_US):
            if not (failed := self._probe(callers)):
                break
        return failed

    def _probe(self, callers: Collection[str]) -> list[tuple[str, int]]:
        """Commit an entry to each shard and read it through each caller. Return the callers and shards that fail."""
        world = self._world
        waiting = {(name, shard) for name in callers for shard in range(world.shape.shards)}

        def read(shard: int, _result: object, error: Exception | None) -> None:
            for node in map(world.nodes.__getitem__, callers if error is None else ()):
                call = partial(_read, shard), partial(answered, node.name, shard)
                world.after(1, node.do, node.life, node.duties.service.ask, *call)

        def answered(name: str, shard: int, index: object, _error: Exception | None) -> None:
            if isinstance(index, int):
                waiting.discard((name, shard))

        for shard in range(world.shape.shards):
            if (leader := world.leader(shard)) is not None:
                leader.do(leader.life, leader.handles[shard].propose_for, Caller(partial(read, shard)), Barrier())
        world.pass_time(PROBE_US)
        return sorted(waiting)


async def _read(shard: int, service: Service) -> int:
    return await service.cluster.query_leader(applied_index, service.cluster.shards[shard])
