"""A member that lost durable state stops using its ID, and rejoins under a new one without an operator."""

import pytest

from tallymq.raftlog.membership import (
    AddLearner,
    ChangeRejection,
    Configuration,
    Demote,
    Place,
    Promote,
    Remove,
    Renew,
    changed,
    decode_configuration,
    encode_configuration,
    incarnation_of,
)
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, RemovalNotice, RequestVote
from tallymq.raftlog.raft.rejoin import LOST
from tests.raftlog.raft.world import Node, World
from tests.support.raftlog.membership import beat, change, lose, promises, regained, settle, started


def test_a_replica_that_lost_state_promises_nothing_and_sends_rejoin_requests() -> None:
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 0xFEED)
    world.sent.clear()
    assert node.consensus.member == ""
    assert node.consensus.health == LOST
    world.deliver(lambda s, t, m: t != "a")
    for _ in range(3):
        world.now += world.settings.election_ms_max
        node.consensus.tick()
        message = AppendEntries(leader.consensus.term, 1, 0, 0, 0, ())
        node.consensus.received("a", message, "c")
        node.consensus.received("b", RequestVote(99, 99, 98), "c")
        node.consensus.received("b", RequestVote(99, 99, 98, pre_vote=True), "c")
        node.sync()
    assert promises(world, "c") == []
    assert node.consensus.term < 99
    requests = [(t, m.rejoin_storage_id) for s, t, m in world.sent if s == "c" and isinstance(m, AppendReply)]
    assert set(requests) == {("a", 0xFEED), ("b", 0xFEED)}


def test_any_leader_readds_the_replica_and_promotes_it_once_caught_up() -> None:
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 0xFEED, applied=0)
    for _ in range(12):
        beat(world, leader)
        world.now += world.settings.election_ms_min
        node.consensus.tick()
        settle(world)
    place = leader.consensus.configuration.place_on("c")
    assert place is not None
    assert (place.storage_id, place.returning) == (0xFEED, False)
    assert place.member in leader.consensus.configuration.voter_names
    assert node.consensus.member == place.member != "c"
    assert node.consensus.health == "ok"
    assert node.state == leader.state
    # It counts again: together with the leader it is a quorum.
    world.block("b")
    world.propose(leader, b"two of three")
    settle(world, without="b")
    assert world.outcomes[b"two of three"]
    assert node.state == leader.state
    world.heal()
    # A restart restores its new ID.
    node.crash()
    node.start()
    assert node.consensus.member == place.member


def test_messages_to_a_former_id_do_not_restore_it() -> None:
    """This includes an ID that it does not remember. It may have made promises under that ID before the loss."""
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 0xFEED)
    message = AppendEntries(leader.consensus.term, 1, 0, 0, 0, ())
    for addressed in ("c", "c+4", "c+4@dead"):
        node.consensus.received("a", message, addressed)
        node.sync()
        assert node.consensus.member == ""
    node.consensus.received("a", message, "c+4@feed")
    assert node.consensus.member == "c+4"


def test_repeated_rejoin_requests_and_those_from_non_members_change_nothing() -> None:
    world, leader = started()
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=7))
    settle(world)
    beat(world, leader, without="c")
    index = leader.consensus.configuration_index
    for peer, storage_id in (("c", 7), ("z", 7), ("a", 7)):
        leader.consensus.received(peer, AppendReply(0, 0, 0, 0, rejoin_storage_id=storage_id))
        settle(world, without="cz")
        assert leader.consensus.configuration_index == index
    world.nodes["b"].consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=8))
    assert world.nodes["b"].consensus.last_index == leader.consensus.last_index
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=8))
    settle(world, without="cz")
    assert leader.consensus.configuration_index > index, "it lost its state again"


def test_a_rejoin_request_does_not_readd_a_removed_node() -> None:
    world, leader = started()
    change(world, leader, Remove("c"))
    settle(world)
    beat(world, leader)
    index = leader.consensus.last_index
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=7))
    assert leader.consensus.last_index == index


def test_no_node_rejoins_without_an_intact_quorum() -> None:
    world, leader = started()
    lose(world.nodes["b"], 1)
    lose(world.nodes["c"], 2)
    index = leader.consensus.last_index
    world.now += world.settings.election_ms_max + 1
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=2))
    assert leader.consensus.last_index == index
    leader.consensus.tick()
    assert not leader.consensus.is_leader
    for _ in range(5):
        world.now += world.settings.election_ms_max
        for node in world.nodes.values():
            node.consensus.tick()
        settle(world)
    assert world.leader() is None


def test_a_new_leader_completes_a_rejoin() -> None:
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 9)
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=9))
    settle(world, without="c")
    leader.alive = False
    leader.crash()
    leader.start()
    leader = world.elect("b")
    for _ in range(8):
        beat(world, leader)
        world.now += world.settings.election_ms_min
        node.consensus.tick()
        settle(world)
    place = leader.consensus.configuration.place_on("c")
    assert place is not None
    assert place.member in leader.consensus.configuration.voter_names
    assert node.state == leader.state


def test_a_node_that_rejoined_was_removed_and_is_readded_becomes_a_member() -> None:
    """The leader that adds it does not know its storage ID. The node reports it as soon as it is addressed."""
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 9)
    regained(world, leader, node)
    change(world, leader, Remove(node.consensus.member))
    settle(world)
    assert node.consensus.is_removed
    change(world, leader, AddLearner("c", "", 0))
    settle(world)
    beat(world, leader, 12)
    place = leader.consensus.configuration.place_on("c")
    assert place is not None
    assert (place.storage_id, node.consensus.member) == (9, place.member)
    assert not place.returning, "a rejoin does not promote a node that was no voter"
    change(world, leader, Promote(place.member))
    settle(world)
    regained(world, leader, node, 2)


def test_a_rejoin_by_a_deposed_leader_is_repeated_by_the_next() -> None:
    """The next leader may use a lower index. Both IDs have the same storage ID, whose state is intact."""
    world, leader = started("abcde")
    node = world.nodes["c"]
    lose(node, 9)
    # Partitioned together with the leader, whose entries are therefore not committed.
    for number in range(20):
        world.propose(leader, b"on its own %d" % number)
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=9))
    withdrawn = leader.consensus.configuration.member_on("c")
    settle(world, without="bde")
    beat(world, leader, without="bde")
    assert node.consensus.member == withdrawn
    assert node.consensus.configuration.member_on("c") == withdrawn
    world.in_flight.clear()
    leader.alive = False
    next_leader = world.elect("b")
    regained(world, next_leader, node)
    assert incarnation_of(node.consensus.member) < incarnation_of(withdrawn)


def test_a_leader_is_not_renamed_by_a_message_of_an_earlier_term() -> None:
    world, leader = started()
    lose(world.nodes["c"], 9)
    regained(world, leader, world.nodes["c"])
    node = world.elect("c")
    member = node.consensus.member
    world.sent.clear()
    node.consensus.received("a", AppendEntries(node.consensus.term - 1, 1, 0, 0, 0, ()), "c+999@9")
    assert (node.consensus.member, node.consensus.is_leader) == (member, True)
    assert world.sent == [], "a leader keeps one ID"


def test_a_member_id_is_accepted_only_with_its_storage_id() -> None:
    """Two entries at one index can assign the same ID: one for the node's current state, one for its lost state."""
    world, _ = started()
    node = world.nodes["c"]
    lose(node, 9)
    message = AppendEntries(node.consensus.term, 1, 0, 0, 0, ())
    node.consensus.received("a", message, "c+4@9")
    node.sync()
    world.sent.clear()
    for addressed in ("c+4", "c+4@8"):
        node.consensus.received("b", RequestVote(99, 99, 98), addressed)
        node.sync()
    assert promises(world, "c") == []
    assert node.consensus.term < 99


def test_a_leader_sends_no_removal_notice_to_its_own_former_id() -> None:
    """After a restart a leader reapplies unflushed entries, which can include the entry of its own rejoin."""
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 9)
    regained(world, leader, node)
    node.crash()
    node.start()
    assert node.consensus.applied_index < node.consensus.configuration_index
    world.sent.clear()
    world.elect("c")
    assert node.consensus.applied_index > node.consensus.configuration_index
    assert [(target, message) for _, target, message in world.sent if isinstance(message, RemovalNotice)] == []


def test_a_rejoining_node_ignores_a_removal_notice_to_its_former_id() -> None:
    """Every rejoin removes an ID and notifies it. The node that had that ID must keep sending requests."""
    world, _ = started()
    node = world.nodes["c"]
    lose(node, 9)
    for addressed in ("c", "c+4", "c+4@8"):
        node.consensus.received("a", RemovalNotice(node.consensus.term, 99), addressed)
    assert not node.consensus.is_removed
    assert node.consensus.health == LOST


def test_lost_state_stays_pinned_until_the_rejoin_commits() -> None:
    """Two members that lose state at once may be the only ones with an entry. Its bytes must stay on disk."""
    world, leader = started()
    node = world.nodes["c"]
    lose(node, 9)
    assert node.log.let_gone == []
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=9))
    beat(world, leader, without="b")
    assert node.consensus.member.startswith("c+")
    node.crash()
    node.start()
    assert node.consensus.member.startswith("c+")
    assert node.log.let_gone == [], "the entry that re-adds it is not committed yet"
    settle(world)
    beat(world, leader)
    assert node.log.let_gone


def test_a_rejoined_member_stays_bound_to_its_data_directory() -> None:
    now = Configuration((place("a"), place("c+3", directory=b"d" * 16)))
    found = changed(now, Renew("c+3", 5), 20)
    assert isinstance(found, Configuration)
    assert found.learners[0].directory == b"d" * 16


def place(member: str, **more: object) -> Place:
    return Place(member, member[0], "host", 1, **more)


def test_a_rejoin_removes_the_vote_and_assigns_a_new_id() -> None:
    now = Configuration((place("a"), place("b"), place("c+3")))
    found = changed(now, Renew("c+3", 5), 20)
    assert found == Configuration((place("a"), place("b")), (place("c+20", storage_id=5, returning=True),))
    assert isinstance(found, Configuration)
    assert decode_configuration(encode_configuration(found)) == found
    again = changed(found, Renew("c+20", 6), 25)
    assert again == Configuration((place("a"), place("b")), (place("c+25", storage_id=6, returning=True),))
    assert changed(found, Promote("c+20"), 21) == Configuration((place("a"), place("b"), place("c+20", storage_id=5)))
    listener = Configuration((place("a"),), (place("d+2"),))
    assert changed(listener, Renew("d+2", 4), 9) == Configuration((place("a"),), (place("d+9", storage_id=4),))
    demoted = changed(Configuration((place("a"), place("c+20", storage_id=5))), Demote("c+20"), 30)
    assert demoted == Configuration((place("a"),), (place("c+20", storage_id=5),)), (
        "an operator's demotion takes precedence"
    )
    assert changed(listener, Renew("a", 1), 9) is ChangeRejection.LAST_VOTER
    assert changed(listener, Renew("x", 1), 9) is ChangeRejection.NOT_A_MEMBER


@pytest.mark.long
@pytest.mark.parametrize("seed", range(40))
@pytest.mark.sample(3)
def test_state_loss_at_any_moment_violates_no_invariant(seed: int) -> None:
    """Virtual time, lost messages and power failures. At most one member at a time has lost state."""
    world = World("abcde" if seed % 3 == 0 else "abc", seed=seed)
    world.loss = 0.02
    forgotten: Node | None = None
    number = 0
    for step in range(60):
        leader = world.leader()
        if leader is not None:
            for _ in range(5):
                number += 1
                world.propose(leader, b"%d of seed %d" % (number, seed))
        world.run(world.chance.randint(50, 400))
        if forgotten is not None and forgotten.consensus.health == "ok":
            member = forgotten.consensus.member
            if member in forgotten.consensus.configuration.voter_names:
                forgotten = None
        if step % 4 == 0 and forgotten is None:
            forgotten = world.chance.choice(list(world.nodes.values()))
            lose(forgotten, 1000 + step)
        elif step % 7 == 0:
            node = world.chance.choice(list(world.nodes.values()))
            node.crash(chance=world.chance)
            node.start()
    world.loss = 0.0
    assert world.run(60_000, lambda: world.leader() is not None)
    world.run(10_000)
    world.check_all()
    assert len(world.acknowledged) > 20
    assert any(node.consensus.configuration_index for node in world.nodes.values())
