"""The three pitfalls of tracking durability by index, and the order of term, vote and messages."""

from tallymq.raftlog.raft.consensus import ProposalKind
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, LogEntry, RequestVote, VoteReply
from tests.raftlog.raft.world import SHARD, World


def test_a_sole_voter_acknowledges_only_after_its_sync() -> None:
    world = World("a", manual=True)
    node = world.nodes["a"]
    node.consensus.tick()
    assert node.consensus.is_leader
    outcomes = world.propose(node, b"x")
    for _ in range(100):
        world.now += 1_000
        node.consensus.tick()
    assert outcomes == []
    assert node.state == []
    node.sync()
    assert [outcome.kind for outcome in outcomes] == [ProposalKind.APPLIED]


def test_an_overwritten_index_is_no_longer_durable() -> None:
    world = World("abc", manual=True)
    world.quorum_checked = False
    follower = world.nodes["b"]
    old = AppendEntries(4, 1, 0, 0, 0, (LogEntry(4, b"one"), LogEntry(4, b"two"), LogEntry(4, b"three")))
    follower.consensus.received("a", old)
    follower.sync()
    assert world.in_flight[-1][2] == AppendReply(4, 0, 3, 3)
    new = AppendEntries(5, 1, 1, 4, 3, (LogEntry(5, b"other two"), LogEntry(5, b"other three")))
    follower.consensus.received("c", new)
    # Term 5 is not synced either, so none of its messages was sent. A heartbeat does not change that.
    follower.consensus.received("c", AppendEntries(5, 2, 3, 5, 3))
    assert world.in_flight[-1][2].term == 4
    assert follower.consensus.applied_index == 1, (
        "only locally synced entries are applied, however many others have them"
    )
    follower.sync()
    assert [m.synced_index for s, t, m in world.in_flight if t == "c"] == [1, 3], (
        "the replies to the heartbeat and to the entries"
    )
    assert [payload for _, payload in follower.state] == [b"one", b"other two", b"other three"]


def test_an_index_truncated_in_a_synced_term_is_no_longer_durable() -> None:
    world = World("abc", manual=True)
    follower = world.nodes["b"]
    follower.consensus.received("a", AppendEntries(4, 1, 0, 0, 0, (LogEntry(4, b"one"), LogEntry(4, b"two"))))
    follower.sync()
    follower.consensus.received("c", AppendEntries(5, 1, 2, 5, 0))
    follower.sync()
    world.in_flight.clear()
    follower.consensus.received("c", AppendEntries(5, 2, 0, 0, 0, (LogEntry(4, b"one"), LogEntry(5, b"other"))))
    assert world.in_flight == [], "entries are answered when they are synced"
    follower.consensus.received("c", AppendEntries(5, 3, 1, 4, 0))
    assert [m for s, t, m in world.in_flight] == [AppendReply(5, 3, 2, 1)]
    world.in_flight.clear()
    follower.crash()
    follower.start()
    assert follower.log.shard_state(SHARD).entries == [(4, b"one"), (4, b"two")]


def test_a_committed_entry_is_not_applied_before_the_local_sync() -> None:
    world = World("abc", manual=True)
    leader = world.elect("a")
    world.in_flight.clear()
    follower = world.nodes["b"]
    applied = follower.consensus.applied_index
    world.propose(leader, b"x")
    for _ in range(4):
        world.deliver()
        leader.sync()
        world.nodes["c"].sync()
    assert leader.state[-1][1] == b"x"
    world.now += world.settings.heartbeat_ms
    leader.consensus.tick()
    world.deliver()
    assert follower.consensus.commit_index > applied
    assert follower.consensus.applied_index == applied
    follower.sync()
    assert follower.state[-1][1] == b"x"


def test_a_heartbeat_is_answered_at_once_however_slow_the_disk() -> None:
    world = World("abc", manual=True)
    leader = world.elect("a")
    for _ in range(60):
        world.now += world.settings.heartbeat_ms
        world.propose(leader, b"x")
        for node in world.nodes.values():
            node.consensus.tick()
        world.deliver()
    assert leader.consensus.is_leader, "six seconds without a sync cause no election"
    for node in world.nodes.values():
        node.sync()
    world.deliver()
    for node in world.nodes.values():
        node.sync()
    assert len(world.acknowledged) == 60


def test_no_message_of_a_term_is_sent_before_the_term_is_synced() -> None:
    world = World("abc", manual=True)
    node = world.nodes["a"]
    world.now += 1_000
    node.consensus.tick()
    assert [m.pre_vote for s, t, m in world.in_flight] == [True, True]
    world.in_flight.clear()
    node.consensus.received("b", VoteReply(1, granted=True, pre_vote=True))
    assert node.consensus.term == 1
    assert world.in_flight == []
    # Incoming messages are still handled. Only outgoing ones are held.
    node.consensus.received("c", AppendEntries(2, 1, 0, 0, 0, (LogEntry(2, b"x"),)))
    assert node.consensus.leader == "c"
    assert world.in_flight == []
    node.sync()
    assert {type(m) for s, t, m in world.in_flight} == {AppendReply}
    assert {m.term for s, t, m in world.in_flight} == {2}


def test_a_vote_is_repeated_to_the_same_candidate_and_denied_to_others() -> None:
    world = World("abc", manual=True)
    voter = world.nodes["b"]
    for _ in range(2):
        voter.consensus.received("a", RequestVote(3, 0, 0))
        voter.sync()
    voter.consensus.received("c", RequestVote(3, 0, 0))
    assert [(t, m.granted) for s, t, m in world.in_flight] == [("a", True), ("a", True), ("c", False)]


def test_a_restarted_node_keeps_its_term_vote_and_state() -> None:
    world = World("abc", manual=True)
    leader = world.elect("a")
    world.propose(leader, b"x")
    for _ in range(4):
        world.deliver()
        for node in world.nodes.values():
            node.sync()
    term, state = leader.consensus.term, leader.state[:]
    leader.flushed = 1
    leader.crash()
    leader.start()
    assert leader.consensus.term == term
    assert leader.consensus.applied_index == 1
    assert leader.consensus.last_index == len(state)
    other = world.elect("b")
    world.now += world.settings.heartbeat_ms
    other.consensus.tick()
    world.deliver()
    leader.sync()
    assert leader.state[: len(state)] == state, "replayed from the log, each entry once"


def test_the_sync_of_an_earlier_group_commit_releases_no_message_of_a_later_term() -> None:
    world = World("abc", manual=True)
    node = world.nodes["a"]
    node.consensus.received("b", AppendEntries(1, 1, 0, 0, 0))
    earlier = node.log.write_group_commit()
    node.consensus.received("c", RequestVote(2, 0, 0))
    node.log.note_synced(earlier)
    node.consensus.synced()
    node.consensus.advance()
    assert world.in_flight == []
    node.sync()
    assert [(t, m.term) for s, t, m in world.in_flight] == [("c", 2)]
