"""A shard's log with the guarantees of Raft, and each node's view of it.

A proposal commits after a delay. When the leader is lost, any prefix of its proposals survives, and their callers do
not learn which. A deposed leader may believe for a while that it still leads, and followers apply entries late.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from tallymq.raftlog.membership import ChangeRejection, Configuration, Place, initial_configuration
from tallymq.raftlog.raft.consensus import Done, ProposalKind, ProposalOutcome, ReadKind
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.txn.model.outcomes import Result
from tests.simulator.swarm.shard_model import ShardModel
from tests.simulator.watch import Violation

if TYPE_CHECKING:
    from tests.simulator.swarm.node import Node
    from tests.simulator.swarm.world import Swarm


def configuration_of(names: Sequence[str]) -> Configuration:
    """Return the configuration in which these nodes vote."""
    return initial_configuration(tuple(Place(name, name, f"{name}.simulated", 7071) for name in names))


class Log:
    """The committed entries of a shard, which are its `model`'s, and who leads it."""

    def __init__(self, world: Swarm, model: ShardModel) -> None:
        self.model = model
        self.number = model.number
        self.leader: Member | None = None
        self.term = 0
        self._world = world
        self._chance = world.random(f"log {model.number}")
        self._proposed: deque[bytes] = deque()

    def propose(self, payload: bytes) -> None:
        """Replicate an entry of the leader."""
        self._proposed.append(payload)
        self._world.after(self.delay_us(), self._replicated, self.term)

    def delay_us(self) -> int:
        """Return the time of one round of replication."""
        return self._chance.randrange(500, self._world.commit_us_max)

    def _replicated(self, term: int) -> None:
        if term == self.term and not self._world.faults.kills_at_entry(self, "before"):
            self._commit(self._proposed.popleft())
            self._world.faults.kills_at_entry(self, "after")

    def _commit(self, payload: bytes) -> None:
        self.model.apply(payload)
        self._world.applied += 1
        for node in self._world.running():
            member = node.members[self.number]
            delay_us = 1 if member is self.leader else self.delay_us() + node.lag_us
            self._world.after(delay_us, node.do, node.life, member.apply_until, len(self.model.payloads))

    def depose(self, unnoticed_us: int = 0, successor: str = "") -> None:
        """End the term, and hold an election. The leader learns of it after `unnoticed_us`."""
        old, self.leader = self.leader, None
        self.term += 1
        for _ in range(self._chance.randint(0, len(self._proposed))):
            self._commit(self._proposed.popleft())
        self._proposed.clear()
        if old is not None:
            self._world.after(unnoticed_us, old.node.do, old.node.life, old.step_down, old.term)
        self._world.after(self._chance.randrange(5_000, 400_000), self._elect, self.term, successor)

    def _elect(self, term: int, successor: str) -> None:
        candidates = [node for node in self._world.running() if node.may_lead]
        if term != self.term:
            return
        if not candidates:
            self._world.after(100_000, self._elect, term, successor)
            return
        node = next((each for each in candidates if each.name == successor), None) or self._chance.choice(candidates)
        self._world.note("leads", node.name, self.number)
        self._commit(b"")
        self.leader = node.members[self.number]
        node.do(node.life, self.leader.lead)


class Member:
    """A node's replica of a shard, with the part of `Consensus` that a `ShardHandle` uses."""

    health, membership, best_successor = "ok", "voter", ""
    is_stopped = is_transferring = False
    base_index = configuration_index = 0

    def __init__(self, node: Node, log: Log) -> None:
        self.node = node
        self.shard = log.number
        self.is_leader = self.is_ready = False
        self._log = log
        self._term = 0
        self._callers: deque[Done] = deque()

    @property
    def term(self) -> int:
        return self._term if self.is_leader else self._log.term

    @property
    def leader(self) -> str:
        known = self if self.is_leader else self._log.leader
        return known.node.name if known else ""

    @property
    def configuration(self) -> Configuration:
        return self.node.world.configuration

    @property
    def applied_index(self) -> int:
        return self.node.replicas[self.shard].applied_index

    commit_index = last_index = applied_index

    @property
    def is_following(self) -> bool:
        return not self.is_leader and bool(self.leader) and self.applied_index + 8 > len(self._log.model.payloads)

    @property
    def is_busy(self) -> bool:
        """Whether proposals have to wait for the next entry."""
        return bool(self._callers)

    def has_caught_up(self, member: str) -> bool:
        return True

    def peer_progress(self) -> tuple[PeerProgress, ...]:
        peers = self.node.world.links.peers_of(self.node.name)
        others = [node.name for node in self.node.world.members() if node is not self.node] if self.is_leader else []
        return tuple(PeerProgress(name, self.last_index, 0 if name in peers else 60_000, False) for name in others)

    def propose(self, payloads: Sequence[bytes], done: Done, *, may_wait: bool) -> None:
        self._callers.append(done)
        if self._is_current():
            self._log.propose(payloads[0])

    def read_index(self, done: Callable[[ReadKind], None]) -> None:
        def answer() -> None:
            if self._is_current():
                self.apply_until(len(self._log.model.payloads))
            done(ReadKind.READY if self._is_current() else ReadKind.NOT_LEADER)

        self.node.world.after(self._log.delay_us(), self.node.do, self.node.life, answer)

    def transfer(self, member: str, done: Callable[[ChangeRejection | None], None]) -> None:
        if self._is_current():
            self.node.world.after(1, self._log.depose, 0, member)
        done(None if self._is_current() else ChangeRejection.NOT_LEADER)

    def _is_current(self) -> bool:
        return self._log.leader is self and self._term == self._log.term

    def lead(self) -> None:
        """Apply all that is committed, and take over the shard."""
        self.step_down(self._term)
        self.apply_until(len(self._log.model.payloads))
        self._term, self.is_leader, self.is_ready = self._log.term, True, True
        self.node.role_changed(self.shard, is_leader=True)

    def step_down(self, term: int) -> None:
        """Notice the end of a term."""
        if self.is_leader and term == self._term:
            self.is_leader = self.is_ready = False
            while self._callers:
                self._callers.popleft()(ProposalOutcome(ProposalKind.UNKNOWN))
            self.node.role_changed(self.shard, is_leader=False)
            self.apply_until(len(self._log.model.payloads))

    def apply_until(self, last_index: int) -> None:
        """Apply committed entries. A deposed leader hears of none until it steps down."""
        if self.is_leader and not self._is_current():
            return
        model = self._log.model
        for index in range(self.applied_index + 1, last_index + 1):
            results = self.node.replicas[self.shard].apply(index, 0, model.payloads[index - 1])
            if results != model.results[index - 1]:
                raise Violation(f"replicas: {self.node.name} has other results of entry {index} of shard {self.shard}")
            self._answer(index, results)

    def _answer(self, index: int, results: tuple[Result, ...]) -> None:
        if self._callers:
            self._callers.popleft()(ProposalOutcome(ProposalKind.APPLIED, index, results))
            self.node.proposed(self.shard)
