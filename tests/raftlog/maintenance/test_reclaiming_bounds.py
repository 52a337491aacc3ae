"""A compaction pass has bounded memory and writes for any number of bodies, shards and segments."""

from collections.abc import Iterable, Iterator

import pytest

from tallymq.raftlog.maintenance import copying, reclaiming
from tallymq.raftlog.maintenance.reclaiming import Reclaiming, _Survey
from tallymq.raftlog.storage.locations import Location
from tallymq.raftlog.storage.store import Pair
from tallymq.raftlog.wal.bodies import BodyReader
from tallymq.raftlog.wal.records import HEADER_BYTES
from tests.support.logs import append, apply_all, finish_group_commit, open_log
from tests.support.memory_disk import MemoryDisk, MemoryFile
from tests.support.power_cut_store import PowerCutStore
from tests.support.raftlog.bad_blocks import damage
from tests.support.raftlog.shards import BODY_BYTES, OneShard
from tests.support.reclaim_machine import StoredState


def test_live_bodies_are_copied_in_bounded_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copying, "COPIES_MAX", 4)
    needed = range(1, 60)
    shard = OneShard(*needed, live_share_max=1.0)
    written: list[int] = []
    write = shard.store.write

    def noting_write(pairs: object) -> bool:
        listed = list(pairs)  # type: ignore[call-overload]
        written.append(sum(value is not None and key[:1] == b"\x03" for key, value in listed))
        return write(listed)

    monkeypatch.setattr(shard.store, "write", noting_write)
    assert shard.reclaim(), "segments are still deleted"
    assert 0 < max(written) <= 4
    assert all(shard.log.read_slice(0, index, 0, 20) == shard.body(index)[:20] for index in needed)


def test_copies_count_toward_the_budget_only_until_their_source_segments_are_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Overlapping snapshots always pin some segments, but never the same ones for long."""
    monkeypatch.setattr(reclaiming, "COPIED_BYTES_MAX", HEADER_BYTES + BODY_BYTES)
    shard = OneShard(1, 70)
    first = shard.log.flushes.pin()
    while not shard.log.flushes.released:
        shard.reclaim(passes=1)
    second = shard.log.flushes.pin()
    shard.reclaim()
    assert shard.reclaiming.copier.copied_bytes == BODY_BYTES
    first.release()
    assert shard.reclaim()
    assert shard.reclaiming.copier.copied_bytes == 2 * BODY_BYTES
    second.release()


class Counted(dict[tuple[int, int], int]):
    """A dict that counts its reads."""

    read = 0

    def items(self) -> Iterator[tuple[tuple[int, int], int]]:  # type: ignore[override]
        for item in super().items():
            self.read += 1
            yield item


def test_the_last_entries_of_the_segments_are_scanned_once_for_all_shards(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk, store, shards, rounds = MemoryDisk(), PowerCutStore(), range(20), 6
    log = open_log(disk, store, segment_bytes=32 * 1024)
    for _ in range(rounds):
        for shard in shards:
            append(log, shard, bytes(1_500))
        finish_group_commit(log)
    for shard in shards:
        apply_all(log, store, shard, rounds)
    assert store.write(log.checkpoint_pairs(dict.fromkeys(shards, rounds)))
    store.flush()
    log.flushes.completed()
    found: list[Counted] = []
    drop = Reclaiming._drop_prefixes

    def counting(self: Reclaiming, numbers: list[int], survey: _Survey) -> None:
        survey.raft_last = Counted(survey.raft_last)
        found.append(survey.raft_last)
        drop(self, numbers, survey)

    monkeypatch.setattr(Reclaiming, "_drop_prefixes", counting)
    dropped: dict[int, int] = {}
    states = {shard: StoredState(store, shard) for shard in shards}
    passing = Reclaiming(log, store, states, 0.2, dropped.__setitem__)
    while passing.step() is not None:
        pass
    (last,) = found
    assert len(last) > 2 * len(shards)
    assert last.read == len(last)
    assert dropped.keys() == set(shards)


def test_a_pass_releases_all_dead_segments_despite_pins() -> None:
    """Each pass reads every location, so a log would outgrow passes that always freed the same amount."""
    store, count = PowerCutStore(), 200
    log = open_log(MemoryDisk(), store, segment_bytes=32 * 1024)
    for _ in range(count):
        # One segment per entry.
        append(log, 0, bytes(20_000))
        finish_group_commit(log)
    apply_all(log, store, 0, count)

    def flush() -> list[str]:
        assert store.write(log.checkpoint_pairs({0: count}))
        store.flush()
        log.flushes.completed()
        return log.flushes.detach()

    assert flush() == []
    log.drop_prefix(0, count // 2, 1, b"")
    finish_group_commit(log)
    pin = log.flushes.pin()
    passing = Reclaiming(log, store, {0: StoredState(store, 0)}, 0.2, lambda shard, index: None)
    while passing.step() is not None:
        pass
    assert log.flushes.released == count // 2
    assert flush() == []
    pin.release()
    assert len(flush()) == log.flushes.released


def test_passes_share_one_copy_budget_while_released_segments_are_pinned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A snapshot may take hours, and repeated passes would fill the disk meanwhile."""
    shard = OneShard(1, 50)
    pin = shard.log.flushes.pin()
    with monkeypatch.context() as bound:
        bound.setattr(reclaiming, "COPIED_BYTES_MAX", HEADER_BYTES + BODY_BYTES)
        assert shard.reclaim() == []
        assert shard.reclaiming.copier.copied_bytes == BODY_BYTES
    given_up = shard.log.flushes.released
    assert shard.reclaim() == []
    assert shard.reclaiming.copier.copied_bytes == 2 * BODY_BYTES, "one message must not keep all files behind its own"
    assert shard.log.flushes.released > given_up
    pin.release()
    assert len(shard.reclaim()) > 8


def test_the_log_size_is_computed_without_querying_every_file(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = MemoryDisk()
    log = open_log(disk, PowerCutStore(), segment_bytes=32 * 1024)

    def log_bytes() -> int:
        return sum(log.segments.length(number) for number in log.segments.numbers())

    def grow() -> None:
        append(log, 0, bytes(20_000))
        finish_group_commit(log)

    for _ in range(10):
        grow()
    assert log_bytes() == sum(len(disk.files[name].data) for name in disk.segment_names())
    asked, length = [], MemoryFile.length

    def counting(self: MemoryFile) -> int:
        asked.append(self)
        return length(self)

    monkeypatch.setattr(MemoryFile, "length", counting)
    assert log_bytes() == sum(len(disk.files[name].data) for name in disk.segment_names())
    assert len(asked) == 1, "of the newest, which grows"
    grow()
    grow()
    assert log_bytes() == sum(len(disk.files[name].data) for name in disk.segment_names())


def test_bodies_that_died_after_the_scan_are_dropped_one_per_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    needed = range(1, 7)
    shard = OneShard(*needed, live_share_max=1)
    shard.reclaim(passes=1)
    carry, write = copying.Copier.empty, shard.store.write
    forgotten = 0

    def given_up(*arguments: object) -> Iterator[bool]:
        shard.store.write([(shard.body_key(index), None) for index in needed])
        monkeypatch.setattr(shard.store, "write", counting)
        return carry(*arguments)

    def counting(pairs: Iterable[Pair]) -> bool:
        nonlocal forgotten
        forgotten += 1
        return write(pairs)

    monkeypatch.setattr(copying.Copier, "empty", given_up)
    slices = [forgotten]
    while shard.reclaiming.step() is not None:
        slices.append(forgotten)
    assert slices[-1] == len(needed)
    assert set(slices) == set(range(len(needed) + 1))


def test_a_pass_reports_a_limited_number_of_damaged_bodies_and_reads_one_per_slice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(copying, "DAMAGED_MAX", 3)
    shard = OneShard(*range(1, 7), live_share_max=1)
    asked: list[int] = []
    slices: list[int] = []
    for index in range(1, 7):
        damage(shard, index, 0)
    shard.reclaim(passes=1)
    shard.reclaiming.copier.on_damaged = lambda _, index: asked.append(index)
    for _ in range(2):
        asked.clear()
        while shard.reclaiming.step() is not None:
            slices.append(len(asked))
        assert asked == [1, 2, 3]
    assert {1, 2, 3} <= set(slices)


def test_a_damaged_body_is_read_once_and_reported_in_each_pass_until_repaired(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each read of a failing disk may block the event loop for half a minute."""
    shard = OneShard(1, live_share_max=1)
    damage(shard, 1, 0)
    asked: list[int] = []
    read: list[int] = []
    shard.reclaiming.copier.on_damaged = lambda _, index: asked.append(index)
    open_body = shard.log.open_body

    def noting(number: int, index: int, location: Location) -> BodyReader:
        read.append(index)
        return open_body(number, index, location)

    monkeypatch.setattr(shard.log, "open_body", noting)
    # The first pass lets Raft forget the entry.
    shard.reclaim(passes=4)
    assert (asked, read) == ([1, 1, 1], [1])
    shard.reclaiming.copier.retry_damaged()
    assert shard.reclaim(passes=2) == []
    assert (asked, read) == ([1] * 5, [1, 1]), "the disk may have had a bad moment"
    copy = shard.log.append_body_copy(0, 1, 3, 0, shard.body(1))
    finish_group_commit(shard.log)
    assert shard.store.write([copy.pair()])
    assert shard.reclaim()
    assert asked == [1] * 5
