"""Reconcile shard membership one step at a time, as an operator's tool would.

The desired state may change midway. A machine whose disk is lost or damaged is first removed from every shard; only
then does an empty machine take its name and join as a new member.
"""

from collections.abc import Callable, Generator
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from tallymq.raftlog.errors import NotLeader, OutcomeUnknown
from tallymq.raftlog.membership import (
    VOTERS_MAX,
    AddLearner,
    Change,
    ChangeRejection,
    Configuration,
    Demote,
    Promote,
    Remove,
)
from tallymq.raftlog.raft.consensus import ProposalKind, ProposalOutcome
from tests.simulator.calls import Answer, Answered, Ask, Call, Client, Script, Sleep
from tests.workloads.history import Outcome

if TYPE_CHECKING:
    from tests.simulator.node import Node

PAUSE_US = (20_000, 400_000)
PATIENCE_US = (500_000, 3_000_000)
NOTHING_YET = "nothing yet"
"""The result of a step that must wait, for example for a machine that lost its disk. The members are unchanged."""


def look(node: Node, shard: int, answered: Answered) -> None:
    """Answer with a linearizable read of the configuration and whether it is applied."""
    member = node.members[shard]

    def then() -> tuple[Configuration, bool]:
        return member.configuration, member.configuration_index <= member.applied_index

    node.handles[shard].read_for(then, answered)


def change(wanted: Change, node: Node, shard: int, answered: Answered) -> None:
    """Request one membership change. Answer with a Refusal, or with None once it is done."""

    def done(outcome: ProposalOutcome) -> None:
        if outcome.kind is ProposalKind.UNKNOWN:
            answered(None, OutcomeUnknown("leadership was lost"))
        elif outcome.result is ChangeRejection.NOT_LEADER:
            answered(None, NotLeader(node.handles[shard].leader))
        else:
            answered(outcome.result if outcome.kind is ProposalKind.REFUSED else None, None)

    if isinstance(wanted, AddLearner):
        # Bind the member to its data directory, so that another node of the same name is never mistaken for it.
        wanted = replace(wanted, directory=node.peers.directory_of(shard, wanted.node))
    node.handles[shard].changes.ask(wanted, done)


class Reconciler(Client):
    """The world's membership controller. `wanted` holds the machines that should be members."""

    wanted: frozenset[str]

    def run(self) -> Script:
        """Reconcile until the world winds down and the membership is as desired."""
        world = self.world
        while True:
            began = self.wanted
            found = []
            for shard in range(world.shape.shards):
                configuration = yield from self._step(shard)
                found += [configuration] if configuration is not None else []
            if len(found) == world.shape.shards:
                self._replace(found)
                if world.winding_down and began == self.wanted and not self._has_work(found):
                    return
            yield Sleep(self.chance.randrange(*(PAUSE_US if self._has_work(found) else PATIENCE_US)))

    def _has_work(self, found: list[Configuration]) -> bool:
        return len(found) < self.world.shape.shards or not all(
            map(self._is_done, range(len(found)), found, strict=False)
        )

    def _is_done(self, shard: int, found: Configuration) -> bool:
        return not found.learners and self._next(shard, found) is None and {p.node for p in found.voters} == self.wanted

    def _step(self, shard: int) -> Generator[Sleep | Call, Answer | None, Configuration | None]:
        """Take one step in a shard. Return its configuration, or None if that is uncertain."""
        answer = yield from self.submit(shard, None, tries=3, ask=look)
        if answer.outcome is not Outcome.OK:
            return None
        configuration, is_applied = answer.value
        if not is_applied:
            return None
        step = self._work(shard, configuration)
        if step is None:
            found: Configuration = configuration
            return found
        done = yield from self.submit(shard, None, tries=1, ask=step)
        self.world.note("members", shard, done.outcome.value, done.value)
        return configuration if done.value is NOTHING_YET else None

    def _work(self, shard: int, now: Configuration) -> Ask | None:
        """Return the next request for the leader, or None if there is nothing to do yet."""
        wanted = self._next(shard, now)
        return None if wanted is None else partial(change, wanted)

    def _next(self, shard: int, now: Configuration) -> Change | None:
        """Return the next change towards the desired membership."""
        world = self.world
        gone = [place.member for place in now.places if world.roster.is_gone(shard, place)]
        if gone:
            return Remove(gone[0])
        listening = [place for place in now.learners if place.node not in self.wanted]
        if listening:
            return Remove(listening[0].member)
        for learner in now.learners:
            if len(now.voters) < VOTERS_MAX and world.roster.may_count(shard, now, learner):
                return Promote(learner.member)
        surplus = [
            place.member
            for place in now.voters
            if place.node not in self.wanted and world.roster.may_leave(shard, now, place)
        ]
        missing = sorted(self.wanted - {place.node for place in now.places})
        present = [name for name in missing if not world.nodes[name].is_lost]
        if present and not now.learners:
            return AddLearner(present[0], "", 0)
        if surplus and (not missing or len(now.voters) >= VOTERS_MAX):
            return Demote(surplus[0]) if self.chance.random() < 0.2 else Remove(surplus[0])
        return None

    def _replace(self, found: list[Configuration]) -> None:
        """Replace each lost machine that no shard lists any more with an empty one.

        Wait until all peers have noticed the disconnect, because a member is identified by its node's data directory.
        """
        for node in self.world.nodes.values():
            is_gone = node.is_lost and not self.world.network.is_believed(node.name)
            if is_gone and not any(configuration.member_on(node.name) for configuration in found):
                self.world.note("replaced", node.name)
                node.replace()


def transfer(node: Node, shard: int, number: int, told: Callable[[ChangeRejection | None], None]) -> None:
    """Make a leader transfer leadership to one of the other voters."""
    member = node.members[shard]
    others = sorted(member.configuration.voter_names - {member.member})
    if others:
        member.transfer(others[number % len(others)], told)
