"""Leadership transfer needs no election timeout, leaves no caller in doubt, and either completes or is aborted."""

import pytest

from tallymq.raftlog.membership import AddLearner, ChangeRejection, Remove
from tallymq.raftlog.raft.consensus import ProposalKind
from tallymq.raftlog.raft.messages import AppendEntries, TimeoutNow
from tests.support.raftlog.leadership import led, settle


def test_the_target_leads_without_any_time_passing() -> None:
    world, leader, told = led()
    before = world.now
    leader.consensus.transfer("c", told.append)
    settle(world)
    assert world.nodes["c"].consensus.is_ready
    assert (told, world.now) == ([None], before)
    assert leader.consensus.leader == "c"
    assert not leader.consensus.is_transferring


def test_a_transfer_waits_until_the_target_has_synced_and_all_callers_have_outcomes() -> None:
    world, leader, told = led()
    outcomes = world.propose(leader, b"before")
    leader.consensus.transfer("c", told.append)
    assert leader.consensus.is_transferring
    late = world.propose(leader, b"late")
    assert [outcome.kind for outcome in late] == [ProposalKind.NOT_LEADER]
    for _ in range(3):
        world.deliver()
        leader.sync()
        world.nodes["b"].sync()
    assert [outcome.kind for outcome in outcomes] == [ProposalKind.APPLIED], "a and b are a quorum"
    assert not [m for s, t, m in world.sent if isinstance(m, TimeoutNow)], "c has it, but not durably"
    settle(world, 8)
    assert world.nodes["c"].consensus.is_ready
    assert told == [None]


def test_a_transfer_that_times_out_is_aborted_and_the_leader_resumes() -> None:
    world, leader, told = led()
    world.nodes["c"].alive = False
    leader.consensus.transfer("c", told.append)
    term = leader.consensus.term
    for _ in range(world.settings.election_ms_max // world.settings.heartbeat_ms):
        assert told == []
        world.now += world.settings.heartbeat_ms
        leader.consensus.tick()
        settle(world, 2)
    assert told == [ChangeRejection.NOT_IN_TIME]
    outcomes = world.propose(leader, b"on we go")
    settle(world)
    assert [outcome.kind for outcome in outcomes] == [ProposalKind.APPLIED]
    assert leader.consensus.term == term


def test_a_lost_timeout_now_is_repeated() -> None:
    world, leader, told = led()
    leader.consensus.transfer("c", told.append)
    world.in_flight.clear()
    world.now += world.settings.heartbeat_ms
    leader.consensus.tick()
    settle(world)
    assert told == [None]
    assert world.nodes["c"].consensus.is_ready


@pytest.mark.parametrize("to", ["a", "x", ""])
def test_only_the_leader_transfers_only_to_another_voter_and_one_at_a_time(to: str) -> None:
    world, leader, told = led()
    leader.consensus.transfer(to, told.append)
    world.nodes["b"].consensus.transfer("c", told.append)
    world.nodes["c"].alive = False
    leader.consensus.transfer("c", told.append)
    leader.consensus.transfer("b", told.append)
    assert told == [ChangeRejection.NOT_A_VOTER, ChangeRejection.NOT_LEADER, ChangeRejection.TRANSFER_IN_PROGRESS]
    leader.consensus.propose_configuration(Remove("c"), lambda outcome: told.append(outcome.result))
    assert told[-1] is ChangeRejection.TRANSFER_IN_PROGRESS


def test_a_learner_cannot_take_over_leadership() -> None:
    world, leader, told = led()
    node = world.add_node("d")
    leader.consensus.propose_configuration(AddLearner("d", "h", 1), lambda outcome: None)
    for _ in range(3):
        world.now += world.settings.heartbeat_ms
        leader.consensus.tick()
        settle(world)
    assert node.consensus.applied_index == leader.consensus.applied_index
    leader.consensus.transfer(node.consensus.member, told.append)
    assert told == [ChangeRejection.NOT_A_VOTER]
    node.consensus.received("a", TimeoutNow(leader.consensus.term), node.consensus.member)
    assert node.consensus.term == leader.consensus.term


def test_timeout_now_is_accepted_only_from_the_terms_leader() -> None:
    world, leader, _ = led()
    node = world.nodes["c"]
    term = leader.consensus.term
    node.consensus.received("b", TimeoutNow(term))
    node.consensus.received("a", TimeoutNow(term - 1))
    assert node.consensus.term == term
    leader.consensus.received("b", TimeoutNow(term))
    assert leader.consensus.is_leader


def test_the_best_target_is_the_reachable_voter_with_the_longest_synced_log() -> None:
    world, leader, _ = led()
    world.nodes["b"].alive = False
    world.propose(leader, b"x")
    settle(world)
    assert leader.consensus.best_successor == "c"
    leader.consensus.disconnected("c")
    assert leader.consensus.best_successor == "b"
    leader.consensus.disconnected("b")
    assert leader.consensus.best_successor == ""


def test_a_transfer_succeeds_if_the_leader_is_deposed_meanwhile() -> None:
    world, leader, told = led()
    world.nodes["c"].alive = False
    leader.consensus.transfer("c", told.append)
    leader.consensus.received("b", AppendEntries(leader.consensus.term + 1, 1, 0, 0, 0))
    assert told == [None]
