"""Targeted schedules for pitfalls of group commit, elections and membership. Each fails against a matching bug."""

from collections.abc import Callable

import pytest

from tallymq.raftlog.membership import VOTERS_MAX, AddLearner, Promote, Remove
from tallymq.raftlog.raft.admission import Admission
from tallymq.raftlog.raft.configuration import ConfigurationHistory
from tallymq.raftlog.raft.consensus import ConsensusSettings
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import AppendEntries, Message, RequestVote
from tallymq.raftlog.raft.raft import Raft
from tallymq.txn.model.commands import Barrier
from tallymq.txn.model.outcomes import Done
from tests.simulator.handle import Caller
from tests.simulator.node import Node
from tests.simulator.run import run_with
from tests.simulator.shape import SECOND_US, Fault, Shape
from tests.simulator.watch import Violation
from tests.simulator.world import World

pytestmark = pytest.mark.long

Break = Callable[[pytest.MonkeyPatch], None]
SHARD = 1


def world_of(nodes: int, spares: int = 0, copies: int = VOTERS_MAX) -> World:
    """Return a world without clients or faults in which SHARD has a leader."""
    settings = ConsensusSettings(heartbeat_ms=150, election_ms_min=600, election_ms_max=1_200, append_bytes_max=1)
    world = World(1, Shape(nodes=nodes, spares=spares, copies=copies, sync_us=(500, 2_000), consensus=settings), [])
    world.start_nodes()
    assert world.pass_time(20 * SECOND_US, lambda: world.leader(SHARD) is not None)
    world.pass_time(SECOND_US)
    return world


def leader_of(world: World) -> Node:
    leader = world.leader(SHARD)
    assert leader is not None
    return leader


def propose(node: Node) -> list[object]:
    """Propose a barrier. Return a list that receives the result or error."""
    told: list[object] = []
    caller = Caller(lambda result, error: told.append(error or result))
    node.do(node.life, node.handles[SHARD].propose_for, caller, Barrier())
    return told


def single_node_answers_after_its_sync() -> None:
    """A single node is its own quorum, and must still not acknowledge an entry before syncing it."""
    world = world_of(1)
    node = leader_of(world)
    node.slow_sync_us = 5 * SECOND_US
    told = propose(node)
    world.pass_time(4 * SECOND_US)
    if told:
        raise Violation("durability: it answered before it had synced")
    world.pass_time(8 * SECOND_US)
    assert told == [Done()]


def an_index_once_synced_is_not_what_took_its_place() -> None:
    """A synced entry is overwritten in the next term. Its index was durable, but the new entry is not yet."""
    world = world_of(3)
    old = leader_of(world)
    others = [name for name in world.names if name != old.name]
    block = [(old.name, name) for name in others] + [(name, old.name) for name in others]
    world.network.block(block)
    lost = propose(old)
    world.pass_time(SECOND_US // 10)
    assert world.pass_time(20 * SECOND_US, lambda: world.leader(SHARD) not in (None, old))
    new = leader_of(world)
    assert new is not old
    told = [propose(new), propose(new)]
    world.pass_time(SECOND_US)
    old.slow_sync_us = 3 * SECOND_US
    world.network.unblock(block)
    world.pass_time(20 * SECOND_US)
    assert told == [[Done()], [Done()]]
    assert lost != [Done()]
    assert old.members[SHARD].applied_index == new.members[SHARD].applied_index


def a_follower_applies_only_what_it_has_synced() -> None:
    """An append may mark its own entry as committed while the follower has that entry only in memory."""
    world = world_of(3)
    leader = leader_of(world)
    follower = next(node for node in world.nodes.values() if node is not leader)
    before = follower.members[SHARD].applied_index
    follower.slow_sync_us = 3 * SECOND_US
    told = propose(leader)
    world.pass_time(2 * SECOND_US)
    assert told == [Done()]
    assert follower.members[SHARD].applied_index == before
    world.pass_time(8 * SECOND_US)
    assert follower.members[SHARD].applied_index > before


def a_voter_that_loses_its_power_keeps_its_term_and_vote() -> None:
    """A voter loses power just after voting, the candidate is isolated, and another one campaigns in the same term."""
    names = ("a", "b", "c")
    for seed in range(2):
        # Isolate the leader repeatedly to force elections, targeting each voter in turn.
        faults = [
            Fault((2 + 4 * step) * SECOND_US + ahead, kind, (names[(step + seed) % 3], "b", "c"), 2 * SECOND_US)
            for step in range(4)
            for ahead, kind in ((0, "vote, then a second candidate"), (1, "term ends"))
        ]
        report = run_with(seed, Shape(chaos_us=20 * SECOND_US, producers=1, consumers=2), faults)
        if report.violation:
            raise Violation(report.violation)


def around(world: World, node: Node) -> list[tuple[str, str]]:
    """Return every link direction into and out of this node."""
    others = [name for name in world.names if name != node.name]
    return [(node.name, name) for name in others] + [(name, node.name) for name in others]


def an_entry_of_an_older_term_is_not_counted() -> None:
    """An older-term entry on a majority is not committed until the leader's own entry is: another log may still win."""
    world = world_of(3)
    first = leader_of(world)
    term, send = first.members[SHARD].term, world.network.send
    world.network.block(around(world, first))
    propose(first)
    index = first.members[SHARD].last_index

    def send_only_older_entries(
        source: str, target: str, shard: int, message: Message | bytes, member: str = "", to_member: str = ""
    ) -> None:
        entries = message.entries if isinstance(message, AppendEntries) else ()
        if shard != SHARD or all(entry.term <= term for entry in entries):
            send(source, target, shard, message, member, to_member)

    world.network.send = send_only_older_entries  # type: ignore[method-assign]
    others = [node for node in world.nodes.values() if node is not first]
    assert world.pass_time(20 * SECOND_US, lambda: any(node.members[SHARD].is_leader for node in others))
    second = next(node for node in others if node.members[SHARD].is_leader)
    world.pass_time(SECOND_US // 10)
    world.network.block(around(world, second))
    world.network.unblock(around(world, first))
    third = next(node for node in others if node is not second)
    assert world.pass_time(20 * SECOND_US, lambda: len(third.shadow.durable[SHARD].terms) == index)
    world.pass_time(SECOND_US // 2)
    world.network.block(around(world, first))
    world.network.unblock(around(world, second))
    world.network.send = send  # type: ignore[method-assign]
    assert world.pass_time(20 * SECOND_US, lambda: world.leader(SHARD) is second)


def add_learner(world: World, leader: Node, name: str) -> None:
    """Add a spare machine as a learner and wait until it has caught up."""
    member = leader.members[SHARD]
    leader.do(leader.life, member.propose_configuration, AddLearner(name, "", 0), lambda outcome: None)
    assert world.pass_time(20 * SECOND_US, lambda: any(map(member.has_caught_up, member.configuration.names)))
    world.pass_time(SECOND_US)


def a_learner_is_nobodys_majority() -> None:
    """An entry that only the leader and a learner have is on two machines, but is not committed."""
    world = world_of(3, spares=1)
    leader = leader_of(world)
    add_learner(world, leader, "d")
    others = [name for name in world.bootstrap_members if name != leader.name]
    world.network.block([(leader.name, name) for name in others])
    told = propose(leader)
    world.pass_time(SECOND_US // 2)
    assert told != [Done()]


def who_is_left_out_by_an_entry_that_is_withdrawn_leads_all_the_same() -> None:
    """Seed 1017: an isolated leader proposes removing the node that leads next, and must then follow that node."""
    world = world_of(3)
    old = leader_of(world)
    next_one, other = [node for node in world.nodes.values() if node is not old]
    send = world.network.send

    def send_no_request_of_the_other(
        source: str, target: str, shard: int, message: Message | bytes, member: str = "", to_member: str = ""
    ) -> None:
        if source != other.name or not isinstance(message, RequestVote):
            send(source, target, shard, message, member, to_member)

    world.network.send = send_no_request_of_the_other  # type: ignore[method-assign]
    world.network.block(around(world, old))
    old.do(old.life, old.members[SHARD].propose_configuration, Remove(next_one.name), lambda outcome: None)
    assert old.members[SHARD].configuration.voter_names == {old.name, other.name}
    assert world.pass_time(20 * SECOND_US, lambda: next_one.members[SHARD].is_ready)
    world.network.unblock(around(world, old))
    if not world.pass_time(20 * SECOND_US, lambda: len(old.members[SHARD].configuration.voters) == 3):
        raise Violation("liveness: a node hears its leader no more")
    assert old.members[SHARD].leader == next_one.name


def a_removed_replica_does_not_vote() -> None:
    """A node with a stale configuration asks a removed replica for its vote. The two were a majority back then."""
    world = world_of(3, spares=1, copies=4)
    leader = leader_of(world)
    member = leader.members[SHARD]
    away, former = [world.nodes[name] for name in world.bootstrap_members if name != leader.name]
    world.network.block(around(world, away))
    add_learner(world, leader, "d")
    for change in (Promote(member.configuration.member_on("d")), Remove(former.name)):
        leader.do(leader.life, member.propose_configuration, change, lambda outcome: None)
        world.pass_time(SECOND_US)
    assert member.configuration.voter_names == {leader.name, away.name, member.configuration.member_on("d")}
    assert world.watch.removals == 1
    halves = [(one, other) for one in (leader.name, "d") for other in (away.name, former.name)]
    world.network.block(halves + [(other, one) for one, other in halves])
    world.network.unblock(around(world, away))
    if world.pass_time(20 * SECOND_US, lambda: away.members[SHARD].is_leader):
        raise Violation("election safety: two majorities")


def check_that_it_holds(scenario: Callable[[], None]) -> None:
    """Run a scenario, which raises Violation or AssertionError if it fails."""
    scenario()


def count_what_is_not_synced(patch: pytest.MonkeyPatch) -> None:
    def _maybe_commit(self: Raft) -> None:
        synced = sorted([self.journal.last_index, *[item.synced_index for item in self.tracker.progress.values()]])
        self.commit_index = max(self.commit_index, synced[(len(synced) - 1) // 2])

    patch.setattr(Raft, "_maybe_commit", _maybe_commit)
    apply_what_is_not_synced(patch)


def apply_what_is_not_synced(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Raft, "_applicable_index", lambda self: self.commit_index)


def trust_an_index_once_synced(patch: pytest.MonkeyPatch) -> None:
    def truncate(self: Journal, from_index: int) -> None:
        self._log.append_truncate(self._shard, from_index)
        self.last_index = from_index - 1
        self.last_term = self.term_known(self.last_index)

    patch.setattr(Journal, "truncate", truncate)


def count_older_terms(patch: pytest.MonkeyPatch) -> None:
    def _maybe_commit(self: Raft) -> None:
        synced = sorted([self.journal.synced_index(), *[item.synced_index for item in self.tracker.progress.values()]])
        self.commit_index = max(self.commit_index, synced[(len(synced) - 1) // 2])

    patch.setattr(Raft, "_maybe_commit", _maybe_commit)


def keep_term_and_vote_in_memory(patch: pytest.MonkeyPatch) -> None:
    def set_current_term(self: Journal, term: int, voted_for: str | None) -> None:
        self._term, self._voted_for = term, voted_for or ""

    patch.setattr(Journal, "setCurrentTerm", set_current_term)


def count_learners(patch: pytest.MonkeyPatch) -> None:
    def _maybe_commit(self: Raft) -> None:
        synced = sorted([self.journal.synced_index(), *[item.synced_index for item in self.tracker.progress.values()]])
        self.commit_index = max(self.commit_index, synced[-1 - len(self.tracker.voters) // 2])

    patch.setattr(Raft, "_maybe_commit", _maybe_commit)


def hear_nobody_that_is_left_out(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ConfigurationHistory, "may_include", lambda self, member, applied_index: False)


def let_those_vote_who_are_nobody(patch: pytest.MonkeyPatch) -> None:
    recipient = Admission.recipient

    def accept_without_an_id(self: Admission, peer: str, to_member: str, **what: bool) -> str:
        return recipient(self, peer, to_member, **what) or ("" if self._raft.member else to_member)

    patch.setattr(Admission, "recipient", accept_without_an_id)


TRAPS: dict[str, tuple[Callable[[], None], Break]] = {
    "a single node": (single_node_answers_after_its_sync, count_what_is_not_synced),
    "an index once synced": (an_index_once_synced_is_not_what_took_its_place, trust_an_index_once_synced),
    "a follower": (a_follower_applies_only_what_it_has_synced, apply_what_is_not_synced),
    "an older term": (an_entry_of_an_older_term_is_not_counted, count_older_terms),
    "a learner": (a_learner_is_nobodys_majority, count_learners),
    "left out": (who_is_left_out_by_an_entry_that_is_withdrawn_leads_all_the_same, hear_nobody_that_is_left_out),
    "taken away": (a_removed_replica_does_not_vote, let_those_vote_who_are_nobody),
    "a vote": (a_voter_that_loses_its_power_keeps_its_term_and_vote, keep_term_and_vote_in_memory),
}


@pytest.mark.parametrize("name", TRAPS)
def test_each_pitfall_schedule_passes_with_the_real_code(name: str) -> None:
    check_that_it_holds(TRAPS[name][0])


@pytest.mark.parametrize("name", TRAPS)
def test_each_pitfall_schedule_catches_its_bug(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    scenario, break_it = TRAPS[name]
    break_it(monkeypatch)
    with pytest.raises(Violation):
        scenario()
