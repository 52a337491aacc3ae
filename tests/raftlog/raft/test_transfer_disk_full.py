"""A leader with a full disk transfers to a voter with free space, and leadership does not flap."""

import random
from dataclasses import replace

import pytest

from tallymq.proto import raft_pb2
from tallymq.raftlog.membership import AddLearner
from tallymq.raftlog.raft.consensus import ProposalKind, Space
from tallymq.raftlog.raft.messages import AppendReply, RequestVote, TimeoutNow
from tallymq.raftlog.transport.codec import decode_addressed, encode_message
from tests.raftlog.raft.world import SETTINGS, World
from tests.support.raftlog.leadership import ELECTION_MS, LONG_MS, leader_of, leads, ready
from tests.support.raftlog.membership import beat, change, settle

pytestmark = pytest.mark.sample(1, rest="long")


def set_space(world: World, names: str, space: Space) -> None:
    for name in names:
        world.nodes[name].consensus.set_space(space)


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.sample(2, rest="long")
def test_a_leader_with_a_full_disk_transfers_to_a_voter_with_space(seed: int) -> None:
    world = ready(seed=seed)
    first = leader_of(world)
    terms = world.nodes[first].consensus.term
    outcomes = world.propose(world.nodes[first], b"asked before")
    full = random.Random(seed).choice(sorted(set("abc") - {first}))
    (other,) = set("abc") - {first, full}
    set_space(world, full, Space.SCARCE)
    world.run(3 * SETTINGS.heartbeat_ms)
    set_space(world, first, Space.SCARCE)
    assert world.run(ELECTION_MS, lambda: leads(world, other))
    assert [outcome.kind for outcome in outcomes] == [ProposalKind.APPLIED]
    assert world.nodes[other].consensus.term == terms + 1, "it was a transfer: no election timeout passed"
    world.run(LONG_MS)
    assert (leader_of(world), world.nodes[other].consensus.term) == (other, terms + 1)


def test_the_leader_stays_if_all_disks_are_full() -> None:
    world = ready()
    first, term = leader_of(world), world.nodes[leader_of(world)].consensus.term
    set_space(world, "".join(set("abc") - {first}), Space.SCARCE)
    world.run(3 * SETTINGS.heartbeat_ms)
    set_space(world, first, Space.SCARCE)
    world.run(LONG_MS)
    assert (leader_of(world), world.nodes[first].consensus.term) == (first, term)
    assert not [message for _, _, message in world.sent if isinstance(message, TimeoutNow)]
    read: list[object] = []
    world.nodes[first].consensus.read_index(read.append)
    assert world.run(ELECTION_MS, lambda: bool(read))
    assert not world.nodes[first].consensus.is_transferring


@pytest.mark.long
def test_a_node_that_just_regained_space_keeps_its_leadership_and_is_not_offered_more() -> None:
    world = ready()
    first = leader_of(world)
    others = "".join(sorted(set("abc") - {first}))
    set_space(world, others, Space.REGAINED)
    world.run(3 * SETTINGS.heartbeat_ms)
    set_space(world, first, Space.SCARCE)
    world.run(LONG_MS)
    assert leader_of(world) == first
    set_space(world, first, Space.REGAINED)
    set_space(world, others, Space.ENOUGH)
    world.run(LONG_MS)
    assert leader_of(world) == first


@pytest.mark.parametrize("full", ["b", "bc", "abc"])
@pytest.mark.parametrize("seed", range(8))
def test_a_node_with_a_full_disk_lets_the_others_campaign_first(full: str, seed: int) -> None:
    world = World("abc", seed)
    set_space(world, full, Space.SCARCE)
    assert world.run(10 * ELECTION_MS, lambda: world.leader() is not None)
    assert full == "abc" or leader_of(world) not in full
    asked = [source for source, _, message in world.sent if isinstance(message, RequestVote)]
    assert full == "abc" or asked[0] not in full


def test_a_node_with_a_full_disk_leads_if_the_others_lack_its_entries() -> None:
    """A leader with a full disk is better than none. Once another voter has caught up, that one leads."""
    world = ready()
    first = leader_of(world)
    others = "".join(sorted(set("abc") - {first}))
    world.nodes[others[1]].crash()
    outcomes = world.propose(world.nodes[first], b"both have it")
    assert world.run(ELECTION_MS, lambda: bool(outcomes))
    world.nodes[others[0]].crash()
    world.nodes[others[1]].start()
    set_space(world, first, Space.SCARCE)
    world.block(others[1])
    world.run(4 * ELECTION_MS)
    assert world.leader() is None
    world.heal()
    assert world.run(20 * ELECTION_MS, lambda: leads(world, others[1]))
    assert world.acknowledged


def test_a_leader_that_cannot_sync_still_transfers() -> None:
    """It sent entries that it could not sync itself, and they are committed. Their callers get an unknown outcome."""
    world = World("abc", manual=True)
    leader = world.elect("a")
    for _ in range(4):
        world.deliver()
        for node in world.nodes.values():
            node.sync()
    outcomes = world.propose(leader, b"not stored here")
    leader.consensus.set_space(Space.SCARCE)
    for _ in range(2 * ELECTION_MS // SETTINGS.heartbeat_ms):
        world.now += SETTINGS.heartbeat_ms
        for node in world.nodes.values():
            if node is not leader:
                node.sync()
            node.consensus.tick()
        world.deliver()
    assert [outcome.kind for outcome in outcomes] == [ProposalKind.UNKNOWN]
    assert leader.consensus.leader in ("", "b", "c")
    (now_leading,) = [node for node in world.nodes.values() if node.consensus.is_ready]
    assert now_leading is not leader
    assert b"not stored here" in [payload for _, payload in now_leading.state]


def test_a_stopping_leader_prefers_a_caught_up_target_with_space() -> None:
    world = ready()
    first = world.nodes[leader_of(world)]
    others = sorted(set("abc") - {first.name})
    for full in others:
        set_space(world, "abc", Space.ENOUGH)
        set_space(world, full, Space.SCARCE)
        world.run(3 * SETTINGS.heartbeat_ms)
        assert first.consensus.best_successor in set(others) - {full}
        assert {copy.member for copy in first.consensus.peer_progress() if copy.lacks_space} == {full}


def test_the_lacks_space_field_is_compatible_with_earlier_versions() -> None:
    """The field was added later. A reply without it does not mean a full disk."""
    full = AppendReply(3, 4, 9, 8, 0, 1_700_000_000_000, lacks_space=True)
    frame = b"".join(encode_message(1, full))
    assert decode_addressed(frame)[:2] == (1, full)
    parsed = raft_pb2.Message.FromString(frame[4:])
    parsed.append_reply.ClearField("lacks_space")
    plain = AppendReply(3, 4, 9, 8, 0, 1_700_000_000_000)
    earlier = b"".join(encode_message(1, plain))
    assert parsed.SerializeToString() == earlier[4:], "apart from the field, the bytes are those of the earlier version"
    assert decode_addressed(earlier)[:2] == (1, plain)
    # A version without field 8 sees the same message, and skips the unknown field at its end.
    append_reply, lacks_space = parsed.append_reply.SerializeToString(), b"\x40\x01"
    assert full_reply(frame) == append_reply + lacks_space


def full_reply(frame: bytes) -> bytes:
    return raft_pb2.Message.FromString(frame[4:]).append_reply.SerializeToString()


@pytest.mark.parametrize("by_snapshot", [False, True])
@pytest.mark.parametrize("awaits_space", [True, False])
def test_a_new_replica_gets_entries_once_its_disk_has_space(awaits_space: bool, by_snapshot: bool) -> None:
    """The replica's own node decides whether a snapshot fits."""
    world = World("abc", manual=True, settings=replace(SETTINGS, awaits_space=awaits_space))
    leader = world.elect("a")
    for number in range(5):
        world.propose(leader, b"entry %d" % number)
        settle(world)
    if by_snapshot:
        leader.flushed = len(leader.state)
        leader.drop_prefix(leader.flushed)
    node = world.add_node("d")
    node.consensus.set_space(Space.SCARCE)
    change(world, leader, AddLearner("d", "host", 7071))

    def has_begun() -> bool:
        beat(world, leader, 6)
        return bool(leader.behind) if by_snapshot else node.consensus.last_index > 0

    assert has_begun() == (by_snapshot or not awaits_space)
    node.consensus.set_space(Space.ENOUGH)
    assert has_begun()
    if not by_snapshot:
        # It may soon be a voter, and other replicas are removed in its favour.
        node.consensus.set_space(Space.SCARCE)
        beat(world, leader)
        world.propose(leader, b"one more")
        beat(world, leader)
        assert node.state == leader.state
