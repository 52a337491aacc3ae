"""Damage above the flushed applied index resets only the shards that lost records."""

from random import Random

import pytest

from tallymq.raftlog.errors import BodyDamaged, LogDamaged
from tallymq.raftlog.storage.keys import applied_key, checkpoint_key, encode_applied
from tallymq.raftlog.wal.checkpoint import decode_checkpoint
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.payloads import COUNTED_MAX
from tallymq.raftlog.wal.records import HEADER_BYTES, RAFT_KINDS, Kind
from tests.support.logs import append, apply_all, finish_group_commit
from tests.support.memory_disk import MemoryDisk
from tests.support.memory_store import MemoryStore
from tests.support.raftlog.shards import SHARDS, busy_log, opened, places


def observed(log: NodeLog, shard: int) -> tuple[object, ...]:
    state = log.shard_state(shard)
    indexes = range(state.base_index + 1, state.last_index + 1)
    return state.term, state.voted_for, state.base_index, [log.read_entry(shard, index) for index in indexes]


def expected_loss(disk: MemoryDisk, store: MemoryStore, place: int) -> set[int]:
    """Return the shards that lose data with record `place`. A group commit's first record affects all its shards."""
    found = places(disk, store)
    _, record = found[place]
    if record.kind != Kind.GROUP_COMMIT:
        return {record.shard} if record.kind in RAFT_KINDS else set()
    lost = set()
    for _, later in found[place + 1 :]:
        if later.kind in (Kind.GROUP_COMMIT, Kind.SEGMENT):
            break
        lost |= {later.shard} if later.kind in RAFT_KINDS else set()
    return lost


@pytest.mark.long
def test_damage_resets_only_the_shards_that_lost_records() -> None:
    store = MemoryStore()
    disk = busy_log(store)
    whole = {shard: observed(opened(disk.killed(), MemoryStore(store.pairs()), 2), shard) for shard in SHARDS}
    found, chance = places(disk, store), Random(8)
    last_round = max(place for place, (_, record) in enumerate(found) if record.kind == Kind.GROUP_COMMIT)
    seen: set[Kind] = set()
    for place, (name, record) in enumerate(found):
        if record.kind == Kind.SEGMENT or place >= last_round:
            continue
        for offset in {record.offset + chance.randrange(HEADER_BYTES), chance.randrange(record.offset, record.end)}:
            copy, kept = disk.killed(), MemoryStore(store.pairs())
            copy.files[name].data[offset] ^= 1 << chance.randrange(8)
            log = opened(copy, kept, 5 + place)
            lost = {shard for shard in SHARDS if log.shard_state(shard).storage_id}
            assert lost == expected_loss(disk, store, place) or (lost > expected_loss(disk, store, place))
            if offset >= record.offset + HEADER_BYTES:
                assert lost == expected_loss(disk, store, place), "the next record is where the damaged one says"
            for shard in SHARDS:
                if shard in lost:
                    state = log.shard_state(shard)
                    assert (state.base_index, state.last_index, state.base_term) == (1, 1, state.last_term)
                else:
                    assert observed(log, shard) == whole[shard]
            seen.add(Kind(record.kind))
    assert seen >= {Kind.ENTRY, Kind.TRUNCATE, Kind.HARD_STATE, Kind.GROUP_COMMIT}


def test_damage_that_no_peer_can_restore_stops_the_node_and_changes_nothing() -> None:
    store = MemoryStore()
    disk = busy_log(store)
    found = places(disk, store)
    name, record = next(item for item in found if item[1].kind == Kind.ENTRY)
    disk.files[name].data[record.end - 1] ^= 1
    before = {each: bytes(content.data) for each, content in disk.files.items()}
    with pytest.raises(LogDamaged, match="The log is damaged"):
        opened(disk, store, 5, may_lose=False)
    assert {each: bytes(content.data) for each, content in disk.files.items()} == before


def test_two_consecutive_lost_group_commits_cannot_be_attributed_and_stop_the_node() -> None:
    store = MemoryStore()
    disk = busy_log(store)
    rounds = [item for item in places(disk, store) if item[1].kind == Kind.GROUP_COMMIT]
    for name, record in rounds[1:3]:
        disk.files[name].data[record.offset + 8] ^= 1
    with pytest.raises(LogDamaged):
        opened(disk, store, 5)


def test_a_loss_is_durable_and_earlier_records_never_return() -> None:
    """This holds across restarts, flushes and further damage, whatever older records the next scan finds."""
    store = MemoryStore()
    disk = busy_log(store)
    name, record = next(item for item in places(disk, store) if item[1].kind == Kind.HARD_STATE)
    shard = record.shard
    disk.files[name].data[record.offset + 20] ^= 1
    log = opened(disk, store, 5)
    memory = log.shard_state(shard).storage_id
    assert memory
    others = {other: observed(log, other) for other in SHARDS if other != shard}
    for seed in range(6, 12):
        # The process may end in any way, because nothing was acknowledged before the loss was durable.
        disk = disk.killed() if seed % 2 else disk.power_cut(Random(seed))
        log = opened(disk, store, seed)
        state = log.shard_state(shard)
        assert state.storage_id == memory
        assert observed(log, shard)[3] == [b"new %d" % number for number in range(6, seed)]
        assert {other: observed(log, other) for other in others} == others
        append(log, shard, b"new %d" % seed, term=50)
        finish_group_commit(log)
        if seed == 8:
            store.write(log.checkpoint_pairs({}))
            log.flushes.completed()
            value = store.get(checkpoint_key())
            assert value is not None
            assert decode_checkpoint(value).shards[shard].storage_id == memory
    log.append_hard_state(shard, 60, "c")
    finish_group_commit(log)
    log.close()
    name, record = next(item for item in reversed(places(disk, store)) if item[1].kind == Kind.HARD_STATE)
    disk.files[name].data[record.end - 1] ^= 1
    again = opened(disk, store, 20).shard_state(shard)
    assert again.storage_id not in (0, memory)
    assert again.last_index == 1


def test_killed_before_the_loss_is_durable_it_is_found_again() -> None:
    store = MemoryStore()
    disk = busy_log(store)
    name, record = next(item for item in places(disk, store) if item[1].kind == Kind.ENTRY)
    disk.files[name].data[record.end - 1] ^= 1
    counted = 0

    def count(operation: str) -> None:
        nonlocal counted
        counted += 1

    probe = disk.killed()
    probe.before = probe.after = count
    opened(probe, MemoryStore(store.pairs()), 5)
    for step in range(counted):
        copy, passed = disk.killed(), 0

        def crash(operation: str, last: int = step) -> None:
            nonlocal passed
            passed += 1
            if passed > last:
                raise KeyboardInterrupt

        copy.before = copy.after = crash
        with pytest.raises(KeyboardInterrupt):
            opened(copy, MemoryStore(store.pairs()), 5)
        copy = copy.power_cut(Random(step)) if step % 2 else copy.killed()
        copy.before = copy.after = lambda operation: None
        state = opened(copy, MemoryStore(store.pairs()), 6).shard_state(record.shard)
        assert state.storage_id
        assert state.last_index == 1


@pytest.mark.parametrize("is_last", [True, False])
def test_a_shard_with_no_surviving_records_is_still_reported_lost(is_last: bool) -> None:
    disk, store = MemoryDisk(), MemoryStore()
    log = opened(disk, store, 1)
    for number in range(3):
        append(log, 0, b"entry %d" % number)
        if number == 1:
            log.append_hard_state(3, 5, "vote of a lifetime")
            if not is_last:
                append(log, 7, b"other")
        finish_group_commit(log)
    log.close()
    content = disk.files[disk.segment_names()[0]].data
    content[content.index(b"vote of a lifetime")] ^= 1
    log = opened(disk, store, 2)
    assert [shard for shard in SHARDS if log.shard_state(shard).storage_id] == [3]


def test_state_applied_beyond_the_damage_is_kept() -> None:
    disk, store = MemoryDisk(), MemoryStore()
    log = opened(disk, store, 1)
    for number in range(6):
        append(log, 0, b"entry %d" % number)
        append(log, 3, b"other %d" % number)
        finish_group_commit(log)
    log.close()
    apply_all(log, store, 0, 4)
    place = disk.files[disk.segment_names()[0]].data.index(b"entry 2")
    disk.files[disk.segment_names()[0]].data[place] ^= 1
    log = opened(disk, store, 2)
    state = log.shard_state(0)
    assert (state.storage_id != 0, state.base_index, state.last_index) == (True, 4, 4)
    assert log.read_slice(0, 4, 0, 7) == b"entry 3"
    assert log.read_slice(0, 3, 0, 7) != b"entry 2", "the reader detects it by the checksum, and has it repaired"
    with pytest.raises(BodyDamaged):
        log.open_body(0, 3).read(7)
    assert log.shard_state(3).last_index == 6
    assert append(log, 0, b"next") == 5


def test_damage_that_may_hide_a_snapshot_switch_stops_the_node() -> None:
    store = MemoryStore()
    disk = busy_log(store)
    name, record = next(item for item in places(disk, store) if item[1].kind == Kind.ENTRY)
    disk.files[name].data[record.end - 1] ^= 1
    store.write([(applied_key(record.shard, 1), encode_applied(9))])
    with pytest.raises(LogDamaged, match="do not match"):
        opened(disk, store, 5)


@pytest.mark.parametrize(("shards", "is_attributed"), [(COUNTED_MAX, True), (COUNTED_MAX + 1, False)])
def test_damage_in_a_group_commit_without_counts_stops_the_node(shards: int, is_attributed: bool) -> None:
    disk, store = MemoryDisk(), MemoryStore()
    log = opened(disk, store, 1, segment_bytes=1 << 20)
    for number in range(3):
        for shard in range(shards):
            append(log, shard, b"entry %d of shard %d." % (number, shard))
        finish_group_commit(log)
    log.close()
    (name,) = disk.segment_names()
    disk.files[name].data[disk.files[name].data.index(b"entry 1 of shard 20.")] ^= 1
    if is_attributed:
        log = opened(disk, store, 2, segment_bytes=1 << 20)
        assert [shard for shard in range(shards) if log.shard_state(shard).storage_id] == [20]
    else:
        with pytest.raises(LogDamaged):
            opened(disk, store, 2, segment_bytes=1 << 20)
