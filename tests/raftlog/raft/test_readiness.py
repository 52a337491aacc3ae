"""When a new leader's state may be used."""

from dataclasses import replace

from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, LogEntry, RequestVote, VoteReply
from tests.raftlog.raft.world import SETTINGS, World


def test_a_leader_is_ready_only_once_it_has_applied_an_entry_of_its_own_term() -> None:
    world = World("abc", settings=replace(SETTINGS, apply_entries_max=1), manual=True)
    node = world.nodes["b"]
    node.consensus.received("a", AppendEntries(1, 1, 0, 0, 0, (LogEntry(1, b"x"), LogEntry(1, b"y"))))
    node.sync()
    world.now += 10_000
    node.consensus.tick()
    [term] = {m.term for _, _, m in world.in_flight if isinstance(m, RequestVote)}
    node.consensus.received("c", VoteReply(term, True, pre_vote=True))
    node.sync()
    node.consensus.received("c", VoteReply(term, True))
    node.sync()
    assert node.consensus.is_leader
    world.in_flight.clear()
    world.quorum_checked = False
    own = node.consensus.last_index
    sent = [m for s, t, m in world.sent if t == "c" and isinstance(m, AppendEntries)]
    node.consensus.received("c", AppendReply(term, sent[-1].sequence, own - 1, own - 1))
    node.consensus.received("c", AppendReply(term, 0, own, own))
    seen = []
    for _ in range(5):
        node.consensus.tick()
        seen.append((node.consensus.applied_index, list(node.roles), node.consensus.is_ready))
    assert [(roles, ready) for applied, roles, ready in seen if applied < own] != [], "older entries were applied first"
    assert all(roles == ([True] if applied >= own else []) for applied, roles, _ in seen)
    assert all(ready is (applied >= own) for applied, _, ready in seen)
    assert seen[-1][0] == own


def test_a_node_is_following_once_it_has_applied_an_entry_of_its_leaders_term() -> None:
    world = World("abc")
    assert world.run(5_000, lambda: world.leader() is not None)
    leader = world.leader()
    follower = next(node for node in world.nodes.values() if node is not leader)
    assert world.run(5_000, lambda: follower.consensus.is_following)
    assert not leader.consensus.is_following
    follower.crash()
    for _ in range(300):
        world.propose(leader, b"x")
    assert world.run(5_000, lambda: leader.consensus.applied_index == leader.consensus.last_index)
    follower.start()
    assert not follower.consensus.is_following, "it has heard from no leader yet"
    assert world.run(5_000, lambda: follower.consensus.is_following)
    assert follower.consensus.applied_index == leader.consensus.applied_index, "not while it is behind"
    for node in world.nodes.values():
        if node is not follower:
            node.crash()
    assert world.run(20_000, lambda: not follower.consensus.is_following), "the leader is gone"
