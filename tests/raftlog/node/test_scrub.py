"""A running node scrubs its whole log periodically, and finds damage in data that no client reads."""

from pathlib import Path

import pytest

from tallymq.raftlog.node.host import Host
from tallymq.raftlog.storage.keys import location_key
from tallymq.raftlog.storage.locations import decode_location
from tallymq.raftlog.wal.records import HEADER_BYTES
from tallymq.txn.model.types import Reference
from tallymq.txn.queries import lookup
from tests.raftlog.node.traffic import TOPIC, body_of, ensure_queue, publish, running, settings_for, stored, transfer
from tests.support.raftlog.hosts import a_cluster
from tests.support.raftlog.reclaiming import fill
from tests.support.waiting import until


def spoil(host: Host, offset: int) -> None:
    """Flip a bit in the body of a message of shard 1 that no client is about to read."""
    flip(host, lookup.browse(host.shards[1].view, TOPIC, 1, offset, 1)[0].reference)


def flip(host: Host, reference: Reference) -> None:
    """Flip a bit in a referenced body of shard 1."""
    value = host._opened.store.get(location_key(1, reference.index))
    assert value is not None
    place = decode_location(value)
    (path,) = host._opened.directory.log_folder.glob(f"log-{place.segment:016x}-*.segment")
    with path.open("r+b") as file:
        file.seek(place.offset + HEADER_BYTES + place.prefix_bytes + reference.start - place.start + 10)
        byte = file.read(1)[0]
        file.seek(-1, 1)
        file.write(bytes([byte ^ 1]))


async def test_a_damaged_body_is_found_without_being_read(tmp_path: Path) -> None:
    settings = settings_for(tmp_path, scrub_interval_ms=20)
    async with running(settings) as host:
        shard = host.shards[1]
        await ensure_queue(shard)
        for number in range(5):
            await publish(shard, number, 3_000)
        passes = host.scrubbing.passes
        await until(lambda: host.scrubbing.passes > passes + 1, "two passes over a sound log")
        assert host.scrubbing.damaged_bodies == 0
        assert host.scrubbing.read_bytes > 5 * 3_000
        assert host.scrubbing.finished_ms > 0
        spoil(host, 2)
        await until(lambda: host.scrubbing.damaged_bodies > 0, "the damage")
        # With no peer to repair from, the node reports the damage and continues.
        await until(lambda: host.snapshots.shards[1].repair.unrepaired_count > 0, "the repair to find no copy")
        assert shard.health == "ok"


async def test_unrepairable_damage_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Every reclamation pass requests the repair again."""
    async with running(settings_for(tmp_path)) as host:
        await ensure_queue(host.shards[1])
        for index in (1, 2) * 3:
            host.snapshots.unreadable(1, index)
        assert len([text for text in caplog.messages if "cannot be read here" in text]) == 2


@pytest.mark.long
async def test_unread_damage_on_each_of_three_nodes_is_repaired_from_peers(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with a_cluster(tmp_path, scrub_interval_ms=20) as cluster:
        await cluster.fill(1, range(5), 5_000)
        # One entry each.
        offsets = [await cluster.publish(1, number) for number in range(3_000, 3_006)]
        await cluster.agree()
        hosts = list(cluster.hosts.values())
        for place, host in enumerate(hosts):
            for offset in (offsets[place], offsets[place + 3]):
                spoil(host, offset)
        for host in hosts:
            repair = host.snapshots.shards[1].repair
            await until(lambda repair=repair: repair.repaired_count == 2, "both to be repaired")
            passes, damaged = host.scrubbing.passes, host.scrubbing.damaged_bodies
            await until(lambda host=host, passes=passes: host.scrubbing.passes > passes + 1, "two more passes")
            assert (host.scrubbing.damaged_bodies, repair.unrepaired_count) == (damaged, 0)
            found = stored(host.shards[1])
            assert [found[offset] for offset in offsets] == [body_of(number) for number in range(3_000, 3_006)]
        assert len([text for text in caplog.messages if "was damaged here: repaired from node n" in text]) == 6
        await cluster.agree()
        assert {handle.health for host in hosts for handle in host.shards.values()} == {"ok"}


@pytest.mark.long
async def test_damage_that_retains_a_segment_is_repaired_without_a_scrub(tmp_path: Path) -> None:
    """Until then that segment and all later ones are retained, and scrubbing a large log takes days."""
    room = {"segment_bytes": 1 << 20, "log_kept_bytes": 0, "flush_interval_ms": 50}
    async with a_cluster(tmp_path, scrub_bytes_per_second=0, **room) as cluster:
        leader = await cluster.led(1)
        await ensure_queue(leader)
        kept = (await transfer(leader, 5_000, commit=0)).batches[0]
        await cluster.agree()
        for host in cluster.hosts.values():
            if host.shards[1] is not leader:
                half = lookup.half(host.shards[1].view, kept.index, kept.batch)
                assert half is not None
                flip(host, half.reference)
        await fill(leader, 20)
        for host in cluster.hosts.values():
            repair, reclaiming = host.snapshots.shards[1].repair, host.reclaiming
            if host.shards[1] is not leader:
                await until(lambda repair=repair: repair.repaired_count == 1, "the damage to be repaired")
            await until(lambda reclaiming=reclaiming: reclaiming.freed_bytes > 2 << 20, "segments to be deleted")


async def test_a_scrub_that_is_switched_off_reads_nothing(tmp_path: Path) -> None:
    async with running(settings_for(tmp_path, scrub_bytes_per_second=0, scrub_interval_ms=10)) as host:
        await ensure_queue(host.shards[1])
        await host._tasks[host.scrubbing]
        assert host.scrubbing.read_bytes == host.scrubbing.passes == 0
