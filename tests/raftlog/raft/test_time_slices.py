"""How long a node applies, and sends, in one go."""

from dataclasses import replace
from pathlib import Path

import pytest

from tallymq.raftlog.host_shards import _consensus_settings
from tallymq.raftlog.membership import AddLearner
from tallymq.raftlog.raft.consensus import ProposalOutcome
from tallymq.raftlog.raft.messages import AppendEntries, LogEntry
from tallymq.raftlog.raft.progress import Progress
from tallymq.raftlog.raft.raft import APPLY_RETRY_MS
from tallymq.raftlog.raft.replication import SEND_MS_MAX, Replicator
from tests.raftlog.host.traffic import settings_for
from tests.raftlog.raft.world import SETTINGS, Node, World


@pytest.fixture
def _slow_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two entries take all the time there is for applying."""
    quick = Node.apply

    def slow(node: Node, index: int, term: int, payload: bytes) -> object:
        node.world.now += SETTINGS.apply_ms_max // 2
        return quick(node, index, term, payload)

    monkeypatch.setattr(Node, "apply", slow)


@pytest.mark.usefixtures("_slow_rules")
def test_a_node_applies_for_so_long_at_most_before_others_have_their_turn() -> None:
    world = World("abc", manual=True)
    world.majority_checked = False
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
def test_heartbeats_that_come_together_have_a_node_apply_no_longer_than_one() -> None:
    """After a hang there are many for each shard, and all are taken before the loop does anything else."""
    world = World("abc", manual=True)
    world.majority_checked = False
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
def test_all_shards_of_a_node_apply_in_one_go_for_less_than_an_election_takes(tmp_path: Path, shard_count: int) -> None:
    """After a disk that hung each may have that much to do, and the others hear nothing of this node meanwhile."""
    settings = settings_for(tmp_path, shard_count=shard_count)
    made = [_consensus_settings(settings, shard) for shard in range(shard_count)]
    assert 1 <= sum(each.apply_ms_max for each in made) <= settings.election_ms_min // 4


def test_what_a_follower_has_to_apply_waits_for_its_disk_only_a_moment_however_much_comes() -> None:
    world = World("abc", manual=True)
    world.majority_checked = False
    node, entry = world.nodes["b"], (LogEntry(1, b"x"),)
    node.consensus.received("a", AppendEntries(1, 1, 0, 0, 0, entry))
    node.sync()
    began = world.now
    for index in range(1, 2 * APPLY_RETRY_MS):
        # Nothing of this is synced.
        node.consensus.received("a", AppendEntries(1, 1 + index, index, 1, 1, entry))
        assert node.consensus.applied_index == 0
        if node.consensus.next_deadline_ms <= world.now:
            break
        world.now += 1
    assert world.now - began == APPLY_RETRY_MS
    node.consensus.tick()
    assert node.consensus.applied_index == 1


def test_a_store_that_takes_nothing_for_now_is_asked_again_after_a_moment() -> None:
    world = World("abc", manual=True)
    world.majority_checked = False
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
    """A leader, and a follower that was away and lacks a hundred messages; from now on each takes long to send."""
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
            # The learner, which goes later, lacks less.
            world.nodes[gone].crash()
        outcomes = [world.propose(leader, b"%9s%d" % (gone.encode(), number)) for number in range(50)]
        assert world.run(60_000, lambda told=outcomes: all(told))
    quick = Replicator._send_entries

    def slow(self: Replicator, peer: str, progress: Progress) -> None:
        world.now += SEND_MS_MAX // 2
        quick(self, peer, progress)

    monkeypatch.setattr(Replicator, "_send_entries", slow)
    return world, leader, away


def test_a_leader_sends_for_so_long_at_most_before_others_have_their_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """However much comes in a turn: a round appends many entries, and a link brings many answers."""
    world, leader, away = behind(monkeypatch)
    world.nodes[away].start()
    assert world.run(60_000, lambda: leader.consensus._raft.replicator.is_out_of_time)
    assert leader.consensus.next_deadline_ms <= world.now, "the rest is due at once"
    leader.consensus.tick()
    began = world.now
    outcomes = [world.propose(leader, b"%d" % number) for number in range(8)]
    assert world.now - began <= SEND_MS_MAX
    assert world.run(60_000, lambda: all(outcomes) and len(world.nodes[away].state) > 100)


def test_who_lacks_least_is_served_first_and_a_learner_that_is_behind_last(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing is acknowledged before a majority has it, and learners are none of it."""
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
