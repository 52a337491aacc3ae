"""Damage beyond the stored state takes one replica out of service until it is rebuilt. Other shards continue."""

import asyncio
import errno
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tallymq.raftlog.errors import LogDamaged, NotLeader, OutcomeUnknown, ShardStopped
from tallymq.raftlog.node.host import Host
from tallymq.raftlog.raft.rejoin import LOST
from tallymq.raftlog.wal.records import Kind
from tests.raftlog.node.traffic import (
    RecordingListener,
    body_of,
    ensure_queue,
    publish,
    publish_all,
    running,
    settings_for,
    stored,
)
from tests.support.damage import cut_in_half, flip, newest_segment, zero_second_half
from tests.support.raftlog.hosts import Cluster, a_cluster
from tests.support.waiting import until

# No flushes, so that startup reads the whole log, and election timeouts that a busy machine does not trigger.
LASTING = {"flush_interval_ms": 86_400_000, "seal_idle_ms": 20, "election_ms_min": 2_000, "election_ms_max": 4_000}


async def filled(cluster: Cluster) -> None:
    await cluster.campaign_early()
    for shard in range(4):
        await cluster.fill(shard, range(shard * 1_000, shard * 1_000 + 20), 5_000 + shard)
    await cluster.agree()


async def killed(cluster: Cluster, name: str) -> Path:
    """Stop a node, leaving what a kill would: a synced log, and nothing flushed since startup."""
    host = cluster.hosts[name]
    log = host._opened.log
    await until(lambda: log._sealed and log._writer.all_synced, "everything stated to be synced")
    # From here on it acknowledges nothing that its folder does not already hold.
    host._halt(ShardStopped("killed"))
    await host._links.stop()
    folder = cluster.folder / name
    shutil.copytree(folder, cluster.folder / "as it was")
    await cluster.stop(name)
    shutil.rmtree(folder)
    (cluster.folder / "as it was").rename(folder)
    return folder


@pytest.mark.parametrize("kind", [Kind.ENTRY, Kind.HARD_STATE])
@pytest.mark.long
@pytest.mark.sample(1)
async def test_a_damaged_replica_is_rebuilt_automatically_and_votes_again(tmp_path: Path, kind: Kind) -> None:
    async with a_cluster(tmp_path, **LASTING) as cluster:
        await filled(cluster)
        folder = await killed(cluster, "n2")
        flip(folder, 1, kind)
        before = {shard: (await cluster.led(shard)).configuration for shard in range(4)}
        await cluster.start("n2")
        damaged = cluster.hosts["n2"]
        # It may have rejoined by now.
        assert [shard for shard in range(4) if damaged._opened.log.shard_state(shard).storage_id] == [1]
        for shard in (0, 2, 3, 1):
            assert await cluster.publish(shard, 9_000 + shard) > 0
        handle = await cluster.led(1)

        def counts_again() -> bool:
            place = (cluster.leader(1) or handle).configuration.place_on("n2")
            return place is not None and place.storage_id != 0 and "n2" in (cluster.leader(1) or handle).voters

        await until(counts_again, "the vote to be given back", 60)
        await cluster.agree()
        assert damaged.shards[1].health == "ok"
        for shard in (0, 2, 3):
            assert (await cluster.led(shard)).configuration == before[shard], "nothing happened to the others"
        # Its vote and acknowledgements count: with another node down, it is needed for a quorum.
        await cluster.stop("n1")
        for shard in range(4):
            assert await cluster.publish(shard, 9_100 + shard) > 0
        await cluster.start("n1")
        await cluster.stop("n2")
        await cluster.start("n2")
        await cluster.agree()
        assert {handle.health for host in cluster.hosts.values() for handle in host.shards.values()} == {"ok"}


@pytest.mark.long
async def test_a_replica_awaiting_a_rebuild_redirects_callers_and_does_not_vote(tmp_path: Path) -> None:
    async with a_cluster(tmp_path, **LASTING) as cluster:
        await filled(cluster)
        flip(await killed(cluster, "n2"), 1, Kind.ENTRY)
        # Two of three nodes remain, and one lost state, so they are not a quorum.
        await cluster.stop("n1")
        await cluster.start("n2")
        damaged = cluster.hosts["n2"].shards[1]
        assert await cluster.publish(0, 9_000) > 0, "the node's other shards serve"
        assert damaged.health == LOST
        with pytest.raises(NotLeader):
            await publish(damaged, 9_001)
        with pytest.raises(NotLeader):
            await damaged.read_barrier()
        await until(lambda: not cluster.hosts["n3"].shards[1].is_leader, "the leader to lose its quorum")
        assert (cluster.leader(1), damaged.health) == (None, LOST)
        await cluster.start("n1")
        assert await cluster.publish(1, 9_002) > 0
        await until(lambda: damaged.health == "ok", "the shard to be rebuilt", 60)
        await cluster.agree()


@pytest.mark.parametrize("damage", [cut_in_half, zero_second_half, Path.unlink])
@pytest.mark.parametrize("is_flushed", [False, True], ids=["killed", "stopped"])
@pytest.mark.long
@pytest.mark.sample(1)
async def test_a_log_that_lost_its_end_does_not_help_to_elect_a_stale_leader(
    tmp_path: Path, damage: Callable[[Path], None], is_flushed: bool
) -> None:
    async with a_cluster(tmp_path, **LASTING) as cluster:
        await filled(cluster)
        await cluster.stop("n3")
        for number in range(9_000, 9_030):
            await cluster.publish(1, number)
        await (cluster.stop("n2") if is_flushed else killed(cluster, "n2"))
        damage(newest_segment(tmp_path / "n2"))
        await cluster.stop("n1")
        await cluster.start("n2", "n3")
        assert {handle.health for handle in cluster.hosts["n2"].shards.values()} == {LOST}
        await cluster.campaign_early()
        await cluster.start("n1")
        damaged = cluster.hosts["n2"].shards.values()
        await until(lambda: all(handle.health == "ok" for handle in damaged), "the shards to be rebuilt", 60)
        await until(lambda: cluster.hosts["n2"].scrubbing.passes > 0, "the lost bodies to be repaired", 60)
        await cluster.agree()
        assert set(map(body_of, range(9_000, 9_030))) <= set(stored(cluster.hosts["n2"].shards[1]).values())


async def test_the_high_mark_is_synced_in_the_background_and_a_failure_stops_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail() -> None:
        raise OSError(errno.EIO, "Input/output error")

    async with running(settings_for(tmp_path, seal_idle_ms=20)) as host:
        mark = host._opened.log.high_mark
        await until(lambda: all(shard.is_leader for shard in host.shards.values()) and not mark.is_dirty)
        monkeypatch.setattr(mark, "synchronize", fail)
        with suppress(ShardStopped, OutcomeUnknown):
            await ensure_queue(host.shards[1])
        await until(lambda: "high mark" in str(host.write_error), "the node to stop")


@pytest.mark.long
async def test_with_rebuilding_disabled_a_node_reports_damage_and_does_not_start(tmp_path: Path) -> None:
    async with a_cluster(tmp_path, **LASTING, rebuilds_damaged=False) as cluster:
        await filled(cluster)
        flip(await killed(cluster, "n2"), 1, Kind.ENTRY)
        with pytest.raises(LogDamaged, match="The log is damaged: it had been synced up to byte"):
            await cluster.start("n2")
        for shard in range(4):
            assert await cluster.publish(shard, 9_000 + shard) > 0


async def test_a_single_node_reports_damage_and_does_not_start(tmp_path: Path) -> None:
    settings = settings_for(tmp_path, flush_interval_ms=86_400_000, seal_idle_ms=20)
    async with running(settings) as host:
        await ensure_queue(host.shards[1])
        await publish_all(host.shards[1], range(10))
        log = host._opened.log
        await until(lambda: log._sealed and log._writer.all_synced)
        shutil.copytree(tmp_path / "n1", tmp_path / "copy")
    await asyncio.to_thread(shutil.rmtree, tmp_path / "n1")
    (tmp_path / "copy").rename(tmp_path / "n1")
    flip(tmp_path / "n1", 1, Kind.ENTRY)
    with pytest.raises(LogDamaged, match="The log is damaged: it had been synced up to byte"):
        await Host.start(settings, RecordingListener(), "test")
