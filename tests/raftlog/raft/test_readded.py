"""A node whose adding entry is truncated, and that is re-added at a lower index, becomes a full member."""

import pytest

from tallymq.raftlog.membership import (
    AddLearner,
    Configuration,
    Place,
    Promote,
    Remove,
    encode_configuration,
    initial_configuration,
)
from tallymq.raftlog.raft.configuration import ConfigurationHistory
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, LogEntry, RequestVote, VoteReply
from tests.raftlog.raft.world import Node, World
from tests.support.raftlog.membership import beat, change, counted_again, redone, settle, with_learner


@pytest.mark.parametrize("is_entry_there", [True, False])
def test_a_node_readded_at_a_lower_index_takes_the_new_id(is_entry_there: bool) -> None:
    world, leader, node, withdrawn, again = redone(is_entry_there=is_entry_there)
    assert int(again[2:]) < int(withdrawn[2:])
    change(world, leader, AddLearner("d", "host", 7071))
    settle(world, without="a")
    beat(world, leader, 6, without="a")
    assert node.consensus.member == again
    assert node.state == leader.state
    assert change(world, leader, Promote(again)) == []
    settle(world, without="a")
    assert again in leader.consensus.configuration.voter_names


def test_a_lower_id_is_not_accepted_from_candidates_or_stale_leaders() -> None:
    """Only a leader of the current or a later term is known to have the entry that removed a former disk."""
    world, _, node, withdrawn, again = redone(is_entry_there=False)
    term = node.consensus.term
    world.sent.clear()
    node.consensus.received("b", RequestVote(term + 5, 99, term + 4), again)
    node.consensus.received("b", AppendEntries(term - 1, 1, 0, 0, 0), again)
    node.sync()
    assert (node.consensus.member, node.consensus.term, world.sent) == (withdrawn, term, [])


def test_an_applied_member_id_is_never_reverted() -> None:
    """A delayed message from the same leader to the node's former ID does not restore that ID."""
    world, leader, node, member = with_learner()
    change(world, leader, Remove(member))
    settle(world)
    change(world, leader, AddLearner("d", "host", 7071))
    settle(world)
    beat(world, leader)
    again = node.consensus.member
    assert int(again[2:]) > int(member[2:])
    node.consensus.received("a", AppendEntries(leader.consensus.term, 1, 0, 0, 0), member)
    assert node.consensus.member == again


def test_a_late_message_from_a_deposed_leader_does_not_change_the_member_id() -> None:
    """Otherwise the node would ignore the real leader. The deposed leader must also learn the new term."""
    world, leader, node, withdrawn, again = counted_again()
    former = world.nodes["a"]
    world.sent.clear()
    node.consensus.received("a", AppendEntries(former.consensus.term, 99, 0, 0, 0), withdrawn)
    assert node.consensus.member == again
    assert [(s, t) for s, t, m in world.sent if isinstance(m, AppendReply)] == [(withdrawn, "a")]
    world.deliver(lambda s, t, m: (s, t) == (withdrawn, "a"))
    assert (former.consensus.is_leader, former.consensus.term) == (False, leader.consensus.term)
    world.propose(leader, b"later")
    beat(world, leader, without="a")
    assert node.state[-1][1] == b"later"


def test_a_vote_uses_the_requested_id_and_the_leader_is_still_accepted() -> None:
    """This holds even if the reply is sent later, because the vote must be synced first."""
    world, _, node, withdrawn, again = counted_again()
    term = node.consensus.term + 1
    world.sent.clear()
    node.consensus.received("a", RequestVote(term, 99, term), withdrawn)
    assert node.consensus.member == again
    assert world.sent == []
    node.sync()
    assert [(s, t, m.granted) for s, t, m in world.sent if isinstance(m, VoteReply)] == [(withdrawn, "a", True)]
    node.consensus.received("b", AppendEntries(term, 1, 0, 0, 0), again)
    assert (node.consensus.leader, node.consensus.member) == ("b", again)


def test_a_node_with_an_empty_disk_does_not_take_its_former_bootstrap_id() -> None:
    """Its log ends where its former ID was the only voter. Under that ID it would lead a separate shard."""
    world = World("a", manual=True)
    first, other = world.elect("a"), world.add_node("d")
    change(world, first, AddLearner("d", "host", 1))
    first.sync()
    beat(world, first)
    member = first.consensus.configuration.member_on("d")
    change(world, first, Promote(member))
    settle(world)
    first.consensus.transfer(member, lambda refused: None)
    settle(world, 8)
    change(world, other, Remove("a"))
    settle(world)
    change(world, other, AddLearner("a", "host", 1))
    other.sync()
    again = other.consensus.configuration.member_on("a")
    world.names = []
    node = world.nodes["a"] = Node(world, "a")
    (first, second) = [LogEntry(term, payload) for term, payload in other.state[:2]]
    term = other.consensus.term
    node.consensus.received(member, AppendEntries(term, 1, 0, 0, 2, (first, second)), again)
    node.sync()
    assert node.consensus.configuration.voter_names == {"a"}
    node.start()
    assert node.consensus.member == ""
    world.now += world.settings.election_ms_max + 1
    node.consensus.tick()
    node.sync()
    assert not node.consensus.is_leader
    beat(world, other)
    assert node.consensus.member == again
    assert node.state == other.state


def test_a_node_does_not_take_the_id_of_another_data_directory() -> None:
    """This holds even if an earlier entry lists that member without a directory."""
    unbound, bound = Place("d+3", "d", "host", 1), Place("d+3", "d", "host", 1, directory=b"former directory")
    for directory, own in ((b"former directory", "d+3"), (b"", "d+3"), (b"present directo.", "")):
        history = ConfigurationHistory(initial_configuration(()), directory)
        history.add(3, encode_configuration(Configuration((unbound,))))
        history.add(5, encode_configuration(Configuration((bound,))))
        assert history.own_member("d", 0) == own


def test_a_bootstrap_member_keeps_its_name_whatever_its_directory() -> None:
    """If the directory of a single-node cluster gets a new ID, no other node could re-add it."""
    bound = Place("a", "a", "host", 1, directory=b"former directory")
    history = ConfigurationHistory(initial_configuration((Place("a", "a", "host", 1),)), b"present directo.")
    history.rebase(7, encode_configuration(Configuration((bound,))))
    assert history.own_member("a", 0) == "a"
