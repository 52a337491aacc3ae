"""A copy that has stopped and was taken away: it hears so and is given up, but never while others may count on it."""

import pytest

from tallymq.raftlog.membership import AddLearner, Remove
from tallymq.raftlog.raft.messages import AppendEntries
from tests.raftlog.raft.test_membership import beat, change, settle
from tests.raftlog.raft.test_rejoin import started


@pytest.mark.parametrize("is_told_at_once", [True, False])
def test_a_copy_that_has_stopped_is_given_up_too_and_comes_back_sound(is_told_at_once: bool) -> None:
    """It would hold all files of the node's log, until a restart."""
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
        leader.consensus._raft.tracker.progress["b"].heard_ms = world.now
        node.consensus.tick()
        settle(world)
    assert (node.consensus.is_removed, node.consensus.is_left_over) == (True, True)
    node.give_up()
    node.sync()
    assert node.consensus.health == "ok"
    change(world, leader, AddLearner("c", "", 0))
    settle(world)
    beat(world, leader, 12)
    assert node.state == leader.state


def test_a_copy_that_has_stopped_hears_that_it_is_out_also_where_its_node_is_in_again() -> None:
    """The leader speaks to the new member, which never answers, and tells the former one nothing."""
    world, leader = started()
    node = world.nodes["c"]
    node.consensus._raft.stop("entry 7 could not be applied")
    beat(world, leader)
    assert not node.consensus.is_removed, "spoken to as what it is"
    change(world, leader, Remove("c"))
    settle(world, without="c")
    world.in_flight.clear()
    change(world, leader, AddLearner("c", "", 0))
    settle(world, without="c")
    beat(world, leader, 2)
    assert (node.consensus.is_removed, node.consensus.is_left_over) == (True, True)
    told = "entry 7 could not be applied; the cluster has added this node again since: restart it"
    assert node.consensus.health == told, "for where no copy is given up"
    node.give_up()
    node.sync()
    beat(world, leader, 12)
    assert (node.consensus.health, node.state) == ("ok", leader.state)


@pytest.mark.parametrize("said_to", ["c+{last}", "c+{later}@9", "d+{later}", "c"])
def test_a_copy_that_has_stopped_stays_where_it_may_be_the_one_that_is_spoken_to(said_to: str) -> None:
    """Others may count on what it has."""
    world, leader = started()
    node = world.nodes["c"]
    node.consensus._raft.stop("entry 7 could not be applied")
    last = node.consensus.last_index
    message = AppendEntries(leader.consensus.term, 1, 0, 0, 0)
    node.consensus.received("a", message, said_to.format(last=last, later=last + 1))
    assert not node.consensus.is_removed
    node.consensus.received("a", message, f"c+{last + 1}")
    assert node.consensus.is_removed
