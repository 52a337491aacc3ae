"""A shard that moves among five nodes: who is out gives its copy up, is nobody from then on, and may come back."""

import random

import pytest

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.membership import AddLearner, Demote, Promote, Remove, node_of
from tallymq.raftlog.payloads import GIVEN_UP
from tallymq.raftlog.placement import Wished, is_as_wished, next_change
from tallymq.raftlog.raft.messages import AppendEntries, RemovalNotice, RequestVote
from tallymq.raftlog.settings import Member
from tests.raftlog.raft.test_added_again import redone
from tests.raftlog.raft.test_membership import beat, change, settle
from tests.raftlog.raft.test_rejoin import lose, promises, regained, started
from tests.raftlog.raft.test_safety import disturb
from tests.raftlog.raft.world import SHARD, Node, World


def wish(world: World, wished: set[str]) -> None:
    """Take the next step towards these members, if there is one now."""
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
        {name: Member(name, "host", 1) for name in wished},
        Wished(frozenset(wished)),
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


def is_there(world: World, wished: set[str]) -> bool:
    """Whether the members are those wished, all know it, and nobody else has anything of the shard."""
    leader = world.leader()
    if leader is None or not is_as_wished(leader.consensus.configuration, Wished(frozenset(wished))):
        return False
    return all(
        node.consensus.member in leader.consensus.configuration.voter_names
        if node.name in wished
        else node.consensus.is_removed and not node.consensus.is_left_over and not node.leaving
        for node in world.nodes.values()
    )


def moved(world: World, wished: set[str]) -> None:
    """Everything works: the shard comes to be where it is wished."""
    for _ in range(2_000):
        wish(world, wished)
        if is_there(world, wished):
            return
        world.run(50)
    said = {node.name: (node.consensus.member, node.consensus.is_removed) for node in world.nodes.values()}
    raise AssertionError(f"seed {world.seed}: {wished} is not reached: {said}")


@pytest.mark.parametrize("seed", [*range(12), *[pytest.param(seed, marks=pytest.mark.long) for seed in range(12, 200)]])
def test_a_shard_that_moves_under_faults_loses_nothing_and_leaves_nothing_behind(seed: int) -> None:
    chance = random.Random(f"moves {seed}")
    world = World("abcde", seed=seed)
    world.copies_go = True
    number, next_fault = 0, world.now + 2_000
    wished = set("abc")
    for _ in range(12):
        end = world.now + chance.randint(500, 6_000)
        while world.now < end:
            number += 1
            leader = world.leader()
            if leader is not None:
                world.propose(leader, b"%d" % number)
            wish(world, wished)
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
        wished = set(chance.sample("abcde", 3))
    world.loss = world.duplicates = world.slow_sync = 0.0
    world.delay_ms = (1, 5)
    for node in world.nodes.values():
        if not node.alive:
            node.start()
    world.heal()
    for _ in range(3):
        moved(world, wished)
        wished = set(chance.sample("abcde", 3))
    world.check_all()
    assert len(world.acknowledged) > 10
    memories = [node.log.shard_state(SHARD).memory for node in world.nodes.values()]
    assert any(memory >= GIVEN_UP for memory in memories)


def taken_away() -> tuple[World, Node, Node]:
    """Of three members one was removed, and was told so."""
    world, leader = started()
    node = world.nodes["c"]
    change(world, leader, Remove("c"))
    settle(world)
    assert (node.consensus.is_removed, node.consensus.is_left_over) == (True, True)
    assert node.consensus.last_index
    return world, leader, node


def test_who_gave_its_copy_up_promises_nothing_and_comes_back_when_it_is_added() -> None:
    world, leader, node = taken_away()
    node.give_up()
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
        assert not [message for source, _, message in world.sent if source == "c" and message.term], "nor asks it"
        node.crash()
        node.start()
    change(world, leader, AddLearner("c", "", 0))
    settle(world)
    for _ in range(12):
        beat(world, leader, 1)
        assert node.consensus.health == "ok", "nothing was damaged"
    place = leader.consensus.configuration.place_on("c")
    assert place is not None
    assert (place.memory, node.consensus.member) == (node.log.shard_state(SHARD).memory, place.member)
    assert node.state == leader.state
    assert not node.consensus.is_removed


def test_while_it_gives_its_copy_up_a_node_says_nothing_of_what_it_had() -> None:
    """It would be counted for entries that it does not have a moment later."""
    world, leader, node = taken_away()
    node.give_up()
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


def test_who_was_away_when_all_it_knew_left_too_hears_that_it_is_out() -> None:
    """Who leads by then is none of those to ask for votes; before it knows it would pass for a member."""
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
        wish(world, {"d", "e"})
        world.run(50)
    leader = world.leader()
    assert leader is not None
    assert is_as_wished(leader.consensus.configuration, Wished(frozenset("de")))
    node.start()
    assert node.consensus.member == "a"
    assert world.run(10_000, lambda: node.consensus.is_removed and not node.consensus.is_left_over and not node.leaving)
    assert node.log.shard_state(SHARD).last_index == 0


def test_a_configuration_that_is_withdrawn_does_not_keep_a_node_from_hearing_that_it_is_out() -> None:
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
def test_who_was_added_by_an_entry_that_is_withdrawn_hears_that_it_is_out(is_entry_there: bool) -> None:
    """Its id is of a later entry than the next leader has: it might be of a leader that this one does not know of."""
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
def test_told_out_under_an_id_that_was_withdrawn_it_may_be_given_the_same_one(is_entry_there: bool) -> None:
    """It would count, and never stand for election: an id that is out comes again only where its entry never was."""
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


def test_a_late_word_to_an_id_that_was_withdrawn_does_not_bring_back_who_is_out() -> None:
    """It would be nobody, and not know that it is out: it asks nobody, and its copy stays."""
    world, leader, node, withdrawn, _ = redone(is_entry_there=False)
    change(world, leader, Remove("a"))
    settle(world, without="a")
    for _ in range(20):
        beat(world, leader, 1, without="a")
        node.consensus.tick()
    assert (node.consensus.member, node.consensus.is_removed) == ("", True)
    node.consensus.received("a", AppendEntries(node.consensus.term - 1, 1, 0, 0, 0), withdrawn)
    assert (node.consensus.member, node.consensus.is_removed) == ("", True)


def test_a_farewell_counts_only_from_who_could_lead() -> None:
    """One frame would be enough to delete a copy."""
    world, _ = started()
    node = world.nodes["c"]
    world.now += 2 * world.settings.election_ms_max
    for said_to in ("c+7", "c"):
        node.consensus.received("x", RemovalNotice(1 << 20, 7), said_to)
    assert not node.consensus.is_removed


@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_farewell_does_not_end_the_node_where_the_store_has_lost_an_entrys_place(
    is_earlier: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is one shard's log, and may be the very reason why that has stopped. Its other shards go on."""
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


def test_a_late_farewell_does_not_put_out_who_waits_and_knows_a_later_leaders_members() -> None:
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


def test_who_is_a_member_again_is_not_told_out_under_its_former_id() -> None:
    """It would give up what it has, and be sent all of it anew."""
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
    leader.consensus._raft.tracker.progress["b"].heard_ms = world.now
    node.consensus.tick()
    node.sync()
    assert [m for s, t, m in world.in_flight if s == former and isinstance(m, RequestVote)]
    settle(world)
    assert (node.consensus.member, node.consensus.is_removed) != (former, True)
    beat(world, leader, 6)
    assert change(world, leader, Promote(leader.consensus.configuration.member_on("c"))) == []
    regained(world, leader, node, 3)
    assert not node.consensus.is_removed


def test_a_farewell_that_comes_late_does_not_put_out_who_was_added_again() -> None:
    """Others count on what it has: it would forget that."""
    world, leader = started()
    node = world.nodes["c"]
    change(world, leader, Remove("b"))
    settle(world)
    index, term = leader.consensus.configuration_index, leader.consensus.term
    assert index

    def says(said_in: int) -> bool:
        node.consensus.received("a", RemovalNotice(said_in, index), f"c+{index}")
        return node.consensus.is_removed

    assert not says(term), "it hears a leader"
    world.elect("a")
    assert leader.consensus.term > term
    world.now += 2 * world.settings.election_ms_max
    assert not says(term), "it heard a later one"
    assert says(leader.consensus.term)
