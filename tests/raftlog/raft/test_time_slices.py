"""The limits on how long a node applies and sends per tick."""

from dataclasses import replace
from pathlib import Path

import pytest

from tallymq.raftlog.membership import AddLearner
from tallymq.raftlog.node.shard_builder import _consensus_settings
from tallymq.raftlog.raft.consensus import ProposalOutcome
from tallymq.raftlog.raft.messages import AppendEntries, LogEntry
from tallymq.raftlog.raft.progress import Progress
from tallymq.raftlog.raft.raft import APPLY_RETRY_MS
from tallymq.raftlog.raft.replication import SEND_MS_MAX, Replicator
from tests.raftlog.node.traffic import settings_for
from tests.raftlog.raft.world import SETTINGS, Node, World


@pytest.fixture
def _slow_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make two entries use up the apply time slice."""
    quick = Node.apply

    def slow(node: Node, index: int, term: int, payload: bytes) -> object:
        node.world.now += SETTINGS.apply_ms_max // 2
        return quick(node, index, term, payload)

    monkeypatch.setattr(Node, "apply", slow)


@pytest.mark.usefixtures("_slow_rules")
def test_applying_is_limited_to_a_time_slice() -> None:
    world = World("abc", manual=True)
    world.quorum_checked = False
    node = world.nodes["b"]
    node.consensus.received("a", AppendEntries(1, 1, 0, 0, 5, tuple(LogEntry(1, b"x") for _ in range(5))))
    node.sync()
    applied = [node.consensus.applied_index]
    while applied[-1] < 5:
        assert node.consensus.next_deadline_ms <= world.now, "the rest is due at once"
        node.consensus.tick()
        applied.append(node.consensus.applied_index)
    assert applied == [2, 4, 5]


@pytest.mark.usefixtures("_slow_rules")
def test_a_burst_of_heartbeats_shares_one_apply_time_slice() -> None:
    """After a stall each shard has many queued heartbeats, which are all handled before the loop does anything else."""
    world = World("abc", manual=True)
    world.quorum_checked = False
    node = world.nodes["b"]
    node.consensus.received("a", AppendEntries(1, 1, 0, 0, 0, tuple(LogEntry(1, b"x") for _ in range(20))))
    node.sync()
    began, applied = world.now, []
    for turn in range(3):
        for number in range(10):
            node.consensus.received("a", AppendEntries(1, 2 + 10 * turn + number, 20, 1, 20))
        applied.append(node.consensus.applied_index)
        assert node.consensus.next_deadline_ms <= world.now, "the rest is due at once"
        node.consensus.tick()
    assert (applied, world.now - began) == ([2, 4, 6], 4 * SETTINGS.apply_ms_max)


@pytest.mark.parametrize("shard_count", [1, 4, 49, 100])
def test_the_apply_time_slices_of_all_shards_total_less_than_an_election_timeout(
    tmp_path: Path, shard_count: int
) -> None:
    """After a disk stall every shard may use its whole slice, and meanwhile the node sends nothing."""
    settings = settings_for(tmp_path, shard_count=shard_count)
    made = [_consensus_settings(settings, shard, shard_count) for shard in range(shard_count)]
    assert 1 <= sum(each.apply_ms_max for each in made) <= settings.election_ms_min // 4


def test_a_steady_stream_of_entries_delays_a_followers_apply_only_briefly() -> None:
    world = World("abc", manual=True)
    world.quorum_checked = False
    node, entry = world.nodes["b"], (LogEntry(1, b"x"),)
    node.consensus.received("a", AppendEntries(1, 1, 0, 0, 0, entry))
    node.sync()
    began = world.now
    for index in range(1, 2 * APPLY_RETRY_MS):
        # None of these entries is synced.
        node.consensus.received("a", AppendEntries(1, 1 + index, index, 1, 1, entry))
        assert node.consensus.applied_index == 0
        if node.consensus.next_deadline_ms <= world.now:
            break
        world.now += 1
    assert world.now - began == APPLY_RETRY_MS
    node.consensus.tick()
    assert node.consensus.applied_index == 1


def test_applying_is_retried_shortly_after_the_store_rejects_writes() -> None:
    world = World("abc", manual=True)
    world.quorum_checked = False
    node = world.nodes["b"]
    node.consensus._raft.callbacks.may_apply = lambda: False
    node.consensus.received("a", AppendEntries(1, 1, 0, 0, 1, (LogEntry(1, b"x"),)))
    node.sync()
    assert node.consensus.next_deadline_ms == world.now + APPLY_RETRY_MS
    node.consensus._raft.callbacks.may_apply = lambda: True
    assert node.consensus.next_deadline_ms == world.now
    node.consensus.tick()
    assert node.consensus.applied_index == 1


def behind(monkeypatch: pytest.MonkeyPatch, learner: str = "") -> tuple[World, Node, str]:
    """Return a leader and a follower that was down and lacks a hundred messages. Each is now slow to send."""
    world = World("abc", settings=replace(SETTINGS, append_bytes_max=10))
    assert world.run(60_000, lambda: world.leader() is not None)
    leader = world.leader()
    assert leader is not None
    if learner:
        world.add_node(learner)
        added: list[ProposalOutcome] = []
        leader.consensus.propose_configuration(AddLearner(learner, "host", 7071), added.append)
        assert world.run(60_000, lambda: bool(added) and world.nodes[learner].consensus.applied_index > 0)
    away = next(name for name in "abc" if name != leader.name)
    for gone in (away, learner):
        if gone:
            # The learner goes down later, so it lacks less.
            world.nodes[gone].crash()
        outcomes = [world.propose(leader, b"%9s%d" % (gone.encode(), number)) for number in range(50)]
        assert world.run(60_000, lambda told=outcomes: all(told))
    quick = Replicator._send_entries

    def slow(self: Replicator, peer: str, progress: Progress) -> None:
        world.now += SEND_MS_MAX // 2
        quick(self, peer, progress)

    monkeypatch.setattr(Replicator, "_send_entries", slow)
    return world, leader, away


@pytest.mark.long
def test_sending_is_limited_to_a_time_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    """All events between two ticks share it: a group commit appends many entries, and a link delivers many replies."""
    world, leader, away = behind(monkeypatch)
    world.nodes[away].start()
    assert world.run(60_000, lambda: leader.consensus._raft.replicator.is_out_of_time)
    assert leader.consensus.next_deadline_ms <= world.now, "the rest is due at once"
    leader.consensus.tick()
    began = world.now
    outcomes = [world.propose(leader, b"%d" % number) for number in range(8)]
    assert world.now - began <= SEND_MS_MAX
    assert world.run(60_000, lambda: all(outcomes) and len(world.nodes[away].state) > 100)


@pytest.mark.long
def test_the_closest_follower_is_served_first_and_a_lagging_learner_last(monkeypatch: pytest.MonkeyPatch) -> None:
    """No entry is acknowledged before a quorum has it, and learners are in no quorum."""
    world, leader, away = behind(monkeypatch, learner="d")
    slow, seen = Replicator._send_entries, set()

    def watched(self: Replicator, peer: str, progress: Progress) -> None:
        last_index, window_bytes = self._journal.last_index, self._settings.in_flight_bytes_max
        able = {other: item for other, item in self._tracker.progress.items() if item.may_send(window_bytes)}
        lacking = {other: last_index - item.next_index for other, item in able.items() if item.next_index <= last_index}
        voters = {other: lacks for other, lacks in lacking.items() if other in self._tracker.voters}
        if peer in voters:
            assert voters[peer] == min(voters.values())
        else:
            assert not voters or lacking[peer] == 0
        seen.add((peer in voters, len(voters), len(lacking)))
        slow(self, peer, progress)

    monkeypatch.setattr(Replicator, "_send_entries", watched)
    for name in (away, "d"):
        world.nodes[name].start()
    for _ in range(60):
        world.propose(leader, b"meanwhile")
        world.run(SETTINGS.heartbeat_ms)
    assert min(len(world.nodes[name].state) for name in (away, "d")) > 100
    assert {(True, 2, 3), (True, 1, 2), (False, 0, 1)} <= seen
