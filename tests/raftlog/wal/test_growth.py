"""The segment that a start opens grows as it fills, and survives a full disk and power cuts while it does."""

import errno

import pytest

from tallymq.raftlog.errors import LogFull
from tallymq.raftlog.wal import recovery
from tallymq.raftlog.wal.records import BLOCK_BYTES
from tests.support.log_machine import LogMachine
from tests.support.logs import append, entries, finish_group_commit, open_log
from tests.support.memory_disk import MemoryDisk, MemoryFile
from tests.support.memory_store import MemoryStore

MIB = 1 << 20
BODY = b"x" * (MIB - 20_000)


def sizes(log):
    return [log.segments.length(number) for number in log.segments.numbers()]


def write(log, body=BODY):
    append(log, 0, body)
    finish_group_commit(log)


def reopened(disk):
    return entries(open_log(disk.killed(), MemoryStore(), seed=2), 0)


def test_the_first_segment_doubles_up_to_its_limit_and_the_next_is_allocated_in_full():
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), segment_bytes=6 * MIB)
    assert sizes(log) == [MIB]
    seen = []
    for _ in range(7):
        write(log)
        seen.append([size / MIB for size in sizes(log)])
    assert seen == [[1], [2], [4], [4], [6], [6], [6, 6]]
    assert reopened(disk) == [BODY] * 7


def test_on_low_space_a_segment_stops_growing_so_that_it_can_be_reclaimed():
    disk = MemoryDisk(capacity=20 * MIB)
    log = open_log(disk, MemoryStore(), segment_bytes=32 * MIB)
    for _ in range(3):
        write(log)
    assert sizes(log) == [2 * MIB, 2 * MIB]


def test_a_failed_growth_returns_its_blocks_and_keeps_what_was_written(monkeypatch):
    def allocate_a_part(file, length):
        file.truncate(file.length() + BLOCK_BYTES)
        raise OSError(errno.ENOSPC, "No space left on device")

    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), segment_bytes=8 * MIB)
    with monkeypatch.context() as full:
        full.setattr(MemoryFile, "allocate", allocate_a_part)
        # A segment's first group commit is written even beyond the allocated space.
        write(log, 2 * BODY)
        used_bytes = disk.used_bytes()
        append(log, 0, BODY)
        with pytest.raises(LogFull):
            log.write_group_commit()
        assert disk.used_bytes() == used_bytes
    assert reopened(disk) == [2 * BODY]
    finish_group_commit(log)
    assert reopened(disk) == [2 * BODY, BODY]


def test_an_unsynced_group_commit_whose_growth_was_lost_is_a_torn_tail():
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), segment_bytes=8 * MIB)
    write(log)
    append(log, 0, BODY)
    log.write_group_commit()
    (name,) = disk.segment_names()
    disk.open(name).truncate(MIB)
    assert reopened(disk) == [BODY]


def allocate_until_the_next_sync(file, length):
    """Extend a file as fallocate does: a power cut before the next sync undoes it."""
    data = file._content.data
    data.extend(bytes(max(length - len(data), 0)))


@pytest.mark.parametrize("seed", range(6))
def test_synced_data_survives_power_cuts_while_segments_grow(seed, monkeypatch):
    monkeypatch.setattr(recovery, "FIRST_ALLOCATION_BYTES", 2 * BLOCK_BYTES)
    if seed % 2:
        monkeypatch.setattr(MemoryFile, "allocate", allocate_until_the_next_sync)
    machine = LogMachine(seed)
    for _ in range(8):
        for _ in range(machine.random.randint(1, 40)):
            machine.step()
        machine.crash(power=True)
    assert machine.crashes == 8
