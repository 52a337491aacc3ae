"""A stopped replica that was removed is notified and given up, but never while a quorum may depend on it."""

import pytest

from tallymq.raftlog.membership import AddLearner, Remove
from tallymq.raftlog.raft.messages import AppendEntries
from tests.support.raftlog.membership import beat, change, settle, started


@pytest.mark.parametrize("is_told_at_once", [True, False])
def test_a_stopped_replica_is_given_up_and_returns_healthy(is_told_at_once: bool) -> None:
    """Otherwise it would pin all of the node's log segments until a restart."""
    world, leader = started()
    node = world.nodes["c"]
    node.consensus._raft.adopt_term(leader.consensus.term)
    node.consensus._raft.stop("entry 7 could not be applied")
    change(world, leader, Remove("c"))
    settle(world, without="" if is_told_at_once else "c")
    world.in_flight.clear()
    assert node.consensus.is_removed == is_told_at_once
    for _ in range(4):
        world.now = max(world.now, min(node.consensus.next_deadline_ms, world.now + world.settings.election_ms_max))
        leader.consensus._raft.tracker.progress["b"].last_contact_ms = world.now
        node.consensus.tick()
        settle(world)
    assert (node.consensus.is_removed, node.consensus.is_left_over) == (True, True)
    node.discard_replica()
    node.sync()
    assert node.consensus.health == "ok"
    change(world, leader, AddLearner("c", "", 0))
    settle(world)
    beat(world, leader, 12)
    assert node.state == leader.state


def test_a_stopped_replica_learns_of_its_removal_even_if_its_node_was_readded() -> None:
    """The leader addresses the new member, which never replies, and sends nothing to the former one."""
    world, leader = started()
    node = world.nodes["c"]
    node.consensus._raft.stop("entry 7 could not be applied")
    beat(world, leader)
    assert not node.consensus.is_removed, "it is addressed under its own ID"
    change(world, leader, Remove("c"))
    settle(world, without="c")
    world.in_flight.clear()
    change(world, leader, AddLearner("c", "", 0))
    settle(world, without="c")
    beat(world, leader, 2)
    assert (node.consensus.is_removed, node.consensus.is_left_over) == (True, True)
    told = "entry 7 could not be applied; the cluster has added this node again since: restart it"
    assert node.consensus.health == told, "this advice is for clusters that never give up replicas"
    node.discard_replica()
    node.sync()
    beat(world, leader, 12)
    assert (node.consensus.health, node.state) == ("ok", leader.state)


@pytest.mark.parametrize("said_to", ["c+{last}", "c+{later}@9", "d+{later}", "c"])
def test_a_stopped_replica_is_kept_if_it_may_be_the_addressed_member(said_to: str) -> None:
    """A quorum may depend on its entries."""
    world, leader = started()
    node = world.nodes["c"]
    node.consensus._raft.stop("entry 7 could not be applied")
    last = node.consensus.last_index
    message = AppendEntries(leader.consensus.term, 1, 0, 0, 0)
    node.consensus.received("a", message, said_to.format(last=last, later=last + 1))
    assert not node.consensus.is_removed
    node.consensus.received("a", message, f"c+{last + 1}")
    assert node.consensus.is_removed
