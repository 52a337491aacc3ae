"""ReadIndex: a deposed leader serves no read, and a read sees everything acknowledged before it."""

import pytest

from tallymq.raftlog.membership import AddLearner, Promote, Remove
from tallymq.raftlog.raft import read_index
from tallymq.raftlog.raft.consensus import ProposalKind, ReadKind
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply
from tests.raftlog.raft.world import World
from tests.support.raftlog.leadership import led, settle
from tests.support.raftlog.membership import beat, change


def test_a_read_waits_for_a_quorum_of_replies_sent_after_it_arrived() -> None:
    world, leader, _ = led()
    told: list[ReadKind] = []
    # This reply was already in flight, so it does not confirm the leadership now.
    world.now += world.settings.heartbeat_ms
    leader.consensus.tick()
    world.deliver(lambda s, t, m: s == "a")
    early = [item for item in world.in_flight if item[1] == "a"]
    world.in_flight = [item for item in world.in_flight if item[1] != "a"]
    leader.consensus.read_index(told.append)
    for source, _, message in early:
        leader.consensus.received(source, message)
    assert told == []
    world.deliver(lambda s, t, m: "c" not in (s, t))
    assert told == [ReadKind.READY]


def test_an_unknowingly_deposed_leader_serves_no_read() -> None:
    world, leader, _ = led()
    told: list[ReadKind] = []
    world.block("a")
    other = world.nodes["b"]
    world.now += world.settings.election_ms_max + 1
    other.consensus.tick()
    for _ in range(8):
        world.deliver(lambda s, t, m: "a" not in (s, t))
        for name in "bc":
            world.nodes[name].sync()
    assert other.consensus.is_ready
    assert leader.consensus.is_leader
    leader.consensus.read_index(told.append)
    leader.consensus.received("b", AppendReply(leader.consensus.term - 1, 10_000, 1, 1))
    assert told == []
    world.deliver()
    assert told == [ReadKind.NOT_LEADER]


def test_no_read_is_served_before_an_entry_of_the_leaders_term_is_applied() -> None:
    world, _, _ = led()
    told: list[ReadKind] = []
    other = world.nodes["b"]
    world.now += 2 * world.settings.election_ms_max
    other.consensus.tick()
    for _ in range(3):
        world.deliver(lambda s, t, m: not isinstance(m, AppendEntries))
        for node in world.nodes.values():
            node.sync()
    assert other.consensus.is_leader
    assert not other.consensus.is_ready
    other.consensus.read_index(told.append)
    world.deliver()
    world.deliver()
    assert told == []
    settle(world)
    assert other.consensus.is_ready
    assert told == [ReadKind.READY]


def test_a_read_sees_what_was_acknowledged_before_it() -> None:
    world, leader, _ = led()
    world.propose(leader, b"seen")
    settle(world)
    assert world.acknowledged
    seen: list[bool] = []
    leader.consensus.read_index(lambda kind: seen.append((leader.consensus.term, b"seen") in leader.state))
    settle(world)
    assert seen == [True]


def test_concurrent_reads_share_a_heartbeat_exchange() -> None:
    world, leader, _ = led()
    told: list[ReadKind] = []
    before = len(world.sent)
    for _ in range(100):
        leader.consensus.read_index(told.append)
    assert len(world.sent) - before == 2, "one message to each follower; 99 reads wait for the next round"
    world.deliver()
    assert told == [ReadKind.READY] * 100
    assert len(world.sent) - before <= 8


def test_a_read_during_a_heartbeat_exchange_waits_for_the_next() -> None:
    world, leader, _ = led()
    told: list[str] = []
    leader.consensus.read_index(lambda kind: told.append("first"))
    world.deliver(lambda s, t, m: t != "a")
    leader.consensus.read_index(lambda kind: told.append("second"))
    answers = [item for item in world.in_flight if item[1] == "a"]
    world.in_flight.clear()
    for source, _, message in answers:
        leader.consensus.received(source, message)
    assert told == ["first"]
    world.deliver()
    assert told == ["first", "second"]


def test_a_sole_voter_serves_reads_at_once_and_a_follower_rejects_them() -> None:
    world = World("a", manual=True)
    node, told = world.elect("a"), []
    node.consensus.read_index(told.append)
    assert told == [ReadKind.READY]
    world, _, _ = led()
    world.nodes["b"].consensus.read_index(told.append)
    assert told == [ReadKind.READY, ReadKind.NOT_LEADER]


def test_pending_reads_are_bounded_and_fail_when_the_leader_steps_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_index, "READS_MAX", 3)
    world, leader, _ = led()
    told: list[ReadKind] = []
    for _ in range(5):
        leader.consensus.read_index(told.append)
    assert told == [ReadKind.OVERLOADED] * 2
    leader.consensus.received("b", AppendEntries(leader.consensus.term + 1, 1, 0, 0, 0))
    assert told[2:] == [ReadKind.NOT_LEADER] * 3
    assert leader.consensus._raft.reads.count == 0
    assert world.names


def test_a_read_waits_until_its_read_index_is_applied() -> None:
    world, leader, _ = led()
    told: list[ReadKind] = []
    leader.consensus._raft.callbacks.may_apply = lambda: False
    world.propose(leader, b"x")
    settle(world)
    assert leader.consensus.commit_index > leader.consensus.applied_index
    leader.consensus.read_index(told.append)
    settle(world)
    assert told == []
    leader.consensus._raft.callbacks.may_apply = lambda: True
    leader.consensus.tick()
    assert told == [ReadKind.READY]


def test_a_read_does_not_wait_for_members_removed_meanwhile() -> None:
    """No remaining member would reply, and later reads would queue behind it."""
    world = World("ab", manual=True)
    leader, told = world.elect("a"), []
    world.nodes["b"].alive = False
    world.in_flight.clear()
    leader.consensus.read_index(told.append)
    assert told == []
    change(world, leader, Remove("b"))
    leader.sync()
    assert leader.consensus.configuration.voter_names == {"a"}
    leader.consensus.read_index(told.append)
    assert told == [ReadKind.READY] * 2


def test_a_read_counts_members_added_meanwhile() -> None:
    """All voters from the time of the request may be removed before they reply."""
    world = World("ab", manual=True)
    leader, told = world.elect("a"), []
    world.add_node("d")
    leader.consensus.read_index(told.append)
    world.in_flight.clear()
    outcomes = change(world, leader, AddLearner("d", "host", 1))
    for _ in range(3):
        # b's unsolicited reply after its sync echoes no sequence number.
        world.deliver(lambda s, t, m: t != "b" or bool(isinstance(m, AppendEntries) and m.entries))
        for node in world.nodes.values():
            node.sync()
    assert [outcome.kind for outcome in outcomes] == [ProposalKind.APPLIED]
    world.nodes["b"].alive = False
    beat(world, leader)
    assert told == []
    change(world, leader, Promote(f"d+{outcomes[0].index}"))
    beat(world, leader)
    leader.consensus.read_index(told.append)
    beat(world, leader)
    assert told == [ReadKind.READY] * 2
