"""Repeated damage and read errors: a log with missing records is never treated as intact."""

from itertools import pairwise

import pytest

from tallymq.raftlog.errors import LogDamaged
from tallymq.raftlog.maintenance.disk_space import Ballast, free_space_for_startup
from tallymq.raftlog.wal.checkpoint import BEGINNING
from tallymq.raftlog.wal.damage import DamagedLogReader
from tallymq.raftlog.wal.payloads import Position
from tallymq.raftlog.wal.reader import LogReader
from tallymq.raftlog.wal.records import BLOCK_BYTES, Kind, Record
from tallymq.raftlog.wal.segments import Segments
from tests.support.logs import append, apply_all, finish_group_commit
from tests.support.memory_disk import MemoryDisk
from tests.support.memory_store import MemoryStore
from tests.support.raftlog.bad_blocks import BadBlocks
from tests.support.raftlog.shards import SHARDS, busy_log, opened, places


def group_commits_of(disk: MemoryDisk, store: MemoryStore) -> list[tuple[str, Record]]:
    return [item for item in places(disk, store) if item[1].kind == Kind.GROUP_COMMIT]


def test_two_lost_group_commits_across_a_segment_boundary_cannot_be_attributed() -> None:
    """The next group commit describes only the second, so the shards of the first are unknown."""
    store = MemoryStore()
    disk = busy_log(store)
    rounds = group_commits_of(disk, store)
    pairs = [pair for pair in pairwise(rounds) if pair[0][0] != pair[1][0]]
    assert pairs
    for pair in pairs:
        copy = disk.killed()
        for name, record in pair:
            copy.files[name].data[record.offset + 8] ^= 1
        with pytest.raises(LogDamaged):
            opened(copy, MemoryStore(store.pairs()), 5)


def lost_once(store: MemoryStore, *, shards: tuple[int, ...] = (3,)) -> MemoryDisk:
    """Return a log in which these shards lost records and were reset. The loss record is sealed."""
    disk = MemoryDisk()
    log = opened(disk, store, 1)
    for shard in SHARDS:
        log.append_hard_state(shard, 4, "b")
        append(log, shard, b"first of %d" % shard)
    finish_group_commit(log)
    for shard in SHARDS:
        append(log, shard, b"second of %d" % shard)
    finish_group_commit(log)
    log.close()
    for shard in shards:
        content = disk.files[disk.segment_names()[0]].data
        content[content.index(b"second of %d" % shard)] ^= 1
    log = opened(disk, store, 2)
    assert [shard for shard in SHARDS if log.shard_state(shard).storage_id] == list(shards)
    return disk


def test_state_under_a_new_storage_id_depends_on_no_earlier_record() -> None:
    """Later damage to the term and vote from before the loss must not revert them under the same storage ID."""
    store = MemoryStore()
    disk = lost_once(store)
    memory = opened(disk.killed(), MemoryStore(store.pairs()), 3).shard_state(3).storage_id
    found = [item for item in places_from_start(disk) if (item[1].kind, item[1].shard) == (Kind.HARD_STATE, 3)]
    name, record = found[0]
    disk.files[name].data[record.end - 1] ^= 1
    state = opened(disk, store, 4).shard_state(3)
    assert state.storage_id == memory
    assert (state.term, state.voted_for) == (4, "b")


def test_a_reset_shard_keeps_the_term_of_its_applied_entry() -> None:
    """Simulator seed 0: the record of that term was damaged, while the store had applied an entry of it."""
    store, disk = MemoryStore(), MemoryDisk()
    log = opened(disk, store, 1)
    for term, vote in ((4, "b"), (5, "c")):
        log.append_hard_state(3, term, vote)
        append(log, 3, b"in term %d" % term, term=term)
        finish_group_commit(log)
    apply_all(log, store, 3, 2)
    log.close()
    found = [item for item in places_from_start(disk) if (item[1].kind, item[1].shard) == (Kind.HARD_STATE, 3)]
    name, record = found[-1]
    disk.files[name].data[record.end - 1] ^= 1
    for seed in (2, 3):
        log = opened(disk, store, seed)
        state = log.shard_state(3)
        assert (state.storage_id != 0, state.base_term, state.term, state.voted_for) == (True, 5, 5, "")
        log.close()


def test_damage_after_a_loss_record_in_the_same_group_commit_is_a_new_loss() -> None:
    """There is also damage before the loss record, and the first gap must not hide the second."""
    store = MemoryStore()
    disk = lost_once(store, shards=SHARDS)
    log = opened(disk, store, 3)
    memories = {shard: log.shard_state(shard).storage_id for shard in SHARDS}
    # Both were reset in one group commit. Damage the first shard's loss record and the last one's term and vote.
    names = {int(name.split("-")[1], 16): name for name in disk.segment_names()}
    reader = DamagedLogReader(Segments(disk, 4), BEGINNING, Position(9, 0))
    records = [(names[item.segment], item.record) for item in reader.records()]
    first = next(item for item in records if item[1].kind == Kind.LOSS)
    last = [item for item in records if (item[1].kind, item[1].shard) == (Kind.HARD_STATE, SHARDS[-1])][-1]
    assert first[1].shard != SHARDS[-1]
    assert first[0] == last[0]
    for name, record in (first, last):
        disk.files[name].data[record.end - 1] ^= 1
    log = opened(disk, store, 4)
    for shard in (first[1].shard, SHARDS[-1]):
        assert log.shard_state(shard).storage_id not in (0, memories[shard])


def test_a_loss_is_sealed_before_any_peer_learns_of_it() -> None:
    """Damage to it then counts as damage. As a torn tail it would be truncated, with what was requested under it."""
    store = MemoryStore()
    disk = lost_once(store)
    content = disk.files[disk.segment_names()[-1]].data
    reader = DamagedLogReader(Segments(disk, 4), BEGINNING, Position(9, 0))
    losses = [item for item in reader.records() if item.record.kind == Kind.LOSS]
    before = opened(disk.killed(), MemoryStore(store.pairs()), 8).shard_state(3).storage_id
    content[losses[0].record.end - 1] ^= 1
    assert reader.synced >= Position(losses[0].segment, losses[0].record.end)
    assert opened(disk, store, 9).shard_state(3).storage_id not in (0, before)


def test_segments_from_before_a_loss_stay_until_unpinned() -> None:
    """They survive restarts and flushes: two members that lose state at once may hold the only intact copies."""
    store = MemoryStore()
    disk = lost_once(store)
    kept = disk.segment_names()[0]
    for seed in range(3, 6):
        log = opened(disk, store, seed)
        for shard in SHARDS:
            append(log, shard, b"later %d" % seed, term=5)
        finish_group_commit(log)
        for shard in SHARDS:
            apply_all(log, store, shard, log.shard_state(shard).last_index)
        for _ in range(2):
            store.write(log.checkpoint_pairs({}))
            log.flushes.completed()
            log.flushes.release(range(log.flushes.start_segment))
        log.flushes.remove(log.flushes.detach())
        assert kept in disk.names()
        log.unpin_pre_reset(0)
        log.close()
    log = opened(disk, store, 6)
    log.unpin_pre_reset(3)
    for _ in range(2):
        store.write(log.checkpoint_pairs({}))
        log.flushes.completed()
        log.flushes.release(range(log.flushes.start_segment))
    log.flushes.remove(log.flushes.detach())
    assert kept not in disk.names()


def test_an_unreadable_block_in_the_last_group_commit_is_damage_and_not_a_torn_tail() -> None:
    """No later record confirms that it was synced, but a torn write does not cause a read error."""
    for block in range(4):
        disk, store = MemoryDisk(), MemoryStore()
        log = opened(disk, store, 1, segment_bytes=1 << 20)
        append(log, 0, b"first")
        append(log, 3, b"first")
        finish_group_commit(log)
        append(log, 3, b"small")
        append(log, 0, b"large".ljust(14_000, b"."))
        log.append_hard_state(7, 9, "b")
        finish_group_commit(log)
        begin = max(record.offset for _, record in places_from_start(disk) if record.kind == Kind.GROUP_COMMIT)
        bad = BadBlocks(disk, disk.segment_names()[0], begin // BLOCK_BYTES + block)
        before = {name: bytes(content.data) for name, content in bad.files.items()}
        with pytest.raises(LogDamaged, match="the disk reports an error at byte"):
            opened(bad, MemoryStore(store.pairs()), 2, may_lose=False, segment_bytes=1 << 20)
        assert before == {name: bytes(content.data) for name, content in bad.files.items()}
        if block == 0:
            # No record says what the last group commit held.
            with pytest.raises(LogDamaged):
                opened(bad, store, 2, segment_bytes=1 << 20)
            continue
        log = opened(bad, store, 2, segment_bytes=1 << 20)
        lost = [shard for shard in SHARDS if log.shard_state(shard).storage_id]
        # The entry's record spans all these blocks, and the following record is in the last.
        assert lost == ([0, 7] if block == 3 else [0])
        assert log.read_entry(3, 2) == b"small"
        log.close()
        again = opened(bad, store, 3, segment_bytes=1 << 20)
        assert [shard for shard in SHARDS if again.shard_state(shard).storage_id] == lost
        assert again.read_entry(3, 2) == b"small"


def test_a_start_on_a_full_disk_keeps_the_block_that_reveals_a_lost_group_commit() -> None:
    """Preallocated space is released before the log is read, but an unreadable block may be a group commit."""
    disk, store = MemoryDisk(), MemoryStore()
    log = opened(disk, store, 1, segment_bytes=1 << 20)
    for payload in (b"first", b"last".ljust(14_000, b".")):
        append(log, 0, payload)
        finish_group_commit(log)
    (name,) = disk.segment_names()
    begin = max(record.offset for _, record in places_from_start(disk) if record.kind == Kind.GROUP_COMMIT)
    bad = BadBlocks(disk, name, begin // BLOCK_BYTES)
    bad.capacity = bad.used_bytes()
    free_space_for_startup(bad, Ballast(bad, 0, 0), 1 << 16)
    assert bad.files[name].data == disk.files[name].data, "the rest of the group commit is kept for a manual repair"
    with pytest.raises(LogDamaged, match="the disk reports an error at byte"):
        opened(bad, store, 2, may_lose=False, segment_bytes=1 << 20)


def places_from_start(disk: MemoryDisk) -> list[tuple[str, Record]]:
    names = {int(name.split("-")[1], 16): name for name in disk.segment_names()}
    return [(names[found.segment], found.record) for found in LogReader(Segments(disk, 4), BEGINNING).records()]
