"""Disk errors raise specific exceptions and leave nothing half accepted. A failed sync is fatal."""

import errno

import pytest

from tallymq.raftlog.errors import LogFull, LogWriteFailed, SyncFailed
from tests.support.logs import append, entries, finish_group_commit, open_log
from tests.support.memory_disk import MemoryDisk
from tests.support.memory_store import MemoryStore


def fail(disk: MemoryDisk, operation: str, number: int) -> None:
    """Make every operation of this name fail from now on."""

    def before(name: str) -> None:
        if name == operation:
            raise OSError(number, "made to fail")

    disk.before = before


def heal(disk: MemoryDisk) -> None:
    disk.before = lambda name: None


def test_a_full_disk_rejects_the_group_commit_and_a_retry_succeeds_once_there_is_space() -> None:
    disk = MemoryDisk()
    store = MemoryStore()
    log = open_log(disk, store, segment_bytes=16 * 1024)
    append(log, 0, b"before")
    finish_group_commit(log)
    disk.capacity = 16 * 1024 + 3000
    append(log, 0, bytes(14 * 1024))
    opened, names = log.open_group_commit, disk.names()
    for _ in range(3):
        with pytest.raises(LogFull):
            log.write_group_commit()
        assert (log.open_group_commit, disk.names()) == (opened, names)
    disk.capacity = 1 << 30
    assert entries(open_log(disk.killed(), MemoryStore(), seed=2), 0) == [b"before"]
    assert finish_group_commit(log) == opened
    assert entries(open_log(disk.killed(), store, seed=3), 0) == [b"before", bytes(14 * 1024)]


def test_an_oversized_group_commit_that_fills_the_disk_leaves_no_trace() -> None:
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), segment_bytes=16 * 1024)
    disk.capacity = 24 * 1024
    append(log, 0, bytes(64 * 1024))
    with pytest.raises(LogFull):
        log.write_group_commit()
    disk.capacity = 1 << 30
    assert entries(open_log(disk.killed(), MemoryStore(), seed=2), 0) == []
    finish_group_commit(log)
    assert entries(open_log(disk.killed(), MemoryStore(), seed=2), 0) == [bytes(64 * 1024)]


def test_a_full_disk_at_startup_is_reported_and_nothing_is_lost() -> None:
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore())
    append(log, 0, b"kept")
    finish_group_commit(log)
    full = disk.killed()
    full.create("somebody else's").allocate(1 << 20)
    full.capacity = (1 << 20) + 3 * 4096
    with pytest.raises(LogFull, match="too full"):
        open_log(full, MemoryStore(), seed=2)
    full.capacity = 1 << 30
    assert entries(open_log(full, MemoryStore(), seed=3), 0) == [b"kept"]


def test_the_preallocated_tail_is_enough_space_to_start_on_a_full_disk() -> None:
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), segment_bytes=1 << 20)
    append(log, 0, b"kept")
    finish_group_commit(log)
    full = disk.killed()
    full.capacity = 1 << 20
    again = open_log(full, MemoryStore(), seed=2, segment_bytes=1 << 20)
    # The segment is small, and the log knows its size.
    append(again, 0, bytes(60_000))
    finish_group_commit(again)
    append(again, 0, bytes(60_000))
    finish_group_commit(again)
    assert entries(open_log(full.killed(), MemoryStore(), seed=3), 0) == [b"kept", bytes(60_000), bytes(60_000)]


def test_a_failed_sync_is_final() -> None:
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore())
    append(log, 0, b"entry")
    log.write_group_commit()
    fail(disk, "synchronize", errno.EIO)
    with pytest.raises(SyncFailed):
        log.sync()
    heal(disk)
    with pytest.raises(SyncFailed):
        log.sync()
    with pytest.raises(SyncFailed):
        log.append_entry(0, 2, 1, [b"more"])
    with pytest.raises(SyncFailed):
        log.append_hard_state(0, 2, "")
    with pytest.raises(SyncFailed):
        log.write_group_commit()
    assert log.synced_group_commit == 0
    log.close()


def test_a_failed_sync_of_a_new_files_name_is_final_too() -> None:
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), segment_bytes=8192)
    append(log, 0, bytes(3000))
    finish_group_commit(log)
    append(log, 0, bytes(3000))
    log.write_group_commit()
    assert len(disk.segment_names()) == 2
    fail(disk, "synchronize_names", errno.EIO)
    with pytest.raises(SyncFailed):
        log.sync()


def test_a_failed_write_stops_the_log() -> None:
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore())
    append(log, 0, b"entry")
    fail(disk, "write", errno.EIO)
    with pytest.raises(LogWriteFailed):
        log.write_group_commit()
    heal(disk)
    with pytest.raises(SyncFailed):
        log.write_group_commit()


def test_every_file_written_by_a_group_commit_is_synced() -> None:
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), segment_bytes=8192)
    for number in range(5):
        append(log, 0, b"%d" % number * 3000)
        written = log.write_group_commit()
    assert written is not None
    assert len(disk.segment_names()) == 5
    synced: list[str] = []
    disk.before = synced.append
    log.sync()
    assert synced == ["synchronize"] * 5 + ["synchronize_names", "write", "synchronize"], "the high mark comes last"
    log.note_synced(written)
    synced.clear()
    append(log, 0, b"next")
    finish_group_commit(log)
    assert synced.count("synchronize") == 2, "the new segment and the high mark"


def test_invalid_calls_are_rejected_and_change_nothing() -> None:
    log = open_log(MemoryDisk(), MemoryStore())
    append(log, 0, b"one")
    before = log.shard_state(0)
    with pytest.raises(ValueError, match="cannot follow"):
        log.append_entry(0, 3, 1, [b"gap"])
    with pytest.raises(ValueError, match="cannot truncate shard 0 at 5"):
        log.append_truncate(0, 5)
    with pytest.raises(ValueError, match="not written"):
        log.location_pair(0, 1)
    log.append_hard_state(0, 4, "a")
    with pytest.raises(ValueError, match="cannot decrease from 4 to 3"):
        log.append_hard_state(0, 3, "a")
    finish_group_commit(log)
    log.applied(0, 1)
    with pytest.raises(ValueError, match="cannot truncate shard 0 at 1"):
        log.append_truncate(0, 1)
    assert log.shard_state(0).last_index == before.last_index
    with pytest.raises(IndexError):
        log.read_entry(0, 2)
