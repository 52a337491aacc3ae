"""One run at the service level: three nodes and three shards under a schedule of actions and faults."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any

from structlog.processors import format_exc_info
from structlog.testing import capture_logs

from tallymq.service.server.wiring import Parts
from tallymq.txn.model.commands import Command
from tallymq.txn.model.outcomes import Rejection, Result
from tests.simulator.machine import EPOCH_MS
from tests.simulator.shape import SECOND_US, Fault
from tests.simulator.swarm import closing
from tests.simulator.swarm.actions import ACTIONS, producing, topics
from tests.simulator.swarm.actions.client import Client, Work
from tests.simulator.swarm.actions.mirrors import Source
from tests.simulator.swarm.coverage import Coverage
from tests.simulator.swarm.environment import simulated
from tests.simulator.swarm.faults import NAMES, Faults
from tests.simulator.swarm.ledger import Ledger
from tests.simulator.swarm.links import Links
from tests.simulator.swarm.log import Log, configuration_of
from tests.simulator.swarm.node import Node
from tests.simulator.swarm.plan import BEGIN_US, Plan
from tests.simulator.swarm.shard_model import ShardModel
from tests.simulator.timeline import Timeline
from tests.simulator.watch import Violation
from tests.simulator.world import Figures

SHARDS = 3
FLUSH_US = SECOND_US


class Swarm(Timeline):
    """One simulation. `run` executes it and raises Violation if an invariant fails."""

    DELAY_US_MAX = 4_000
    """Of a commit and of a message between nodes, without a fault."""

    def __init__(self, seed: int, shape: Plan, schedule: Sequence[Fault], trace: list[str] | None = None) -> None:
        super().__init__(seed, trace)
        self.shape = shape
        self.commit_us_max = self.link_us_max = self.DELAY_US_MAX
        self.configuration = configuration_of(NAMES)
        self.ledger, self.coverage, self.source = Ledger(), Coverage(self), Source()
        self.logs = [Log(self, ShardModel(self, number)) for number in range(SHARDS)]
        self.nodes = {name: Node(self, name) for name in NAMES}
        self.links, self.faults = Links(self), Faults(self)
        self.clients = self.calls = self.applied = 0
        """The clients at work, those that have succeeded, and the committed entries."""
        self.measures_outages = False
        """Whether an outage counts as time in which the nodes ran."""
        self._schedule = schedule

    @property
    def now_ms(self) -> int:
        """The true Unix time."""
        return EPOCH_MS + self.now_us // 1_000 + self.nodes[NAMES[0]].wall_ahead_ms

    def members(self) -> list[Node]:
        """Return the nodes of the cluster. After a recovery there is only one."""
        return [self.nodes[place.node] for place in self.configuration.places]

    def running(self) -> list[Node]:
        """Return the nodes whose process runs."""
        return [node for node in self.nodes.values() if node.alive]

    def run(self) -> Figures:
        """Follow the schedule, heal the faults, and check what is left."""
        with simulated(self), capture_logs([format_exc_info]) as said:
            try:
                self._begin()
                self.pass_time(self.shape.chaos_us)
                closing.close(self)
            finally:
                for node in self.running():
                    node.stop()
        self.broken += [str(line) for line in said if self._is_unexpected(line)]
        if self.broken:
            raise Violation(f"service: {self.broken[0]}")
        return self.figures()

    def _is_unexpected(self, line: dict[str, Any]) -> bool:
        if self.ledger.may_be_partial and line.get("error") == "WRONG_HANDLE" and "participants" in line:
            # A recovery lost the participant. Another half batch has its index now, and must reject the decision.
            return False
        return line["log_level"] == "error" or "exception" in line

    def figures(self) -> Figures:
        """Return the statistics so far."""
        counts = +self.coverage.counts
        return Figures(self.now_us, self.faults.happened, self.calls, 0, self.applied, 0, 0, self.trace_hash, counts)

    def _begin(self) -> None:
        last = self.nodes[NAMES[-1]]
        last.version = self.shape.old_version or last.version
        for node in self.nodes.values():
            self._start(node, 0)
        for log in self.logs:
            log.depose()
        self.at(BEGIN_US // 2, self.act, topics.set_up, 0)
        if self.shape.first_tenant_us:
            self.at(self.shape.first_tenant_us, self.act, topics.set_up, 1)
        for at_us in range(FLUSH_US, self.shape.chaos_us, FLUSH_US):
            self.at(at_us, self.flush)
        for event in self._schedule:
            if event.kind in ACTIONS:
                self.at(event.at_us, self.act, ACTIONS[event.kind].work, event.seed, event.nodes)
            else:
                self.at(event.at_us, self.faults.happen, event)

    def act(self, work: Work, seed: int, names: Sequence[str] = NAMES) -> asyncio.Task[None] | None:
        """Start a client on the first of these nodes that runs this release, if there is one."""
        node = next((node for node in map(self.nodes.__getitem__, names) if node.alive and node.may_lead), None)
        if node is None:
            return None
        self.note("act", node.name, work.__name__)
        return node.run(Client(node, Random(seed)).do(work))

    def wake_controllers(self, chosen: Callable[[Parts], Iterable[Any]]) -> None:
        """Run controllers now whose interval is longer than a run."""
        for node in self.running():
            for controller in chosen(node.parts):
                self.after(1, node.do, node.life, controller.alarm.ring)

    def note_applied(self, shard: int, index: int, command: Command, result: Result) -> None:
        """Add a command to the hash by its kind, and to the trace in full."""
        self.note("apply", shard, index, type(command).__name__, result if isinstance(result, Rejection) else "")
        if self.trace is not None:
            self.trace[-1] += f"{command} -> {result}"

    def kill(self, node: Node, down_us: int) -> None:
        """Kill a node's process, and start another after a while."""
        if node.alive:
            self.note("end", node.name)
            node.stop()
            self.links.disconnect(node.name)
            for log in self.logs:
                if log.leader is not None and log.leader.node is node:
                    log.depose()
        self.after(down_us + 1, self._start, node, node.life)

    def restart_all(self, down_ms: int) -> None:
        """Stop the whole cluster. Only the wall clocks show for how long, so that a month costs no time."""
        for node in self.nodes.values():
            self.kill(node, 10_000)
            node.wall_ahead_ms += down_ms

    def _start(self, node: Node, life: int) -> None:
        if node.life == life and node in self.members():
            self.note("start", node.name)
            node.start()
            node.run(producing.answer_checks(Client(node, node.chance)))
            self.after(1_000, self.links.connect, node.name)

    def flush(self) -> None:
        """Flush the stores of the running nodes."""
        for node in self.running():
            node.flush()
