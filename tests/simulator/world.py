"""The simulated world: nodes, network, clients and faults on one virtual clock, fully determined by a seed."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from structlog.testing import capture_logs

from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.raftlog.node.placement import DesiredMembers, NodePlace, desired_members
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.raftlog.storage.keys import state_key, state_range_end
from tallymq.txn.model.answers import HalfInfo
from tests.simulator.admin_clients import AdminClient
from tests.simulator.consumers import GROUPS, Consumer, Operator
from tests.simulator.faults import RESTART_US_MIN, Faults
from tests.simulator.filters import start_filters
from tests.simulator.growth import start_growth
from tests.simulator.leftovers import leftovers, replicas_left
from tests.simulator.loop import Crash
from tests.simulator.network import Network
from tests.simulator.node import Node
from tests.simulator.placer import Placer
from tests.simulator.producers import PRODUCER_GROUP, Answerer, Bank, Open, Producer
from tests.simulator.reconciler import Reconciler
from tests.simulator.redrive import start_redrive
from tests.simulator.resets import Resetter
from tests.simulator.roster import Roster
from tests.simulator.shape import SECOND_US, Fault, Shape, names_of
from tests.simulator.silence import Silence
from tests.simulator.timeline import Timeline
from tests.simulator.watch import Violation, Watch
from tests.workloads.checker import check
from tests.workloads.history import Calm, History, Outcome

SERVES_US_MAX = 40 * SECOND_US
"""Every shard must accept a command within this time after the faults are healed."""
DRAINS_US_MAX = 600 * SECOND_US
CHECK_GAP_US_MAX = 10 * SECOND_US


@dataclass(frozen=True, slots=True)
class Figures:
    """The statistics of a run."""

    simulated_us: int
    faults: int
    acknowledged: int
    messages: int
    applied: int
    snapshots: int
    changes: int
    trace_hash: int
    counts: Mapping[str, int] = field(default_factory=dict)
    """At the service level: the commands that took effect and the meetings of features, by name."""


class World(Timeline):
    """One simulation. `run` executes it and raises Violation if an invariant fails."""

    def __init__(self, seed: int, shape: Shape, faults: Sequence[Fault], trace: list[str] | None = None) -> None:
        super().__init__(seed, trace)
        self.shape = shape
        self.names = names_of(shape.nodes + shape.spares)
        self.bootstrap_members = self.names[: shape.nodes]
        self.history: list[History] = []
        self.roster = Roster(self)
        self.watch = Watch(self)
        self.steward = (Reconciler if shape.copies == VOTERS_MAX else Placer)(self, "steward", 8_000)
        self.steward.wanted = frozenset(self.bootstrap_members)
        self.bank = Bank(self)
        self.opens: list[Open] = []
        self.point_crash: dict[str, tuple[bool, int]] = {}
        self.client_loss = self.random("clients").choice((0.0, 0.0, 0.02, 0.1))
        self.topics = 1
        self.is_made = self.winding_down = self.is_drained = self.is_read = False
        self.nodes = {name: Node(self, name) for name in self.names}
        self.network = Network(self)
        self.faults = Faults(self)
        self._plan = list(faults)
        self._answerers = 0
        self.installed = 0
        # The errors of reads from blocks that a fault has damaged.
        self.injected_errors: list[BaseException | None] = []

    def bootstrap_members_of(self, shard: int) -> DesiredMembers:
        """Return a shard's bootstrap members. Nodes that join later learn the members from its log."""
        return desired_members([NodePlace(name) for name in self.bootstrap_members], shard, self.shape.copies)

    def sync_us(self, node: Node) -> int:
        """Return how long a sync takes now."""
        low, high = self.shape.sync_us
        return node.chance.randrange(low, high) + node.slow_sync_us

    def record(self, event: History) -> None:
        """Add an event to the client history."""
        self.history.append(event)
        self.note("client", event)

    # Calls from nodes

    def crashed(self, node: Node, reason: str, *, with_power: bool | None = None, down_us: int = 0) -> None:
        """Handle a process crash, with or without a power cut, and schedule the restart."""
        if with_power is None:
            with_power, down_us = self.point_crash.pop(node.name, (False, down_us))
        self.note("end", node.name, reason, "power cut" if with_power else "process")
        node.ended()
        was_alive, node.alive = node.alive, False
        if with_power:
            node.disk.lose_power()
        node.store.crash(node.chance)
        node.crash_at = 0
        if was_alive:
            self.network.gone(node.name, noticed=not with_power)
        self.after(max(down_us, RESTART_US_MIN), self._restart, node, node.life)

    def _restart(self, node: Node, life: int) -> None:
        if node.life == life and not node.alive and not node.is_lost:
            node.start()

    def voted(self, node: Node, candidate: str) -> None:
        """Crash a targeted node that has just voted, to test that it cannot vote again in that term."""
        self.after(1, self._voted, node, node.life, candidate)

    def _voted(self, node: Node, life: int, candidate: str) -> None:
        if node.alive and node.life == life:
            self.faults.second_candidate(node, candidate)

    def ask_producer(self, node: Node, shard: int, half: HalfInfo) -> None:
        """Send a transaction check to a member of the producer group."""
        if node.chance.random() < self.client_loss:
            return
        self._answerers += 1
        answerer = Answerer(self, f"answerer-{self._answerers % 16}", self._answerers)
        answerer.start(answerer.answer(shard, half))

    # The run

    def run(self) -> Figures:
        """Run the fault phase, heal the faults, and check safety and liveness."""
        try:
            with capture_logs() as said:
                self._go_through()
        finally:
            for node in self.nodes.values():
                node.ended()
        self.broken += [str(line) for line in said if line["log_level"] == "error" and not self._is_injected(line)]
        if self.broken:
            raise Violation(f"service: {self.broken[0]}")
        verdict = check(self.history)
        if verdict.anomalies:
            first = verdict.anomalies[0]
            raise Violation(f"{first.kind}: {first.text} ({len(verdict.anomalies)} anomalies)")
        return self.figures()

    def _is_injected(self, line: Mapping[str, Any]) -> bool:
        """Return whether a log line merely reports a fault: a crash in a background task, or a damaged block."""
        error = line.get("exc_info")
        if line["event"] == "stored batch cannot be served" and error in self.injected_errors:
            return True
        return isinstance(error, Crash)

    def _go_through(self) -> None:
        self.start_nodes()
        self._start_clients()
        for fault in self._plan:
            self.at(fault.at_us, self.faults.happen, fault)
        self.pass_time(self.shape.chaos_us)
        self.heal()
        self._close()
        self._look_for_leftovers()
        self._look_who_leads()
        self._compare()
        if self.shape.silence:
            Silence(self).demand_progress(self.shape.silence)

    def start_nodes(self) -> None:
        """Start all nodes."""
        for name in self.names:
            self.nodes[name].disk.is_lying = self.shape.lies
            self.nodes[name].start()

    def leader(self, shard: int) -> Node | None:
        """Return a shard's live leader, or the one with the highest term if several claim to lead."""
        leading = [node for node in self.nodes.values() if node.alive and node.handles[shard].is_leader]
        return max(leading, key=lambda node: node.members[shard].term, default=None)

    def figures(self) -> Figures:
        """Return the statistics so far."""
        acknowledged = sum(getattr(event, "outcome", None) is Outcome.OK for event in self.history)
        return Figures(
            self.now_us,
            self.faults.happened,
            acknowledged,
            self.network.carried,
            self.watch.applied_count,
            self.installed,
            self.roster.changes,
            self.trace_hash,
        )

    def _start_clients(self) -> None:
        self._operator = Operator(self, "operator", 0)
        self._operator.start(self._operator.run())
        self._producers = [Producer(self, f"producer-{n}", n) for n in range(1, self.shape.producers + 1)]
        for producer in self._producers:
            producer.start(producer.run())
        self._clerks = [AdminClient(self, f"clerk-{n}", 7_000 + n) for n in range(3)]
        if self.shape.resets:
            self._clerks.append(Resetter(self, "resetter", 7_050))
        for clerk in self._clerks:
            clerk.start(clerk.run())
        self._growers = start_growth(self) if self.shape.grows else []
        self.redrivers = start_redrive(self) if self.shape.redrives else []
        if self.shape.is_tended:
            self.steward.start(self.steward.run())
        for number in range(self.shape.consumers):
            consumer = Consumer(self, f"consumer-{number}", 1_000 + number)
            consumer.group = GROUPS[number % len(GROUPS)]
            consumer.start(consumer.run())
        if self.shape.filters:
            start_filters(self)

    def heal(self) -> None:
        """Heal all faults, and check that every shard serves again within SERVES_US_MAX."""
        self.note("heal")
        self.faults.heal()
        self.client_loss = 0.0
        begin_us = self.now_us
        served: set[int] = set()
        for shard in range(self.shape.shards):
            prober = Prober(self, f"prober-{shard}", 5_000 + shard)
            prober.start(prober.probe(shard, served))
        if not self.pass_time(SERVES_US_MAX, lambda: len(served) == self.shape.shards):
            missing = sorted(set(range(self.shape.shards)) - served)
            raise Violation(f"liveness: shards {missing} take nothing {SERVES_US_MAX // SECOND_US} s after healing")
        self.note("served", self.now_us - begin_us)

    def _finish_redrives(self) -> None:
        """Wait while they make progress. No audit record is forwarded here, so each page can wait 4 s for its own."""
        before = -1
        while not self.pass_time(DRAINS_US_MAX, lambda: all(client.finished for client in self.redrivers)):
            acknowledged = sum(map(len, self.redrivers[0].ledger.finished.values()))
            if acknowledged == before:
                raise Violation("redrive: a message is never acknowledged")
            before = acknowledged

    def _close(self) -> None:
        begin_us = self.now_us
        self.winding_down = True
        done = [self._operator, *self._producers, *self._clerks]
        if not self.pass_time(DRAINS_US_MAX, lambda: all(client.finished for client in done)):
            raise Violation("liveness: a client waits for ever")
        if not self.pass_time(DRAINS_US_MAX, lambda: all(client.finished for client in self._growers)):
            raise Violation(f"growth: {[client.name for client in self._growers if not client.finished]} never finish")
        self._finish_redrives()
        if self.shape.is_tended and not self.pass_time(DRAINS_US_MAX, lambda: self.steward.finished):
            raise Violation(f"liveness: the members do not become {sorted(self.steward.wanted)}")
        closer = Operator(self, "closer", 9_000)
        closer.start(closer.close())
        if not self.pass_time(DRAINS_US_MAX, lambda: self.is_read):
            raise Violation("liveness: not everything was decided, delivered and acknowledged")
        self.record(Calm("closer", begin_us, self.now_us, PRODUCER_GROUP, CHECK_GAP_US_MAX))

    def _look_for_leftovers(self) -> None:
        """Check that deletions finish and leave nothing behind, then record which topics exist."""
        end_us = self.now_us + DRAINS_US_MAX
        while left := self._leftovers():
            if self.now_us >= end_us:
                raise Violation(f"deletion: {left}")
            self.pass_time(SECOND_US)
        auditor = AdminClient(self, "auditor", 7_100)
        auditor.start(auditor.look())
        if not self.pass_time(DRAINS_US_MAX, lambda: auditor.finished):
            raise Violation("liveness: nobody says which topics there are")

    def _leftovers(self) -> str:
        leaders = [leader for shard in range(self.shape.shards) if (leader := self.leader(shard)) is not None]
        if len(leaders) < self.shape.shards:
            return "a shard has no leader"
        handles = [leader.handles[shard] for shard, leader in enumerate(leaders)]
        return next(chain(leftovers(handles), replicas_left(leaders)), "")

    def _look_who_leads(self) -> None:
        """Check that every node learns each shard's leader, whether or not it has a replica."""
        end_us = self.now_us + SERVES_US_MAX
        while lost := self._disoriented():
            if self.now_us >= end_us:
                raise Violation(f"liveness: {lost}")
            self.pass_time(SECOND_US // 10)

    def _disoriented(self) -> str:
        cluster = [self.nodes[place.node] for place in self.roster.newest(METADATA_SHARD).places]
        for shard in range(self.shape.shards):
            leader = self.leader(shard)
            for node in cluster:
                if leader is None or (node.alive and node.handles[shard].leader != leader.name):
                    return f"{node.name} does not know who leads shard {shard}"
        return ""

    def _compare(self) -> None:
        """Check that rebuilt replicas vote again and that all live replicas converge on the same state."""
        for shard in range(self.shape.shards):
            if not self.pass_time(SERVES_US_MAX, lambda shard=shard: self.roster.is_rebuilt(shard)):
                raise Violation(f"liveness: a member of shard {shard} that lost its memory does not come back")
            members = [self.nodes[place.node] for place in self.roster.newest(shard).places]
            nodes = [node for node in members if node.alive]

            def is_level(shard: int = shard, nodes: Sequence[Node] = nodes) -> bool:
                return len({(n.members[shard].applied_index, n.members[shard].last_index) for n in nodes}) == 1

            if not self.pass_time(SERVES_US_MAX, is_level):
                raise Violation(f"liveness: the replicas of shard {shard} do not come level")
            states = []
            for node in nodes:
                node.replicas[shard].flush_writes()
                generation = node.replicas[shard].generation
                begin, end = state_key(shard, generation, b""), state_range_end(shard, generation)
                pairs = node.store.range(begin, end, 1 << 30)
                states.append([(key[len(begin) :], value) for key, value in pairs])
            if any(state != states[0] for state in states):
                raise Violation(f"state machine safety: the states of shard {shard} differ")


class Prober(Operator):
    """Proposes a barrier until it succeeds."""

    def probe(self, shard: int, served: set[int]) -> Any:
        from tallymq.txn.model.commands import Barrier

        yield from self._insist(shard, Barrier())
        served.add(shard)
