"""A member that lost part of what it had said says nothing under that name; it comes back as another, by itself."""

import pytest

from tallymq.raftlog.membership import (
    AddLearner,
    Configuration,
    Demote,
    Place,
    Promote,
    Refusal,
    Remove,
    Renew,
    changed,
    decode_configuration,
    encode_configuration,
    incarnation_of,
)
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, Message, RemovalNotice, RequestVote, VoteReply
from tallymq.raftlog.raft.rejoin import LOST
from tests.raftlog.raft.test_membership import beat, change, settle
from tests.raftlog.raft.world import SHARD, Node, World


def lose(node: Node, memory: int, applied: int | None = None) -> None:
    """The node ends; its next start finds its log damaged behind what is applied."""
    node.crash()
    if applied is not None:
        del node.state[applied:]
    node.world.forgotten[node.name].append(list(node.log.durable(SHARD).entries))
    node.log.lose(SHARD, len(node.state), memory)
    node.start()


def started(names: str = "abc", entries: int = 5) -> tuple[World, Node]:
    world = World(names, manual=True)
    leader = world.elect("a")
    for number in range(entries):
        world.propose(leader, b"entry %d" % number)
        settle(world)
    beat(world, leader)
    return world, leader


def promises(world: World, name: str) -> list[Message]:
    """Whatever others could build on: votes, and words on what is durable."""
    return [
        message
        for source, _, message in world.sent
        if source == name
        and (
            (isinstance(message, VoteReply) and message.granted) or (isinstance(message, AppendReply) and message.term)
        )
    ]


def test_what_forgot_its_promises_makes_none_and_asks_to_be_added_anew() -> None:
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
    pleas = [(t, m.rejoin_storage_id) for s, t, m in world.sent if s == "c" and isinstance(m, AppendReply)]
    assert set(pleas) == {("a", 0xFEED), ("b", 0xFEED)}


def test_it_is_added_anew_caught_up_and_made_a_voter_again_by_whoever_leads() -> None:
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
    assert (place.memory, place.returning) == (0xFEED, False)
    assert place.member in leader.consensus.configuration.voter_names
    assert node.consensus.member == place.member != "c"
    assert node.consensus.health == "ok"
    assert node.state == leader.state
    # It counts again: with the leader it is a majority.
    world.block("b")
    world.propose(leader, b"two of three")
    settle(world, without="b")
    assert world.outcomes[b"two of three"]
    assert node.state == leader.state
    world.heal()
    # And a restart finds what it is.
    node.crash()
    node.start()
    assert node.consensus.member == place.member


def test_words_to_what_it_was_before_do_not_bring_its_name_back() -> None:
    """Also under an id that it does not know it had: it may have promised things under it, before that was lost."""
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


def test_a_plea_that_is_answered_changes_nothing_more_and_strangers_get_nothing() -> None:
    world, leader = started()
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=7))
    settle(world)
    beat(world, leader, without="c")
    index = leader.consensus.configuration_index
    for peer, memory in (("c", 7), ("z", 7), ("a", 7)):
        leader.consensus.received(peer, AppendReply(0, 0, 0, 0, rejoin_storage_id=memory))
        settle(world, without="cz")
        assert leader.consensus.configuration_index == index
    world.nodes["b"].consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=8))
    assert world.nodes["b"].consensus.last_index == leader.consensus.last_index
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=8))
    settle(world, without="cz")
    assert leader.consensus.configuration_index > index, "it lost its memory once more"


def test_who_was_removed_is_not_added_by_asking() -> None:
    world, leader = started()
    change(world, leader, Remove("c"))
    settle(world)
    beat(world, leader)
    index = leader.consensus.last_index
    leader.consensus.received("c", AppendReply(0, 0, 0, 0, rejoin_storage_id=7))
    assert leader.consensus.last_index == index


def test_without_a_majority_that_remembers_nobody_is_added() -> None:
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


def test_a_new_leader_goes_on_where_the_old_one_was() -> None:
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


def regained(world: World, leader: Node, node: Node, rounds: int = 14) -> None:
    """Let time pass until the node counts again."""
    for _ in range(rounds):
        beat(world, leader)
        world.now += world.settings.election_ms_min
        node.consensus.tick()
        settle(world)
    assert node.consensus.member in leader.consensus.configuration.voter_names
    assert node.consensus.health == "ok"
    assert node.state == leader.state


def test_one_that_was_rebuilt_removed_and_added_again_is_heard() -> None:
    """Whoever adds it does not know that it lost something: it says so as soon as it is spoken to."""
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
    assert (place.memory, node.consensus.member) == (9, place.member)
    assert not place.returning, "nobody gives a vote that was not there"
    change(world, leader, Promote(place.member))
    settle(world)
    regained(world, leader, node, 2)


def test_renewed_by_a_leader_that_was_then_deposed_it_is_renewed_by_the_next() -> None:
    """Also where the next one does it at an earlier index: both ids are of one memory, and nothing of that is lost."""
    world, leader = started("abcde")
    node = world.nodes["c"]
    lose(node, 9)
    # Cut off with the leader: what it appends is on no majority.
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


def test_who_leads_is_not_renamed_by_what_an_earlier_term_says() -> None:
    world, leader = started()
    lose(world.nodes["c"], 9)
    regained(world, leader, world.nodes["c"])
    node = world.elect("c")
    member = node.consensus.member
    world.sent.clear()
    node.consensus.received("a", AppendEntries(node.consensus.term - 1, 1, 0, 0, 0, ()), "c+999@9")
    assert (node.consensus.member, node.consensus.is_leader) == (member, True)
    assert world.sent == [], "whoever leads speaks under one id"


def test_a_name_counts_only_with_its_memory() -> None:
    """Two entries of one index may add a node under one id: one for what it remembers, one for what it has lost."""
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


def test_a_leader_says_no_farewell_to_an_id_that_it_went_by_itself() -> None:
    """A node that starts applies what it had not flushed once it leads: among it the entry that renewed it."""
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


def test_a_farewell_to_a_former_id_is_none_to_who_waits_to_be_added() -> None:
    """Every renewal leaves an id out, which is told: the node that had it must go on asking."""
    world, _ = started()
    node = world.nodes["c"]
    lose(node, 9)
    for addressed in ("c", "c+4", "c+4@8"):
        node.consensus.received("a", RemovalNotice(node.consensus.term, 99), addressed)
    assert not node.consensus.is_removed
    assert node.consensus.health == LOST


def test_what_is_left_of_it_stays_until_a_majority_does_without() -> None:
    """Two that forget at once may be the only ones that had an entry: its bytes must not go with the files."""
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
    assert node.log.let_gone == [], "the entry that adds it is on no majority yet"
    settle(world)
    beat(world, leader)
    assert node.log.let_gone


def test_a_renewed_member_stays_bound_to_its_data_directory() -> None:
    now = Configuration((place("a"), place("c+3", directory=b"d" * 16)))
    found = changed(now, Renew("c+3", 5), 20)
    assert isinstance(found, Configuration)
    assert found.learners[0].directory == b"d" * 16


def place(member: str, **more: object) -> Place:
    return Place(member, member[0], "host", 1, **more)


def test_renewing_takes_the_vote_and_gives_an_id_of_its_own() -> None:
    now = Configuration((place("a"), place("b"), place("c+3")))
    found = changed(now, Renew("c+3", 5), 20)
    assert found == Configuration((place("a"), place("b")), (place("c+20", memory=5, returning=True),))
    assert isinstance(found, Configuration)
    assert decode_configuration(encode_configuration(found)) == found
    again = changed(found, Renew("c+20", 6), 25)
    assert again == Configuration((place("a"), place("b")), (place("c+25", memory=6, returning=True),))
    assert changed(found, Promote("c+20"), 21) == Configuration((place("a"), place("b"), place("c+20", memory=5)))
    listener = Configuration((place("a"),), (place("d+2"),))
    assert changed(listener, Renew("d+2", 4), 9) == Configuration((place("a"),), (place("d+9", memory=4),))
    demoted = changed(Configuration((place("a"), place("c+20", memory=5))), Demote("c+20"), 30)
    assert demoted == Configuration((place("a"),), (place("c+20", memory=5),)), "an operator's wish stands"
    assert changed(listener, Renew("a", 1), 9) is Refusal.LAST_VOTER
    assert changed(listener, Renew("x", 1), 9) is Refusal.NOT_A_MEMBER


@pytest.mark.parametrize("seed", [*range(3), *[pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 40)]])
def test_losses_at_any_moment_break_nothing(seed: int) -> None:
    """Virtual time, lost messages, power cuts; at most one member at a time has forgotten what it said."""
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
