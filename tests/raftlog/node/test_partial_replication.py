"""Real hosts with partially replicated shards: bootstrap, replica moves and node replacement."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tallymq.raftlog.errors import DirectoryOfAnotherNode
from tallymq.raftlog.node.placement import NodePlace, desired_voters
from tallymq.raftlog.settings import METADATA_SHARD
from tests.raftlog.node.growing import ALL, SHARDS
from tests.raftlog.node.traffic import ensure_queue, publish
from tests.support.raftlog.placement import COPIES, Spread
from tests.support.waiting import until

FOUNDED = {shard: desired_voters([NodePlace(name) for name in ALL], shard, COPIES) for shard in SHARDS}


@asynccontextmanager
async def spread(folder: Path, **more: object) -> AsyncIterator[Spread]:
    cluster = Spread(folder, **more)
    try:
        await cluster.start(*ALL)
        for shard in SHARDS:
            await ensure_queue(await cluster.led(shard))
        yield cluster
    finally:
        await asyncio.gather(*[host.stop() for host in cluster.hosts.values()])


@pytest.mark.long
async def test_each_shard_lives_on_three_of_five_nodes_and_goes_on_without_any_one(tmp_path: Path) -> None:
    async with spread(tmp_path) as cluster:
        held = {
            shard: {name for name, host in cluster.hosts.items() if host.membership(shard) == "voter"}
            for shard in SHARDS
        }
        assert held == FOUNDED
        assert [len(held[shard]) for shard in SHARDS] == [5, 3, 3, 3]
        offsets = {shard: await cluster.publish(shard, shard) for shard in SHARDS}
        for name in ALL:
            await cluster.stop(name)
            for shard in SHARDS:
                assert await cluster.publish(shard, 100 * int(name[1]) + shard) > offsets[shard]
            await cluster.start(name)
        for shard in SHARDS:
            for host in cluster.hosts.values():
                if host.membership(shard) == "none":
                    assert (host.shards[shard].last_index, host.shards[shard].leader) == (0, ""), "it costs it nothing"
        assert not any(host.is_removed for host in cluster.hosts.values())


@pytest.mark.long
async def test_a_former_replica_learns_the_new_storage_ids_of_its_peers(tmp_path: Path) -> None:
    """A stale replica's configuration would reject nodes that were replaced since."""
    async with spread(tmp_path) as cluster:
        assert FOUNDED[1] == {"n2", "n3", "n4"}
        await until(
            lambda: all(place.directory for place in cluster.hosts["n2"].shards[1].configuration.voters),
            "n2 to know the directories",
        )
        await cluster.publish(1, 1)
        await cluster.reach_each({1: ("n1", "n3", "n4")})
        await until(lambda: cluster.hosts["n2"].membership(1) == "none", "n2 to learn of its removal")
        assert not cluster.hosts["n2"].is_removed
        await cluster.publish(1, 2)

        former = {shard: cluster.hosts["n4"].shards[shard]._consensus.member for shard in SHARDS}
        await cluster.abort("n4")
        shutil.rmtree(tmp_path / "n4")
        now = {**FOUNDED, 1: {"n1", "n3", "n4"}}
        await cluster.reach_each({shard: names - {"n4"} for shard, names in now.items() if "n4" in names})
        await cluster.join("n4")
        await cluster.reach_each({shard: names for shard, names in now.items() if "n4" in names})
        assert all(
            cluster.hosts["n4"].shards[shard]._consensus.member != former[shard] for shard in SHARDS if former[shard]
        )
        applied = cluster.hosts["n4"].shards[0].applied_index
        await until(lambda: cluster.hosts["n2"].shards[0].applied_index >= applied, "n2 to know it")
        await cluster.stop("n2")
        await cluster.start("n2")
        await until(lambda: cluster.hosts["n2"].connected_peers() == set(ALL) - {"n2"}, "n2 to connect to all others")
        for shard in SHARDS:
            await cluster.publish(shard, 1_000 + shard)
        await cluster.reach_each({1: FOUNDED[1]})
        await until(lambda: cluster.hosts["n2"].membership(1) == "voter", "n2 to have its copy again")
        await cluster.publish(1, 2_000)
        await cluster.agree()


@pytest.mark.long
async def test_a_replica_removed_while_its_node_was_down_is_deleted_and_can_return(tmp_path: Path) -> None:
    """The node's log lists it and its former peers, and has entries whose outcome it never learned."""
    async with spread(tmp_path) as cluster:
        await cluster.publish(1, 1)
        if cluster.name_of(await cluster.led(1)) == "n2":
            assert await (await cluster.led(1)).transfer("n3") is None
        shard = cluster.hosts["n2"].shards[1]
        shard._consensus._raft.callbacks.may_apply = lambda: False
        await cluster.publish(1, 2)
        await until(lambda: shard.last_index > shard.applied_index, "n2 to have what it has not applied")
        await cluster.abort("n2")
        await cluster.reach_each({1: ("n1", "n5")})
        await cluster.publish(1, 100)

        await cluster.start("n2")
        shard = cluster.hosts["n2"].shards[1]
        assert (cluster.hosts["n2"].membership(1), shard.last_index > shard.applied_index) == ("voter", True)
        shard.leader_hint.leads("n5", 99)
        assert shard.leader == "n5", "until it hears of a leader itself"
        await until(lambda: shard.last_index == 0, "n2 to give its copy up")
        assert (cluster.hosts["n2"].membership(1), shard.is_held, shard.leader) == ("none", False, "n5")

        await cluster.stop("n2")
        await cluster.start("n2")
        shard = cluster.hosts["n2"].shards[1]
        assert (cluster.hosts["n2"].membership(1), shard.is_held, shard.health) == ("none", False, "ok")
        await cluster.reach_each({1: ("n1", "n2", "n5")})
        await until(lambda: cluster.hosts["n2"].membership(1) == "voter", "n2 to learn that it is a voter again")
        await cluster.publish(1, 200)
        await cluster.agree()
        assert not cluster.hosts["n2"].is_removed


@pytest.mark.long
async def test_a_node_reclaims_the_space_of_a_removed_replica(tmp_path: Path) -> None:
    """Otherwise adding nodes would not help a cluster whose disks are full."""
    mib, count = 1 << 20, 30
    async with spread(tmp_path, segment_bytes=mib, log_kept_bytes=mib, flush_interval_ms=100) as cluster:
        for number in range(count):
            await publish(await cluster.led(1), number, 300_000)
        host = cluster.hosts["n2"]
        last_index = max(each.shards[1].last_index for each in cluster.hosts.values())
        await until(lambda: host.shards[1].applied_index >= last_index, "n2 to have it all")
        assert host.log_bytes > count * 300_000
        await cluster.reach_each({1: ("n1", "n3", "n4")})
        await until(lambda: host.log_bytes < 4 * mib, "the segments to be deleted")
        await cluster.stop("n2")
        await cluster.start("n2")
        await cluster.reach_each({1: ("n1", "n2", "n3")})
        await cluster.agree()


@pytest.mark.long
async def test_a_node_detects_its_removal_from_only_the_shards_that_it_replicated(tmp_path: Path) -> None:
    async with spread(tmp_path) as cluster:
        four = [NodePlace(name) for name in ALL if name != "n5"]
        await cluster.reach_each({shard: desired_voters(four, shard, COPIES) for shard in SHARDS})
        cluster.tell(without=("n5",))
        await until(lambda: cluster.hosts["n5"].is_removed, "n5 to learn of its removal")
        await until(lambda: not cluster.hosts["n5"].connected_peers(), "n5 to be disconnected")
        left = {number: shard.last_index for number, shard in cluster.hosts["n5"].shards.items() if shard.last_index}
        assert set(left) == {METADATA_SHARD}, "it still knows the nodes"


@pytest.mark.long
async def test_members_with_different_replication_factors_reject_each_other(tmp_path: Path) -> None:
    """Each would find a separate majority."""
    cluster = Spread(tmp_path)
    try:
        await cluster.start("n1", "n2")
        await cluster.start_one("n3", tmp_path, replication_factor=4)
        other = cluster.hosts["n3"]
        await until(lambda: other._links.refused_count + cluster.hosts["n1"]._links.refused_count, "a refusal")
        await until(lambda: cluster.hosts["n1"].connected_peers() == {"n2"}, "the others to find each other")
        assert not other.connected_peers()
        await cluster.stop("n3")
        with pytest.raises(DirectoryOfAnotherNode, match="made with replication_factor = 4, the settings say 3"):
            await cluster.start("n3")
    finally:
        await asyncio.gather(*[host.stop() for host in cluster.hosts.values()])
