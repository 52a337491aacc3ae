"""A replica that lost state and is in no configuration: it was removed, or it lost the entry that added it."""

import pytest

from tallymq.raftlog.membership import AddLearner, Demote, Promote, Remove, incarnation_of
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, LogEntry, RemovalNotice
from tallymq.raftlog.raft.rejoin import LOST
from tests.raftlog.raft.world import Node, World
from tests.support.raftlog.membership import beat, change, lose, regained, settle, started, with_learner


def test_a_removed_replica_that_lost_state_is_notified_and_stops_asking() -> None:
    world, leader = started()
    node = world.nodes["c"]
    node.alive = False
    change(world, leader, Remove("c"))
    settle(world, without="c")
    beat(world, leader, without="c")
    lose(node, 9)
    world.now += world.settings.election_ms_max
    node.consensus.tick()
    settle(world)
    assert node.consensus.is_removed
    assert node.consensus.health == "ok"
    world.sent.clear()
    world.now += world.settings.election_ms_max
    node.consensus.tick()
    assert [message for source, _, message in world.sent if source == "c"] == []
    assert node.log.let_gone


def test_a_rejoined_and_then_removed_replica_pins_no_segments_after_a_restart() -> None:
    """Every start pins the segments of a shard that has a storage ID.

    With other shards active, they would fill the disk.
    """
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 9)
    regained(world, leader, node)
    node = world.elect("c")
    change(world, node, Remove(node.consensus.member))
    settle(world)
    assert node.consensus.configuration.place_on("c") is None
    node.flushed = len(node.state)
    node.crash()
    node.start()
    assert node.consensus.configuration.place_on("c") is None
    assert node.log.let_gone
    assert node.consensus.health == "ok"


@pytest.mark.parametrize("is_voter", [True, False])
def test_a_replica_removed_before_it_stored_its_rejoin_is_notified(is_voter: bool) -> None:
    """No leader contacts it any more, so it asks for as long as its lost state is pinned."""
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 9)
    regained(world, leader, node)
    if not is_voter:
        change(world, leader, Demote(node.consensus.member))
        settle(world)
        beat(world, leader)
    node.crash()
    node.alive = False
    change(world, leader, Remove(node.consensus.member))
    settle(world, without="c")
    beat(world, leader, without="c")
    world.in_flight.clear()
    node.start()
    assert node.consensus.applied_index == 0
    assert node.log.let_gone == []
    for _ in range(3):
        world.now += world.settings.election_ms_max
        node.consensus.tick()
        settle(world)
    assert node.consensus.is_removed
    assert node.log.let_gone
    # It stops asking.
    world.sent.clear()
    world.now += world.settings.election_ms_max
    node.consensus.tick()
    assert [message for source, _, message in world.sent if source == "c"] == []


def joined() -> tuple[World, Node, Node, int]:
    """Return a cluster that a fourth node joined as a voter, and the index of the entry that added it."""
    world, leader, node, member = with_learner()
    change(world, leader, Promote(member))
    settle(world)
    beat(world, leader)
    assert member in leader.consensus.configuration.voter_names
    return world, leader, node, incarnation_of(member)


def test_a_replica_that_lost_the_entry_that_added_it_sends_rejoin_requests() -> None:
    """Its configurations do not list it, and it keeps the remains of that member's state pinned."""
    world, leader, node, added = joined()
    node.flushed = added - 1
    lose(node, 9)
    assert node.consensus.configuration.place_on("d") is None
    assert (node.log.let_gone, node.consensus.health) == ([], LOST)
    world.sent.clear()
    world.now += world.settings.election_ms_max
    node.consensus.tick()
    assert {t for s, t, m in world.sent if s == "d" and isinstance(m, AppendReply) and m.rejoin_storage_id} == {
        "a",
        "b",
        "c",
    }
    regained(world, leader, node)
    assert node.log.let_gone


def test_a_removed_replica_that_lost_the_entry_that_added_it_is_notified() -> None:
    world, leader, node, added = joined()
    node.alive = False
    change(world, leader, Remove(f"d+{added}"))
    settle(world, without="d")
    beat(world, leader, without="d")
    world.in_flight.clear()
    node.flushed = added - 1
    lose(node, 9)
    assert (node.log.let_gone, node.consensus.health) == ([], LOST)
    world.now += world.settings.election_ms_max
    node.consensus.tick()
    settle(world)
    assert (node.consensus.is_removed, node.consensus.health) == (True, "ok")
    assert node.log.let_gone


def test_a_deposed_leader_sends_no_removal_notice() -> None:
    """It never saw the entry that added the node, which has made promises since. Their remains must stay pinned."""
    world, former = started()
    for wanted in (Demote("c"), Promote("c")):
        change(world, former, wanted)
        settle(world)
        beat(world, former)
    assert former.consensus.configuration_index
    leader, node = world.nodes["b"], world.add_node("d")
    world.now += world.settings.election_ms_max + 1
    leader.consensus.tick()
    settle(world, 8, without="a")
    assert former.consensus.is_leader
    assert leader.consensus.is_ready
    flushed = len(node.state)
    outcomes = change(world, leader, AddLearner("d", "host", 7071))
    settle(world, without="a")
    beat(world, leader, without="a")
    change(world, leader, Promote(f"d+{outcomes[0].index}"))
    settle(world, without="a")
    beat(world, leader, without="a")
    assert f"d+{outcomes[0].index}" in leader.consensus.configuration.voter_names
    node.flushed = flushed
    lose(node, 9)
    former.consensus.received("d", AppendReply(0, 0, 0, 0, rejoin_storage_id=9))
    # No tick, because check-quorum would make it step down.
    former.sync()
    world.deliver(lambda s, t, m: {s[:1], t[:1]} == {"a", "d"})
    assert former.consensus.is_leader
    assert [m for s, t, m in world.sent if s[:1] == "a" and t[:1] == "d" and isinstance(m, RemovalNotice)] == []
    assert (node.consensus.is_removed, node.consensus.health, node.log.let_gone) == (False, LOST, [])
    # After the deposed leader steps down, the real leader re-adds the node under its storage ID.
    world.in_flight.clear()
    regained(world, leader, node)
    assert node.log.let_gone


@pytest.mark.parametrize("is_to_its_former_id", [True, False])
def test_a_removal_notice_that_arrives_after_a_rejoin_is_ignored(is_to_its_former_id: bool) -> None:
    """Otherwise it would vote but never campaign, and with few other voters no leader could be elected."""
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 9)
    regained(world, leader, node)
    node.alive = False
    former = node.consensus.member
    removed = change(world, leader, Remove(former))
    settle(world, without="c")
    beat(world, leader, without="c")
    change(world, leader, AddLearner("c", "", 0))
    settle(world, without="c")
    beat(world, leader, without="c")
    world.in_flight.clear()
    node.alive = True
    # It has rejoined and heard from the leader. Only now does the notice from its removal arrive.
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=9))
    settle(world, without="c")
    place = leader.consensus.configuration.place_on("c")
    assert place is not None
    world.in_flight.clear()
    node.consensus.received("a", AppendEntries(leader.consensus.term, 1, 0, 0, 0), f"{place.member}@9")
    said_to = former if is_to_its_former_id else f"c+{removed[0].index}"
    notice = RemovalNotice(leader.consensus.term, leader.consensus.configuration_index)
    node.consensus.received("a", notice, f"{said_to}@9")
    assert (node.consensus.member, node.consensus.is_removed) == (place.member, False)
    beat(world, leader, 6)
    assert change(world, leader, Promote(place.member)) == []
    regained(world, leader, node, 3)
    assert not node.consensus.is_removed


def test_a_partitioned_learner_forgets_its_leader() -> None:
    world, leader, node, _ = with_learner()
    assert node.consensus.leader == "a"
    beat(world, leader, 2 * world.settings.election_ms_max // world.settings.heartbeat_ms, without="d")
    node.consensus.tick()
    assert node.consensus.leader == ""
    beat(world, leader)
    assert node.consensus.leader == "a"


def half_given(*, is_removed: bool) -> tuple[World, Node, Node]:
    """Return a node that received a shard's first entries, restarted, and may have been removed meanwhile."""
    world, leader = started()
    node = world.add_node("d")
    change(world, leader, AddLearner("d", "host", 7071))
    settle(world, without="d")
    member = leader.consensus.configuration.member_on("d")
    entries = tuple(LogEntry(term, payload) for term, payload in leader.state[:3])
    node.consensus.received("a", AppendEntries(leader.consensus.term, 1, 0, 0, 3, entries), member)
    node.sync()
    node.crash()
    if is_removed:
        change(world, leader, Remove(member))
        settle(world, without="d")
        beat(world, leader, without="d")
    world.in_flight.clear()
    node.start()
    assert (node.consensus.member, node.consensus.last_index) == ("", 3)
    return world, leader, node


def test_a_node_removed_before_it_knew_its_id_is_notified_and_gives_up_its_replica() -> None:
    world, _, node = half_given(is_removed=True)
    for _ in range(3):
        world.now += world.settings.election_ms_max
        node.consensus.tick()
        settle(world)
    assert (node.consensus.is_removed, node.consensus.is_left_over) == (True, True)
    node.discard_replica()
    node.sync()
    world.sent.clear()
    world.now += world.settings.election_ms_max
    node.consensus.tick()
    assert [message for source, _, message in world.sent if source == "d"] == []


def test_a_member_that_does_not_know_its_id_yet_gets_no_removal_notice() -> None:
    world, leader, node = half_given(is_removed=False)
    for _ in range(3):
        world.now += world.settings.election_ms_max
        node.consensus.tick()
        settle(world)
        assert not node.consensus.is_removed
    beat(world, leader, 12)
    assert node.consensus.member == leader.consensus.configuration.member_on("d")
    assert node.state == leader.state
