"""No message from a peer can crash a node. At worst it stops the shard that it is addressed to."""

from random import Random

import pytest

from tallymq.proto import raft_pb2
from tallymq.raftlog.membership import Place, encode_configuration, initial_configuration, node_of
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, LogEntry, VoteReply
from tallymq.raftlog.transport.codec import LENGTH, DecodeError, decode_addressed
from tests.raftlog.raft.world import SHARD, World

PEER = "c"
NUMBERS = (0, 0, 1, 1, 2, 2, 3, 4, 9, 1 << 32, (1 << 63) - 1)
MEMBERS = ("", "", "", "a", "b", "c", "b+2", "c+2", "c+3", "b+9", "b@zz", "b@7")
PAYLOADS = (
    b"",
    b"x",
    encode_configuration(initial_configuration(tuple(Place(name, name, "host", 7071) for name in "ac"))),
)
MESSAGES = 15
"""Messages sent in a row to the same nodes."""


def led_world() -> World:
    """Node a leads in term 1 and b has its entries. The test plays the third node."""
    world = World("abc", manual=True)
    # The leader commit that the fake peer claims is not checked.
    world.check_applied = lambda *entry: None  # type: ignore[method-assign]
    leader, follower = world.nodes["a"], world.nodes["b"]
    world.now += world.settings.election_ms_max + 1
    leader.consensus.tick()
    for is_pre_vote in (True, False):
        leader.consensus.received("b", VoteReply(1, granted=True, pre_vote=is_pre_vote))
        leader.sync()
    leader.consensus.propose([b"first"], lambda outcome: None)
    leader.sync()
    entries = tuple(LogEntry(term, payload) for term, payload in leader.log.shard_state(SHARD).entries)
    follower.consensus.received("a", AppendEntries(1, 1, 0, 0, 1, entries))
    follower.sync()
    leader.consensus.received("b", AppendReply(1, 1, len(entries), len(entries)))
    assert leader.consensus.is_ready
    assert follower.consensus.last_index == len(entries)
    return world


def any_message(chance: Random) -> bytes:
    """Return a frame in which every field has a value that could matter."""
    message = raft_pb2.Message(format_version=1, shard=SHARD)
    message.from_member, message.to_member = chance.choice(MEMBERS), chance.choice(MEMBERS)
    message.to_storage_id = chance.choice((0, 0, 0, 7))
    kind = chance.choice(raft_pb2.Message.DESCRIPTOR.oneofs_by_name["kind"].fields)
    part = getattr(message, kind.name)
    part.SetInParent()
    for field in kind.message_type.fields:
        if not field.is_repeated:
            is_flag = field.type == field.TYPE_BOOL
            setattr(part, field.name, chance.random() < 0.5 if is_flag else chance.choice(NUMBERS))
    payloads: list[bytes] = []
    if kind.name == "append_entries":
        payloads = [chance.choice(PAYLOADS) for _ in range(chance.choice((0, 1, 2)))]
        part.entry_terms.extend(sorted(chance.choice(NUMBERS) for _ in payloads))
        part.entry_lengths.extend(map(len, payloads))
    header = message.SerializeToString()
    return LENGTH.pack(len(header)) + header + b"".join(payloads)


@pytest.mark.parametrize("seed", range(40))
@pytest.mark.sample(10, rest="long")
def test_no_peer_message_crashes_a_node(seed: int) -> None:
    chance, world, heard = Random(seed), led_world(), 0
    while heard < MESSAGES:
        try:
            _, message, member, to_member = decode_addressed(any_message(chance))
        except DecodeError:
            continue
        if member and node_of(member) != PEER:
            continue
        heard += 1
        for name in "ab":
            node = world.nodes[name]
            # Nor is election safety checked: the fake peer may vote for several candidates.
            world.leaders.clear()
            node.consensus.received(member or PEER, message, to_member)
            node.sync()
            if chance.random() < 0.2:
                world.now += world.settings.election_ms_max + 1
                node.consensus.tick()
                node.sync()
            assert node.consensus.term < NUMBERS[-1], "a term is left for the next election"
