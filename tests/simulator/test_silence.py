"""A cut link or a silent node stops no shard while it lasts, and moves no more leaders than it must."""

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tallymq.raftlog.raft.consensus import ConsensusSettings
from tallymq.service.peers.link_reports import LinkReports
from tests.simulator.shape import SECOND_US, SILENCES, Shape
from tests.simulator.silence import Silence
from tests.simulator.world import World

CONSENSUS = ConsensusSettings(heartbeat_ms=500, election_ms_min=1_000, election_ms_max=2_000)
CLUSTERS = {
    "three": {"nodes": 3, "shards": 3},
    "five": {"nodes": 5, "shards": 5},
    "five with three replicas": {"nodes": 5, "shards": 5, "copies": 3},
}


@pytest.fixture
def start() -> Iterator:
    """Starts an idle cluster in which the named nodes lead the shards in turn, as far as they are voters."""

    def start(leaders: str = "abcde", **sizes: int) -> tuple[World, Silence]:
        world = World(1, Shape(consensus=CONSENSUS, is_fifo=True, merges_heartbeats=True, **sizes), [])
        world.start_nodes()
        for node in world.nodes.values():
            stack.callback(node.ended)
        shards = range(world.shape.shards)
        assert world.pass_time(20 * SECOND_US, lambda: all(map(world.leader, shards)))
        world.pass_time(SECOND_US)
        for shard in shards:
            leader = world.leader(shard)
            leader.do(leader.life, leader.handles[shard].transfer, leaders[shard % len(leaders)])
        world.pass_time(SECOND_US)
        return world, Silence(world)

    with ExitStack() as stack:
        yield start


def leaders_of(world: World) -> list[str]:
    return [world.leader(shard).name for shard in range(world.shape.shards)]


def terms_of(world: World) -> list[int]:
    return [world.leader(shard).members[shard].term for shard in range(world.shape.shards)]


@pytest.mark.parametrize("kind", SILENCES)
@pytest.mark.parametrize("cluster", CLUSTERS)
@pytest.mark.sample(1, rest="long")
def test_every_node_reaches_every_shard_while_the_fault_lasts(start, cluster, kind):
    world, silence = start(**CLUSTERS[cluster])
    silence.demand_progress(kind)
    assert world.network.blocked


@pytest.mark.long
def test_the_shards_at_both_ends_of_a_cut_link_spread_over_the_other_nodes(start):
    world, silence = start("ab", nodes=5, shards=6)
    silence.cut("a", "b")
    assert silence.stranded("abcde") == []
    assert Counter(leaders_of(world)) == {"c": 2, "d": 2, "e": 2}


@pytest.mark.long
def test_a_flapping_link_moves_no_leader(start):
    world, silence = start(nodes=3, shards=3)
    before = terms_of(world)
    for _ in range(4):
        silence.cut("a", "b")
        world.pass_time(7 * SECOND_US)
        silence.repair("a", "b")
        world.pass_time(SECOND_US)
    assert terms_of(world) == before


@pytest.mark.long
def test_a_node_that_dies_and_returns_to_one_peer_after_another_moves_only_its_own_shard(start):
    world, silence = start(nodes=3, shards=3)
    before = terms_of(world)
    world.crashed(world.nodes["c"], "power cut", with_power=True, down_us=20 * SECOND_US)
    silence.cut("a", "c")
    world.pass_time(20 * SECOND_US)
    silence.watch_links("c")
    world.pass_time(6 * SECOND_US)
    silence.repair("a", "c")
    world.pass_time(10 * SECOND_US)
    assert terms_of(world)[:2] == before[:2]


@pytest.mark.long
def test_where_no_node_has_all_links_the_leaders_stay_and_each_node_knows_what_it_cannot_reach(start):
    world, silence = start(nodes=4, shards=4)
    before = terms_of(world)
    silence.cut("a", "b")
    silence.cut("c", "d")
    assert silence.stranded("abcd") == [("a", 1), ("b", 0), ("c", 3), ("d", 2)]
    assert terms_of(world) == before
    directories = [node.duties.service._parts.core.forwarding.directory for node in world.nodes.values()]
    assert [directory.cut_off_shards(range(4)) for directory in directories] == [[1], [0], [3], [2]]


@pytest.mark.long
def test_a_node_that_reports_no_links_gets_no_shards(start, monkeypatch):
    """It runs 0.8.0 or earlier, whose balancer would give them back."""
    send = LinkReports._send
    monkeypatch.setattr(LinkReports, "_send", lambda self, peers: self._cluster.node == "c" or send(self, peers))
    world, silence = start("ab", nodes=5, shards=4)
    silence.cut("a", "b")
    assert silence.stranded("abcde") == []
    assert set(leaders_of(world)) == {"d", "e"}
