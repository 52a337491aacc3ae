"""Entries that cannot be applied for lack of a quorum retain no more of the log than their own bytes."""

from random import Random

import pytest

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.scan_start import REPEATED_MAX
from tests.support.logs import append, apply_all, entries, finish_group_commit, open_log
from tests.support.memory_disk import MemoryDisk
from tests.support.power_cut_store import PowerCutStore

SEGMENT_BYTES = 16 * 1024
WAITING = [b"first" * 100, b"", b"third"]


class TwoShards:
    """Shard 1 has a few uncommitted entries, while shard 0 makes progress."""

    def __init__(self, waiting: list[bytes]) -> None:
        self.disk, self.store = MemoryDisk(), PowerCutStore()
        self.log = open_log(self.disk, self.store, segment_bytes=SEGMENT_BYTES)
        for payload in waiting:
            append(self.log, 1, payload)
            if len(waiting) == len(WAITING):
                finish_group_commit(self.log)
        if self.log._drafts:
            finish_group_commit(self.log)

    def go_on(self, count: int = 20) -> None:
        for _ in range(count):
            append(self.log, 0, bytes(3_000))
            finish_group_commit(self.log)
        apply_all(self.log, self.store, 0, self.log.shard_state(0).last_index)

    def flush(self, bytes_max: int = 1 << 20) -> int:
        """Flush as a node does, and return the segment in which the next recovery starts."""
        self.log.repeat_waiting(SEGMENT_BYTES, bytes_max)
        self.store.write(self.log.checkpoint_pairs({}))
        self.store.flush()
        self.log.flushes.completed()
        if self.log._drafts:
            finish_group_commit(self.log)
        return self.log.flushes.start_segment

    def damage(self, payload: bytes) -> None:
        """Corrupt the first byte of the first entry with this payload, and reopen the log with an empty cache."""
        self.log.close()
        self.log = open_log(self.disk, self.store, seed=2, segment_bytes=SEGMENT_BYTES)
        data = self.disk.files[self.disk.segment_names()[0]].data
        data[bytes(data).index(payload)] ^= 1

    def reopened(self) -> NodeLog:
        return open_log(self.disk.killed(), self.store.at_batch(0), seed=2, segment_bytes=SEGMENT_BYTES)


def test_recovery_reads_little_however_long_a_shard_is_stalled() -> None:
    node = TwoShards(WAITING)
    for _ in range(5):
        node.go_on()
        node.flush()
        last = node.log.segments.numbers()[-1]
        assert last - node.flush() <= 1
    assert last > 15
    again = node.reopened()
    assert entries(again, 1) == WAITING
    assert again.flushes.start_read_bytes < 3 * SEGMENT_BYTES
    apply_all(again, node.store, 1, len(WAITING))
    assert entries(again, 1) == WAITING, "they are applied from where they lie now"


@pytest.mark.parametrize("seed", range(8))
def test_rewritten_entries_count_only_once_synced(seed: int) -> None:
    node = TwoShards(WAITING)
    node.go_on()
    node.log.repeat_waiting(SEGMENT_BYTES, 1 << 20)
    node.log.write_group_commit()
    node.log.note_synced(node.log.open_group_commit - 2)
    node.store.write(node.log.checkpoint_pairs({}))
    node.store.flush()
    node.log.flushes.completed()
    disk = node.disk.power_cut(Random(seed))
    assert entries(open_log(disk, node.store.at_batch(0), seed=2, segment_bytes=SEGMENT_BYTES), 1) == WAITING


@pytest.mark.parametrize("applied", range(1, len(WAITING) + 1))
@pytest.mark.parametrize("whole", range(len(WAITING) + 1))
def test_a_torn_group_commit_of_rewritten_entries_loses_nothing(applied: int, whole: int) -> None:
    """They are applied while that group commit is in flight, and a store flush records that."""
    node = TwoShards(WAITING)
    node.go_on()
    node.log.repeat_waiting(SEGMENT_BYTES, 1 << 20)
    node.log.write_group_commit()
    apply_all(node.log, node.store, 1, applied)
    node.store.write(node.log.checkpoint_pairs({}))
    node.store.flush()
    node.log.flushes.completed()
    disk = node.disk.killed()
    place = node.log.scan_start._repeated[0]
    data = disk.files[disk.segment_names()[-1]].data
    if whole < len(WAITING):
        data[place.offsets[whole] : place.offsets[whole] + 4] = bytes(4)
    assert entries(open_log(disk, node.store.at_batch(0), seed=2, segment_bytes=SEGMENT_BYTES), 1) == WAITING


@pytest.mark.long
def test_damaged_or_too_many_unapplied_entries_are_not_rewritten() -> None:
    node = TwoShards(WAITING)
    node.go_on()
    node.damage(b"third")
    assert node.flush() == node.flush() == 1
    with pytest.raises(BodyDamaged):
        node.log.read_entry(1, 3)
    assert node.log.read_entry(1, 1) == WAITING[0]

    many = TwoShards([b""] * (REPEATED_MAX + 1))
    many.go_on(60)
    assert many.flush() == many.flush() == 1


def test_stalled_shards_do_not_trigger_rewrites_of_each_other_forever() -> None:
    node = TwoShards(WAITING)
    for shard in (2, 3, 4):
        for _ in range(4):
            append(node.log, shard, bytes(SEGMENT_BYTES // 5))
            finish_group_commit(node.log)
    node.go_on(30)
    for _ in range(8):
        # One shard at a time.
        node.flush(SEGMENT_BYTES)
    assert node.log.flushes.bytes_since == 0


def test_a_shard_with_unreadable_entries_is_reported_at_once_and_uses_no_rewrite_budget() -> None:
    node = TwoShards(WAITING)
    for payload in WAITING:
        append(node.log, 2, payload)
    finish_group_commit(node.log)
    node.go_on()
    node.damage(b"third")
    assert node.log.repeat_waiting(SEGMENT_BYTES, sum(map(len, WAITING))) == {1}
    assert {draft.shard for draft in node.log._drafts} == {2}
