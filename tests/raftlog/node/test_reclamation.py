"""A running node reclaims log space without losing live data."""

import contextlib
from pathlib import Path

import pytest

from tallymq.raftlog.errors import OutcomeUnknown
from tallymq.raftlog.node.host import Host
from tallymq.raftlog.node.shard import ShardHandle
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model.commands import DropDeadLetters, Lease, LeasedRange, NegativeAcknowledge
from tallymq.txn.model.outcomes import DeadLettersDropped, Leased
from tallymq.txn.queries import lookup
from tests.raftlog.node.traffic import TOPIC, body_of, ensure_queue, publish, running, settings_for, stored, transfer
from tests.support.raftlog.reclaiming import BODY_BYTES, KEPT, fill, trim
from tests.support.waiting import until

MIB = 1 << 20


def check(shard: ShardHandle, count: int) -> None:
    pieces = lookup.browse(shard.view, TOPIC, shard.number, 0, 100)
    assert [piece.first_offset for piece in pieces] == list(range(count - KEPT, count))
    for piece in pieces:
        assert shard.read(piece.reference) == body_of(piece.first_offset, BODY_BYTES)


def files_bytes(host: Host) -> int:
    sizes = []
    for path in host._opened.directory.log_folder.glob("*.segment"):
        # A segment may be deleted during the scan.
        with contextlib.suppress(FileNotFoundError):
            sizes.append(path.stat().st_size)
    return sum(sizes)


@pytest.mark.long
async def test_the_log_size_stays_proportional_to_live_data(tmp_path: Path) -> None:
    settings = settings_for(tmp_path, segment_bytes=MIB, flush_interval_ms=50, compaction_bytes_per_second=1 << 40)
    count = 60
    async with running(settings) as host:
        shard = host.shards[1]
        await ensure_queue(shard)
        half = await transfer(shard, 5_000, commit=0)
        await fill(shard, count)
        # Of the 18 MB written, 1.5 MB are live, plus a half batch that was prepared before them all.
        await until(lambda: files_bytes(host) <= 6 * MIB)
        await until(lambda: host.reclaiming.log_bytes == files_bytes(host))
        assert host.reclaiming.freed_bytes >= 12 * MIB
        assert host.reclaiming.compacted_bytes < 2 * MIB
        check(shard, count)
        kept = lookup.half(shard.view, half.batches[0].index, 0)
        assert kept is not None
        assert shard.read(kept.reference) == body_of(5_000)
    async with running(settings) as host:
        check(host.shards[1], count)
        assert host.shards[1].read(kept.reference) == body_of(5_000)
        await publish(host.shards[1], count, BODY_BYTES)


@pytest.mark.long
async def test_deleting_dead_letters_frees_their_bodies(tmp_path: Path) -> None:
    settings = settings_for(tmp_path, segment_bytes=MIB, flush_interval_ms=50, compaction_bytes_per_second=1 << 40)
    count = 30
    async with running(settings) as host:
        shard = host.shards[1]
        await ensure_queue(shard)
        await shard.propose(default_group("bank"))
        for number in range(count):
            await publish(shard, number, BODY_BYTES)
        leased = await shard.propose(Lease("bank", TOPIC, 1, 1, count, 1 << 40, 60_000, start_at_latest=False))
        assert isinstance(leased, Leased)
        given_up = tuple(LeasedRange(TOPIC, 1, piece.lease, piece.first_offset, 1) for piece in leased.spans)
        await shard.propose(NegativeAcknowledge("bank", given_up, 0, "poison", dead_letter=True))
        assert await trim(shard, count) == count
        # These 9 MB can no longer be delivered, but are all still needed.
        assert files_bytes(host) >= count * BODY_BYTES
        assert len(lookup.needed_bodies(shard.view, 0, 100)) == count
        drop = DropDeadLetters("bank", TOPIC, 1, 1, shard.clock_ms, 1_000)
        assert await shard.propose(drop) == DeadLettersDropped(count, 0, complete=True)
        await until(lambda: files_bytes(host) <= 3 * MIB, "the log's files to be given back")


async def test_an_idle_node_reclaims_the_most_recently_deleted_data(tmp_path: Path) -> None:
    """Segments are deleted after a flush, and on an idle node only the pass itself requests one."""
    settings = settings_for(tmp_path, segment_bytes=MIB, flush_interval_ms=86_400_000, flush_log_bytes=4 * MIB)
    async with running(settings) as host:
        shard = host.shards[0]
        await ensure_queue(shard)
        await fill(shard, 30)
        await until(lambda: host.reclaiming.freed_bytes >= 2 * MIB)
        check(shard, 30)


@pytest.mark.long
async def test_unpinned_segments_are_deleted_soon_even_on_an_idle_node(tmp_path: Path) -> None:
    """A snapshot ends after hours, long after the flush that would have freed the segments."""
    settings = settings_for(tmp_path, segment_bytes=MIB, flush_interval_ms=86_400_000, flush_log_bytes=4 * MIB)
    async with running(settings) as host:
        shard, flushes = host.shards[0], host._opened.log.flushes
        await ensure_queue(shard)
        pin = flushes.pin()
        await fill(shard, 30)
        await until(lambda: flushes.released >= 2, "files to be given up")
        flushed = host._upkeep.request()
        await until(lambda: host._upkeep.done(flushed), "a flush that cannot free them")
        assert host.reclaiming.freed_bytes == 0
        pin.release()
        await until(lambda: host.reclaiming.freed_bytes >= 2 * MIB, "the segments to be deleted")
        check(shard, 30)


@pytest.mark.long
async def test_a_shard_without_a_quorum_retains_only_its_own_bytes(tmp_path: Path) -> None:
    """It may wait for days while the node's other shards write gigabytes."""
    settings = settings_for(
        tmp_path, segment_bytes=MIB, flush_interval_ms=50, flush_log_bytes=MIB // 2, compaction_bytes_per_second=1 << 40
    )
    async with running(settings) as host:
        waiting, shard = host.shards[1], host.shards[2]
        await ensure_queue(waiting)
        await ensure_queue(shard)
        waiting._consensus._raft.callbacks.may_apply = lambda: False
        published = publish(waiting, 1)
        await until(lambda: waiting.last_index > waiting.applied_index, "an entry to wait")
        await fill(shard, 60)
        await until(lambda: files_bytes(host) <= 8 * MIB, "the room of the others to be given back")
        assert not published.done()
    with contextlib.suppress(OutcomeUnknown):
        await published
    async with running(settings) as host:
        await until(lambda: host.shards[1].applied_index == host.shards[1].last_index, "the entry to be applied")
        assert [body_of(1)] == list(stored(host.shards[1]).values())
        check(host.shards[2], 60)
