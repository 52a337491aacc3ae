"""The scrub finds damage to live data before a reader does, and reports nothing else."""

import errno
import os
from collections.abc import Iterator
from random import Random

import pytest

from tallymq.raftlog.maintenance import entry_locations, scrubbing
from tallymq.raftlog.maintenance.scrubbing import Scrubbing, Work
from tallymq.raftlog.storage.keys import first_location_key, location_key, scrub_key
from tallymq.raftlog.wal.records import BLOCK_BYTES, HEADER_BYTES
from tallymq.raftlog.wal.segments import segment_name
from tests.support.memory_disk import MemoryDisk, MemoryFile
from tests.support.raftlog.bad_blocks import damage, location_of
from tests.support.raftlog.shards import BODY_BYTES, COUNT, OneShard

pytestmark = pytest.mark.sample(1, rest="long")

NEEDED = (1, 7, 50)


@pytest.fixture(autouse=True)
def _short_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(entry_locations, "SPAN", 10)
    monkeypatch.setattr(scrubbing, "WORK_BYTES", 3 * BODY_BYTES)


def scrubbed(shard: OneShard) -> Scrubbing:
    return Scrubbing(shard.log, shard.store, shard.reclaiming._states)


def works(scrubbing: Scrubbing) -> Iterator[Work]:
    while (work := scrubbing.next()) is not None:
        yield work


def found(shard: OneShard, scrubbing: Scrubbing | None = None) -> list[int]:
    """The entries that a pass finds damaged."""
    scrub = scrubbing or scrubbed(shard)
    damaged: list[int] = []
    for work in works(scrub):
        work.run(shard.disk)
        damaged += [item.index for item in scrub.done(work)]
    scrub.finish(1_000)
    return damaged


@pytest.mark.parametrize("at", [0, 5, 20, HEADER_BYTES, HEADER_BYTES + 1_000, HEADER_BYTES + BODY_BYTES - 1])
def test_damage_anywhere_in_an_entry_above_the_base_is_found(at: int) -> None:
    shard = OneShard(*NEEDED)
    assert found(shard) == []
    for index in (2, 33, COUNT):
        damage(shard, index, at)
    assert found(shard) == [2, 33, COUNT]


def test_below_the_base_only_needed_bodies_are_scrubbed() -> None:
    shard = OneShard(*NEEDED, live_share_max=0.0)
    shard.drop_prefix(0, 60)
    shard.flush()
    for index in (7, 8, 30, 50, 59):
        damage(shard, index, 500)
    shard.store.write([(location_key(0, 1), None)])
    assert found(shard) == [1, 7, 50], "a body without a location is requested too"


def test_a_body_moved_by_compaction_is_not_reported_as_damaged() -> None:
    shard = OneShard(*NEEDED)
    scrub = scrubbed(shard)
    taken = list(works(scrub))
    for index in (7, 50):
        damage(shard, index, 500)
    for work in taken:
        work.run(shard.disk)
    for index in (7, 50):
        damage(shard, index, 500)
    assert shard.reclaim()
    assert [item for work in taken for item in scrub.done(work)] == []
    assert scrub.damaged_bodies == 0


@pytest.mark.parametrize("number", [errno.EIO, errno.ENODATA, errno.EILSEQ])
@pytest.mark.parametrize("window_bytes", [2 * BLOCK_BYTES, 2 * BLOCK_BYTES - 80, 128 << 10])
def test_an_unreadable_block_is_reported_without_its_neighbours(
    number: int, window_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With direct I/O, Linux reports a lost sector by three different errors. None may be retried forever."""
    shard = OneShard(*NEEDED)
    place = location_of(shard, 33)
    bad, failed = place.offset // BLOCK_BYTES * BLOCK_BYTES, []
    name = segment_name(place.segment, shard.log.segments.salt(place.segment))

    class BadBlock(MemoryFile):
        def read(self, offset: int, length: int) -> bytes:
            if offset < bad + BLOCK_BYTES and bad < offset + length:
                failed.append(offset)
                raise OSError(number, os.strerror(number))
            return super().read(offset, length)

    def opened(self: MemoryDisk, wanted: str) -> MemoryFile:
        return (BadBlock if wanted == name else MemoryFile)(self, self.files[wanted])

    monkeypatch.setattr(MemoryDisk, "open_past_cache", opened)
    monkeypatch.setattr(scrubbing, "WORK_BYTES", 100 * BODY_BYTES)
    monkeypatch.setattr(scrubbing, "WINDOW_BYTES", window_bytes)
    assert found(shard) == [33]
    assert len(failed) <= 3, "each may cost a disk half a minute, and the node the thread that looks after its room"


def test_other_disk_errors_are_not_reported_as_damage(monkeypatch: pytest.MonkeyPatch) -> None:
    shard = OneShard(*NEEDED)

    def refused(self: MemoryDisk, wanted: str) -> MemoryFile:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(MemoryDisk, "open_past_cache", refused)
    with pytest.raises(OSError, match="Too many"):
        found(shard)


@pytest.mark.parametrize("seed", range(5))
def test_a_scrub_pass_completes_across_repeated_kills_and_misses_nothing(seed: int) -> None:
    shard, random = OneShard(*NEEDED), Random(seed)
    wanted = sorted(random.sample(range(1, COUNT + 1), 8))
    for index in wanted:
        damage(shard, index, 100 + index)
    damaged: set[int] = set()
    for _ in range(100):
        scrub = scrubbed(shard)
        for _ in range(random.randint(1, 5)):
            if (work := scrub.next()) is None:
                break
            # Work that was taken but not yet verified when the process ends is skipped for this pass.
            work.run(shard.disk)
            damaged |= {item.index for item in scrub.done(work)}
        else:
            shard.store = type(shard.store)(shard.store.pairs())
            shard.attach(shard.log)
            continue
        break
    assert sorted(damaged) == wanted
    scrub.finish(123_456)
    assert scrubbed(shard).finished_ms == 123_456
    assert found(shard, scrubbed(shard)) == wanted, "the next pass begins at the beginning"


def test_a_unit_of_scrub_work_is_bounded() -> None:
    shard = OneShard(*range(1, COUNT + 1))
    for work in works(scrubbed(shard)):
        assert sum(item.location.length for item in work.items if item.location) <= 3 * BODY_BYTES


def test_the_scrub_position_has_its_own_key_and_defaults_to_the_start() -> None:
    shard = OneShard()
    assert scrub_key() == b"\x08"
    assert first_location_key(0xFFFF) < scrub_key()
    assert scrubbed(shard).finished_ms == 0


def test_an_invalid_scrub_position_restarts_the_pass_without_failing_startup() -> None:
    shard = OneShard(*NEEDED)
    shard.store.write([(scrub_key(), b"\0\1")])
    damage(shard, NEEDED[0], 5)
    assert found(shard) == [NEEDED[0]]
