"""A shard moves among five nodes. A removed node gives up its replica and its ID, and can be added again."""

import random

import pytest

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.membership import AddLearner, Demote, Promote, Remove, node_of
from tallymq.raftlog.node.placement import DesiredMembers, is_as_desired, next_change
from tallymq.raftlog.raft.messages import AppendEntries, RemovalNotice, RequestVote
from tallymq.raftlog.settings import Member
from tallymq.raftlog.wal.payloads import DISCARDED
from tests.raftlog.raft.world import SHARD, Node, World
from tests.support.raftlog.disturbances import disturb
from tests.support.raftlog.membership import beat, change, lose, promises, redone, regained, settle, started

pytestmark = pytest.mark.long


def step_toward(world: World, desired: set[str]) -> None:
    """Make the next change toward these members, if one is possible now."""
    leader = world.leader()
    if leader is None or leader.consensus.configuration_index > leader.consensus.applied_index:
        return
    consensus = leader.consensus
    configuration = consensus.configuration
    reachable = {
        node.name for node in world.nodes.values() if node.alive and (leader.name, node.name) not in world.blocked
    }
    change = next_change(
        configuration,
        {name: Member(name, "host", 1) for name in desired},
        DesiredMembers(frozenset(desired)),
        leader.name,
        lambda node: consensus.has_caught_up(configuration.member_on(node)),
        reachable,
    )
    if change is None:
        return
    if node_of(getattr(change, "member", "")) == leader.name:
        consensus.transfer(consensus.best_successor, lambda refusal: None)
    else:
        consensus.propose_configuration(change, lambda outcome: None)


def is_there(world: World, desired: set[str]) -> bool:
    """Return whether these are the members, all of them know it, and no other node has a replica."""
    leader = world.leader()
    if leader is None or not is_as_desired(leader.consensus.configuration, DesiredMembers(frozenset(desired))):
        return False
    return all(
        node.consensus.member in leader.consensus.configuration.voter_names
        if node.name in desired
        else node.consensus.is_removed and not node.consensus.is_left_over and not node.leaving
        for node in world.nodes.values()
    )


def moved(world: World, desired: set[str]) -> None:
    """Heal all faults, and wait until the shard is on the desired nodes."""
    for _ in range(2_000):
        step_toward(world, desired)
        if is_there(world, desired):
            return
        world.run(50)
    said = {node.name: (node.consensus.member, node.consensus.is_removed) for node in world.nodes.values()}
    raise AssertionError(f"seed {world.seed}: {desired} is not reached: {said}")


@pytest.mark.parametrize("seed", range(200))
@pytest.mark.sample(8)
def test_a_shard_that_moves_under_faults_loses_nothing_and_leaves_nothing_behind(seed: int) -> None:
    chance = random.Random(f"moves {seed}")
    world = World("abcde", seed=seed)
    world.copies_go = True
    number, next_fault = 0, world.now + 2_000
    desired = set("abc")
    for _ in range(12):
        end = world.now + chance.randint(500, 6_000)
        while world.now < end:
            number += 1
            leader = world.leader()
            if leader is not None:
                world.propose(leader, b"%d" % number)
            step_toward(world, desired)
            node = chance.choice(list(world.nodes.values()))
            if chance.random() < 0.1:
                node.flushed = len(node.state)
            may_drop = node.alive and not node.leaving and node.flushed > node.consensus.base_index
            if may_drop and chance.random() < 0.2:
                index = chance.randint(node.consensus.base_index + 1, node.flushed)
                node.drop_prefix(index, node.consensus.configuration_at(index))
            world.run(chance.randint(5, 120))
            if world.now >= next_fault:
                disturb(world, chance)
                next_fault = world.now + chance.randint(50, 2_500)
        desired = set(chance.sample("abcde", 3))
    world.loss = world.duplicates = world.slow_sync = 0.0
    world.delay_ms = (1, 5)
    for node in world.nodes.values():
        if not node.alive:
            node.start()
    world.heal()
    for _ in range(3):
        moved(world, desired)
        desired = set(chance.sample("abcde", 3))
    world.check_all()
    assert len(world.acknowledged) > 10
    storage_ids = [node.log.shard_state(SHARD).storage_id for node in world.nodes.values()]
    assert any(storage_id >= DISCARDED for storage_id in storage_ids)


def taken_away() -> tuple[World, Node, Node]:
    """Return a cluster of three in which one member was removed and notified."""
    world, leader = started()
    node = world.nodes["c"]
    change(world, leader, Remove("c"))
    settle(world)
    assert (node.consensus.is_removed, node.consensus.is_left_over) == (True, True)
    assert node.consensus.last_index
    return world, leader, node


def test_a_node_that_gave_up_its_replica_promises_nothing_and_can_be_readded() -> None:
    world, leader, node = taken_away()
    node.discard_replica()
    node.sync()
    assert (node.consensus.member, node.consensus.last_index, node.state) == ("", 0, [])
    for _ in range(2):
        assert (node.consensus.is_removed, node.consensus.is_left_over, node.consensus.health) == (True, False, "ok")
        world.sent.clear()
        for _ in range(3):
            world.now += world.settings.election_ms_max
            node.consensus.tick()
            node.consensus.received("b", RequestVote(99, 99, 98), "c")
            node.consensus.received("a", AppendEntries(99, 1, 0, 0, 0, ()), "c")
            node.sync()
        assert promises(world, "c") == []
        assert not [message for source, _, message in world.sent if source == "c" and message.term], "and requests none"
        node.crash()
        node.start()
    change(world, leader, AddLearner("c", "", 0))
    settle(world)
    for _ in range(12):
        beat(world, leader, 1)
        assert node.consensus.health == "ok", "nothing was damaged"
    place = leader.consensus.configuration.place_on("c")
    assert place is not None
    assert (place.storage_id, node.consensus.member) == (node.log.shard_state(SHARD).storage_id, place.member)
    assert node.state == leader.state
    assert not node.consensus.is_removed


def test_a_node_giving_up_its_replica_acknowledges_nothing() -> None:
    """Otherwise it would be counted for entries that it is about to delete."""
    world, leader, node = taken_away()
    node.discard_replica()
    world.sent.clear()
    change(world, leader, AddLearner("c", "", 0))
    for _ in range(4):
        world.deliver()
        leader.sync()
        world.nodes["b"].sync()
        world.now += world.settings.heartbeat_ms
        leader.consensus.tick()
    assert [target for _, target, _ in world.sent if target.startswith("c+")]
    assert not [message for source, _, message in world.sent if node_of(source) == "c"]
    node.sync()
    beat(world, leader, 12)
    assert node.state == leader.state


def test_a_removed_node_is_notified_even_if_all_members_it_knew_have_left() -> None:
    """The leader is none of the voters that it knows. Until notified, it would consider itself a member."""
    world = World("abc", seed=5)
    for name in "de":
        world.add_node(name)
    world.copies_go = True
    assert world.run(10_000, lambda: world.leader() is not None)
    for number in range(10):
        world.run(50)
        leader = world.leader()
        assert leader is not None
        world.propose(leader, b"%d" % number)
    node = world.nodes["a"]
    node.crash()
    for _ in range(400):
        step_toward(world, {"d", "e"})
        world.run(50)
    leader = world.leader()
    assert leader is not None
    assert is_as_desired(leader.consensus.configuration, DesiredMembers(frozenset("de")))
    node.start()
    assert node.consensus.member == "a"
    assert world.run(10_000, lambda: node.consensus.is_removed and not node.consensus.is_left_over and not node.leaving)
    assert node.log.shard_state(SHARD).last_index == 0


def test_an_uncommitted_configuration_does_not_block_a_removal_notice() -> None:
    world, former = started()
    for number in range(20):
        world.propose(former, b"nobody else hears %d" % number)
    change(world, former, AddLearner("x", "", 0))
    former.sync()
    former.alive = False
    world.in_flight.clear()
    leader = world.nodes["b"]
    world.now += world.settings.election_ms_max + 1
    leader.consensus.tick()
    settle(world, 8, without="a")
    change(world, leader, Remove("a"))
    settle(world, without="a")
    removed_at, term = leader.consensus.configuration_index, leader.consensus.term
    assert 0 < removed_at < former.consensus.configuration_index
    former.consensus.received("b", RemovalNotice(term, removed_at), "a")
    assert former.consensus.is_removed


@pytest.mark.parametrize("is_entry_there", [True, False])
def test_a_node_added_by_a_truncated_entry_is_notified_of_its_removal(is_entry_there: bool) -> None:
    """Its ID comes from a later entry than the next leader has, so it could come from an unknown leader."""
    world, leader, node, withdrawn, _ = redone(is_entry_there=is_entry_there)
    change(world, leader, Remove("a"))
    settle(world, without="a")
    assert 0 < leader.consensus.configuration_index < int(withdrawn[2:])
    assert (node.consensus.member, node.consensus.is_removed) == (withdrawn, False)
    for _ in range(20):
        beat(world, leader, 1, without="a")
        node.consensus.tick()
    assert node.consensus.is_removed


@pytest.mark.parametrize("is_entry_there", [True, False])
def test_a_removed_id_from_a_truncated_entry_can_be_assigned_again(is_entry_there: bool) -> None:
    """Otherwise it would vote but never campaign. A removed ID returns only if its entry was truncated."""
    world, leader, node, withdrawn, _ = redone(is_entry_there=is_entry_there)
    change(world, leader, Remove("a"))
    settle(world, without="a")
    for _ in range(20):
        beat(world, leader, 1, without="a")
        node.consensus.tick()
    assert node.consensus.is_removed
    node.consensus.rebase()
    while leader.consensus.last_index + 1 < int(withdrawn[2:]):
        world.propose(leader, b"on")
        settle(world, without="a")
    change(world, leader, AddLearner("d", "host", 7071))
    settle(world, without="a")
    beat(world, leader, 6, without="a")
    change(world, leader, Promote(withdrawn))
    settle(world, without="a")
    assert (node.consensus.member, node.consensus.is_removed, node.state) == (withdrawn, False, leader.state)
    assert world.elect("d") is node


def test_a_late_message_to_a_truncated_id_does_not_undo_a_removal() -> None:
    """Otherwise the node would have no ID, not know of its removal, never ask, and keep its replica."""
    world, leader, node, withdrawn, _ = redone(is_entry_there=False)
    change(world, leader, Remove("a"))
    settle(world, without="a")
    for _ in range(20):
        beat(world, leader, 1, without="a")
        node.consensus.tick()
    assert (node.consensus.member, node.consensus.is_removed) == ("", True)
    node.consensus.received("a", AppendEntries(node.consensus.term - 1, 1, 0, 0, 0), withdrawn)
    assert (node.consensus.member, node.consensus.is_removed) == ("", True)


def test_a_removal_notice_is_accepted_only_from_a_possible_leader() -> None:
    """Otherwise a single frame could delete a replica."""
    world, _ = started()
    node = world.nodes["c"]
    world.now += 2 * world.settings.election_ms_max
    for said_to in ("c+7", "c"):
        node.consensus.received("x", RemovalNotice(1 << 20, 7), said_to)
    assert not node.consensus.is_removed


@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_removal_notice_does_not_crash_a_node_whose_store_lost_an_entry_location(
    is_earlier: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The damage affects one shard's log, and may be why that shard stopped. The other shards continue."""
    world, leader = started()
    node = world.nodes["c"]
    change(world, leader, Demote("b"))
    settle(world)
    beat(world, leader)
    newest = node.consensus.configuration_index
    assert newest
    world.propose(leader, b"behind it")
    settle(world)

    def lost(shard: int, index: int) -> int:
        raise BodyDamaged(f"the store does not know where entry {index} of shard {shard} is")

    monkeypatch.setattr(node.log, "term_at", lost)
    node.consensus.received("a", RemovalNotice(leader.consensus.term, newest - is_earlier), "c")
    assert (node.consensus.is_removed, node.consensus.health == "ok") == (not is_earlier, not is_earlier)


def test_a_late_removal_notice_is_ignored_by_a_node_with_a_later_leaders_configuration() -> None:
    world, _ = started()
    leader, node = world.elect("b"), world.nodes["c"]
    change(world, leader, Demote("a"))
    settle(world)
    beat(world, leader)
    node.flushed = len(node.state)
    lose(node, 9)
    assert node.consensus.configuration_index == node.consensus.last_index
    node.consensus.received("a", RemovalNotice(leader.consensus.term - 1, 3), "c+2@9")
    assert not node.consensus.is_removed


def test_a_readded_node_gets_no_removal_notice_for_its_former_id() -> None:
    """Otherwise it would give up its replica and be sent all of it again."""
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 9)
    regained(world, leader, node)
    former = node.consensus.member
    change(world, leader, Remove(former))
    settle(world, without="c")
    change(world, leader, AddLearner("c", "", 0))
    settle(world, without="c")
    world.in_flight.clear()
    world.now += 2 * world.settings.election_ms_max
    leader.consensus._raft.tracker.progress["b"].last_contact_ms = world.now
    node.consensus.tick()
    node.sync()
    assert [m for s, t, m in world.in_flight if s == former and isinstance(m, RequestVote)]
    settle(world)
    assert (node.consensus.member, node.consensus.is_removed) != (former, True)
    beat(world, leader, 6)
    assert change(world, leader, Promote(leader.consensus.configuration.member_on("c"))) == []
    regained(world, leader, node, 3)
    assert not node.consensus.is_removed


def test_a_late_removal_notice_does_not_remove_a_readded_node() -> None:
    """Otherwise it would delete entries that a quorum depends on."""
    world, leader = started()
    node = world.nodes["c"]
    change(world, leader, Remove("b"))
    settle(world)
    index, term = leader.consensus.configuration_index, leader.consensus.term
    assert index

    def says(said_in: int) -> bool:
        node.consensus.received("a", RemovalNotice(said_in, index), f"c+{index}")
        return node.consensus.is_removed

    assert not says(term), "a leader is active"
    world.elect("a")
    assert leader.consensus.term > term
    world.now += 2 * world.settings.election_ms_max
    assert not says(term), "it has heard from a later leader"
    assert says(leader.consensus.term)
