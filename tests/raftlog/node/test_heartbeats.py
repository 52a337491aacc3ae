"""Idle shards share heartbeat frames, and Raft reacts to failures as it does with separate heartbeats."""

from functools import partial

import pytest

from tallymq.proto.raft_pb2 import Heartbeats
from tallymq.raftlog.node.heartbeats import MergedHeartbeats
from tallymq.raftlog.raft.consensus import ReadKind, Space
from tallymq.raftlog.transport.codec import DecodeError
from tests.raftlog.raft.checks import SHARD
from tests.raftlog.raft.world import SETTINGS, World
from tests.support.raftlog.hosts import a_cluster
from tests.support.waiting import until

CLOCKS_MS = {"a": 1_000_000, "b": 2_000_000, "c": 3_000_000}


class Idle:
    """Three nodes under virtual time that merge their heartbeats, with a leader and nothing to do."""

    def __init__(self, seed=0):
        self.world = world = World(seed=seed)
        self.frames = []
        self.merged = {}
        for name in world.names:
            self.attach(name)
        assert world.run(5_000, world.leader)
        world.run(1_000)
        self.leader = world.leader()
        self.follower, self.other = (node for node in world.nodes.values() if node is not self.leader)
        world.sent.clear()
        self.frames.clear()

    def attach(self, name):
        consensus, soon = self.world.nodes[name].consensus, partial(self.world.after, 0)
        merged = MergedHeartbeats({SHARD: consensus}, partial(self.send, name), soon, id, lambda: CLOCKS_MS[name])
        consensus._raft.callbacks.merge_heartbeat = lambda peer, *state: merged.add(peer, SHARD, *state) or True
        self.merged[name] = merged

    def send(self, source, target, payload):
        self.frames.append((self.world.now, source, Heartbeats.FromString(payload)))
        if (source, target) not in self.world.blocked:
            self.world.after(1, self.merged[target].received, source, payload)

    def progress(self):
        return next(peer for peer in self.leader.consensus.peer_progress() if peer.member == self.follower.name)


def test_an_idle_shard_keeps_its_leader_without_raft_messages():
    idle = Idle()
    term = idle.leader.consensus.term
    idle.world.run(5_000)
    assert (idle.world.sent, idle.world.leader(), idle.leader.consensus.term) == ([], idle.leader, term)
    sent_ms = [at_ms for at_ms, _, frame in idle.frames if not frame.is_reply]
    assert len(sent_ms) == 2 * 5_000 // SETTINGS.heartbeat_ms
    assert {at_ms % SETTINGS.heartbeat_ms for at_ms in sent_ms} == {0}, "all shards are due together"
    clocks = {clock_ms // 1_000_000 for clock_ms in idle.leader.consensus.clocks_ms()[1:]}
    assert clocks == {CLOCKS_MS[node.name] // 1_000_000 for node in (idle.follower, idle.other)}
    outcomes = idle.world.propose(idle.leader, b"entry")
    assert idle.world.run(SETTINGS.heartbeat_ms // 2, lambda: outcomes)


@pytest.mark.parametrize("seed", range(5))
def test_a_silent_leader_is_noticed_within_an_election_timeout_and_steps_down(seed):
    idle = Idle(seed)
    world, leader = idle.world, idle.leader
    world.block(leader.name)
    followers = (idle.follower.consensus, idle.other.consensus)
    assert world.run(SETTINGS.election_ms_max + 2, lambda: all(each.leader != leader.name for each in followers))
    assert world.run(SETTINGS.election_ms_max, lambda: not leader.consensus.is_leader)
    assert world.run(5_000, world.leader)


def test_a_follower_reports_a_full_disk_and_its_recovery():
    idle = Idle()
    for space in (Space.SCARCE, Space.ENOUGH):
        idle.follower.consensus.set_space(space)
        idle.world.run(SETTINGS.heartbeat_ms + 20)
        assert idle.progress().lacks_space == (space is Space.SCARCE)


def test_a_restarted_follower_learns_its_leader_with_the_next_heartbeat():
    idle = Idle()
    idle.follower.crash()
    idle.follower.start()
    idle.attach(idle.follower.name)
    assert idle.world.run(SETTINGS.heartbeat_ms + 20, lambda: idle.follower.consensus.is_following)


def test_a_stopped_replica_counts_as_silent_though_its_node_replies():
    idle = Idle()
    idle.follower.consensus._raft.stop("a fault")
    idle.world.run(2_000)
    assert idle.progress().silent_ms >= 2_000


def test_only_the_known_leader_with_the_same_term_and_log_is_accepted():
    idle = Idle()
    follower, leader = idle.follower.consensus, idle.leader.name
    term, index = follower.term, follower.last_index
    wrong = [(idle.other.name, term, index), (leader, term - 1, index), (leader, term + 1, index), (leader, term, 9)]
    assert not any(follower.accept_merged_heartbeat(*heartbeat) for heartbeat in wrong)
    assert not idle.leader.consensus.accept_merged_heartbeat(leader, term, index)
    assert follower.accept_merged_heartbeat(leader, term, index)
    assert follower.term == term


def test_a_read_needs_ordinary_replies_and_is_retried_when_its_messages_are_lost():
    idle, answers = Idle(), []
    consensus = idle.leader.consensus
    idle.world.block(idle.leader.name)
    consensus.read_index(answers.append)
    consensus.merged_heartbeat_answered(idle.follower.name, consensus.term, consensus.last_index, 1, accepted=True)
    consensus.advance()
    assert answers == []
    idle.world.blocked.clear()
    idle.world.run(SETTINGS.heartbeat_ms + 20)
    assert answers == [ReadKind.READY]


@pytest.mark.parametrize(
    "payload",
    [
        b"\xff",
        Heartbeats(shards=[SHARD], terms=[1]).SerializeToString(),
        Heartbeats(shards=[SHARD + 1], terms=[1], indexes=[1]).SerializeToString(),
        Heartbeats(shards=[SHARD] * 2, terms=[1, 1], indexes=[1, 1]).SerializeToString(),
        Heartbeats(is_reply=True, clock_ms=1 << 63).SerializeToString(),
    ],
)
def test_a_malformed_frame_is_rejected_without_a_reply(payload):
    idle = Idle()
    with pytest.raises(DecodeError):
        idle.merged["a"].received("b", payload)
    assert idle.frames == []


@pytest.mark.long
async def test_nodes_merge_heartbeats(tmp_path, monkeypatch):
    frames, received = [], MergedHeartbeats.received

    def record(merged, node, payload):
        frames.append(Heartbeats.FromString(payload))
        received(merged, node, payload)

    monkeypatch.setattr(MergedHeartbeats, "received", record)
    async with a_cluster(tmp_path) as cluster:

        def several_were_accepted():
            for shard in cluster.hosts["n3"].shards.values():
                if shard.is_leader and not shard._consensus.is_transferring:
                    shard.transfer()
            return any(frame.is_reply and len(frame.shards) - len(frame.declined) > 1 for frame in frames)

        await until(several_were_accepted, "a reply for several shards")
