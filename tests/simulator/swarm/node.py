"""A node at the service level: the real replicas, shard handles and service, with all controllers and features."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from tallymq.proto.broker_logic.model import NodeAddress
from tallymq.raftlog.apply.proposals import Body, Part, Proposals
from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.timestamps import Timestamps
from tallymq.raftlog.node.shard import Caller, ShardHandle
from tallymq.raftlog.storage.keys import applied_key, encode_applied, state_key
from tallymq.service.config.loading import load
from tallymq.service.core.cluster import Cluster
from tallymq.service.observability.metrics import Metrics
from tallymq.service.server.wiring import Parts
from tallymq.txn.model.commands import Command
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import STATE_MACHINE_VERSION
from tests.simulator.loop import ProcessLoop
from tests.simulator.machine import Machine
from tests.simulator.swarm.faults import NAMES
from tests.simulator.swarm.log import Member
from tests.simulator.watch import Violation
from tests.support.instant_host import InstantHost
from tests.support.memory_store import MemoryStore

if TYPE_CHECKING:
    from tests.simulator.swarm.world import Swarm

SETTINGS = load(
    None,
    {},
    {
        "members": ",".join(f"{name}=127.0.0.1:{n}071/127.0.0.1:{n}070" for n, name in enumerate("abc", 7)),
        "node": "a",
        "spread_queues": "true",
        "retention_interval_ms": "1000",
        "webhook_targets": "webhook.invalid",
    },
)
"""No address is ever used: the nodes have no fronts, and their links are simulated."""


class Node(Machine):
    """A machine whose flushed store outlives its process. `version` is the state machine version that it reports."""

    world: Swarm

    def __init__(self, world: Swarm, name: str) -> None:
        super().__init__(world, name)
        self.version = STATE_MACHINE_VERSION
        self.life = self.lag_us = self.wall_wrong_ms = 0
        self.alive = False
        self.flushed: Sequence[tuple[bytes, bytes]] = ()
        self.chance = world.random(f"node {name}")

    def wall_ms(self) -> int:
        return super().wall_ms() + self.wall_wrong_ms

    @property
    def may_lead(self) -> bool:
        """A node that stands for an earlier release only follows, because its code is really this release's."""
        return self.version == STATE_MACHINE_VERSION

    @property
    def holds_upgrades(self) -> bool:
        return self.world.shape.holds_upgrade and self.name == NAMES[-1] and self.version == STATE_MACHINE_VERSION

    def start(self) -> None:
        """Start a process, which applies again what it had not flushed."""
        self.life += 1
        self.alive = True
        self.store, self.loop = MemoryStore(self.flushed), ProcessLoop(self)
        self._tasks: set[asyncio.Task[None]] = set()
        self._gathering: set[int] = set()
        self.members = [Member(self, log) for log in self.world.logs]
        self._stamps = [Timestamps(self.wall_ms, self.now_ms) for _ in self.members]
        self.replicas = [
            Replica(each.shard, self.store, self, partial(self._notices, each.shard)) for each in self.members
        ]
        self.handles = {
            each.shard: Handle(self, each, replica, self, stamps, Proposals(1 << 20, 1 << 24))
            for each, replica, stamps in zip(self.members, self.replicas, self._stamps, strict=True)
        }
        self.do(self.life, self._start_service)
        for member, log in zip(self.members, self.world.logs, strict=True):
            delay_us = self.chance.randrange(1_000, 50_000)
            self.world.after(delay_us, self.do, self.life, member.apply_until, len(log.model.payloads))

    def _start_service(self) -> None:
        names = [place.node for place in self.world.configuration.places]
        nodes = [NodeAddress(name, f"{name}.simulated:7070", f"{name}.simulated:7071") for name in names]
        clocks = {"now_ms": self.now_ms, "wall_ms": self.wall_ms}
        host = Host(self)
        cluster = Cluster(
            node=self.name, name="simulated", host=host, nodes=nodes, holds_upgrades=host.holds_upgrades, **clocks
        )
        self.parts = Parts(cluster, SETTINGS, Metrics(), self.world.random(f"service {self.name} {self.life}"))
        self.run(self.parts.components.start())

    def stop(self) -> None:
        """Kill the process, with the clients that run in it."""
        self.alive = False
        self.loop.end()

    def flush(self) -> None:
        """Make the applied state durable."""
        self.flushed = self.store.pairs()

    def install_snapshots(self) -> None:
        """Replace the store of a stopped node with the newest state of every shard."""
        self.flushed = [
            pair
            for model in (log.model for log in self.world.logs)
            for pair in (
                *((state_key(model.number, 0, key), value) for key, value in model.view.items()),
                (applied_key(model.number, 0), encode_applied(len(model.payloads), model.stamped_ms)),
            )
        ]

    def do(self, life: int, action: Callable[..., None], *arguments: Any) -> None:
        """Run one iteration of the process's event loop."""
        if life == self.life and self.alive:
            try:
                self.loop.run(action, *arguments)
            except Exception as error:
                raise Violation(f"service: {self.name}: {error!r}") from error

    def run(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a task in the process. If it fails, so does the run."""
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None and self.alive:
            raise error

    def role_changed(self, shard: int, *, is_leader: bool) -> None:
        """Tell the shard's handle and the service."""
        if is_leader:
            clock = self.handles[shard].clock
            clock.lead(lambda: [node.wall_ms() for node in self.world.members()])
            if self.world.measures_outages:
                clock.unrecorded = None
        else:
            self.handles[shard].lost_leadership()
        self.loop.call_soon(self.parts.events.leadership, shard, is_leader)

    def _notices(self, shard: int, effects: Sequence[Any]) -> None:
        self.parts.events.effects(shard, effects)

    # What a shard handle uses of the host

    write_error = None

    def proposed(self, shard: int) -> None:
        if shard not in self._gathering:
            self._gathering.add(shard)
            self.world.after(100, self.do, self.life, self._gather, shard)

    wake = proposed

    def _gather(self, shard: int) -> None:
        self._gathering.discard(shard)
        if not self.members[shard].is_busy:
            self.handles[shard].gather()

    # What replicas and shard handles use of the node's log

    def location_pair(self, shard: int, index: int) -> tuple[bytes, None]:
        return b"no location", None

    def applied(self, shard: int, index: int) -> None:
        """Do nothing: the log is never compacted."""

    def read_slice(self, shard: int, index: int, start: int, length: int) -> bytes:
        return self.world.logs[shard].model.payloads[index - 1][start : start + length]


class Handle(ShardHandle):
    """With the fault "small steps", work that is done in chunks takes many commands, as it does on large states."""

    _owner: Node

    def propose(self, command: Command, bodies: Sequence[Body] = ()) -> Caller:
        if "small steps" in self._owner.world.shape.faults and getattr(command, "limit", 0):
            command = replace(command, limit=self._owner.chance.choice((1, 2, 3, 10, 30)))
        return super().propose(command, bodies)

    def propose_joined(self, whole: Command, parts: Sequence[Part]) -> asyncio.Future[Sequence[Result]]:
        proposed = super().propose_joined(whole, parts)
        self._owner.world.coverage.joined(whole)
        return proposed


class Host(InstantHost):
    """The host interface, with a node's shards and the simulated links."""

    def __init__(self, node: Node) -> None:
        super().__init__(node.name, 0)
        self.shards = node.handles
        self._node = node

    def connected_peers(self) -> frozenset[str]:
        return self._node.world.links.peers_of(self.node)

    def machine_version_of(self, node: str) -> int:
        return self._node.world.nodes[node].version if node in self.connected_peers() else 0

    def holds_upgrades(self, node: str) -> bool:
        return node in (self.node, *self.connected_peers()) and self._node.world.nodes[node].holds_upgrades

    def send_to_service(self, peer: str, payload: bytes) -> bool:
        return self._node.alive and self._node.world.links.send(self.node, peer, payload)
