"""Three real hosts on loopback: one starts with an empty disk after the others compacted their logs."""

import asyncio
import itertools
from pathlib import Path

import pytest

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.node.host import Host
from tallymq.raftlog.storage.keys import location_key
from tallymq.raftlog.storage.locations import decode_location
from tallymq.raftlog.wal.records import HEADER_BYTES
from tallymq.txn.model.types import MetadataChanged, Reference
from tallymq.txn.queries import lookup
from tests.raftlog.node.traffic import TOPIC, body_of, digest, stored
from tests.support.raftlog.hosts import NAMES, a_cluster, filled, forget
from tests.support.waiting import until


@pytest.mark.long
async def test_an_empty_node_is_built_under_load_and_serves_every_body(tmp_path: Path) -> None:
    async with a_cluster(tmp_path, ("n1", "n2")) as cluster:
        await filled(cluster, 60)
        for host in cluster.hosts.values():
            await forget(host)
        loading = True
        acknowledged: list[tuple[int, int]] = []

        async def load() -> None:
            for number in itertools.count(100_000):
                if not loading:
                    return
                shard = number % 4
                acknowledged.append((shard, await cluster.publish(shard, number)))

        running = [asyncio.create_task(load())]
        await cluster.start("n3")
        rebuilt = cluster.hosts["n3"]
        await until(lambda: rebuilt.snapshots.installed == 4, "four snapshots", 60)
        assert (0, MetadataChanged(everything=True)) in cluster.listeners["n3"].notices
        loading = False
        await asyncio.gather(*running)
        await cluster.agree()
        assert len(acknowledged) > 0
        handles = [host.shards[0] for host in cluster.hosts.values()]
        assert len({digest(handle) for handle in handles}) == 1
        assert len(stored(rebuilt.shards[1])) >= 60
        # After a restart, everything is read from its own disk.
        await cluster.stop("n3")
        await cluster.start("n3")
        await cluster.agree()
        assert cluster.hosts["n3"].snapshots.installed == 0


@pytest.mark.long
async def test_a_node_built_from_snapshots_is_as_good_as_any_other(tmp_path: Path) -> None:
    async with a_cluster(tmp_path, ("n1", "n3")) as cluster:
        await filled(cluster, 10)
        for host in cluster.hosts.values():
            await forget(host)
        await cluster.start("n2")
        await until(lambda: cluster.hosts["n2"].snapshots.installed == 4, "four snapshots", 60)
        await cluster.stop("n1")
        for shard in range(4):
            assert await cluster.publish(shard, 200_000 + shard) > 0
        await cluster.start("n1")
        await cluster.agree()


def flip(host: Host, folder: Path, reference: Reference, shard: int) -> None:
    """Flip a bit of a body in a node's file."""
    value = host._opened.store.get(location_key(shard, reference.index))
    assert value is not None
    place = decode_location(value)
    (path,) = (folder / "log").glob(f"log-{place.segment:016x}-*.segment")
    with path.open("r+b") as file:
        file.seek(place.offset + HEADER_BYTES + place.prefix_bytes + reference.start - place.start)
        byte = file.read(1)[0]
        file.seek(-1, 1)
        file.write(bytes([byte ^ 1]))


@pytest.mark.long
async def test_damaged_bodies_on_every_node_are_repaired_and_stop_nothing(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster:
        await filled(cluster, 1)
        for number in range(400_000, 400_009):
            await cluster.publish(1, number)
        await cluster.agree()
        for host in cluster.hosts.values():
            await host._upkeep.flush()
        places = [piece.reference for piece in lookup.browse(cluster.hosts["n1"].shards[1].view, TOPIC, 1, 0, 100)]
        whole = stored(cluster.hosts["n1"].shards[1])
        assert len({reference.index for reference in places}) >= 10
        for place, reference in enumerate(places):
            name = NAMES[place % 3]
            host = cluster.hosts[name]
            flip(host, tmp_path / name, reference, 1)
            with pytest.raises(BodyDamaged):
                host.shards[1].read(reference)
        await until(lambda: sum(host.snapshots.repaired_bodies for host in cluster.hosts.values()) == len(places))
        for host in cluster.hosts.values():
            assert stored(host.shards[1]) == whole
            assert host.shards[1].health == "ok"
        assert await cluster.publish(1, 300_000) > 0
        await cluster.stop("n2")
        await cluster.start("n2")
        await cluster.agree()


@pytest.mark.long
async def test_messages_that_arrive_during_a_snapshot_are_not_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader keeps them in its log, so the follower needs no second snapshot."""
    async with a_cluster(tmp_path, ("n1", "n2"), election_ms_min=20_000, election_ms_max=40_000) as cluster:
        await cluster.campaign_early()
        await filled(cluster, 10)
        for host in cluster.hosts.values():
            await forget(host)
        leader = cluster.hosts[cluster.name_of(await cluster.led(0))]
        log, sender = leader._opened.log, leader.snapshots.shards[0].sender
        with monkeypatch.context() as paused:
            paused.setattr(sender, "_has_window", lambda _: not sender.sent_bytes)
            await cluster.start("n3")
            await until(lambda: sender.sent_bytes, "the first chunk")
            snapshot_index = sender._sending.source.index
            late = {await cluster.publish(0, number): body_of(number) for number in range(500_000, 500_010)}
            await leader._upkeep.flush()
            leader.reclaiming._drop_prefix(0, log.flushed(0))
            assert log.shard_state(0).base_index == snapshot_index < log.flushed(0)
        await cluster.agree()
        rebuilt = cluster.hosts["n3"]
        assert late.items() <= stored(rebuilt.shards[0]).items()
        await until(lambda: rebuilt.snapshots.installed == 4, "one snapshot of each shard")
