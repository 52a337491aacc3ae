"""A body without a location does not affect others, and entries removed by a snapshot never return."""

import pytest

from tallymq.raftlog.maintenance import entry_locations
from tallymq.raftlog.storage.keys import applied_key, encode_applied, location_key
from tallymq.raftlog.wal.payloads import Base
from tests.support.logs import append, entries, finish_group_commit, open_log
from tests.support.memory_disk import MemoryDisk
from tests.support.power_cut_store import PowerCutStore
from tests.support.raftlog.shards import COUNT, OneShard

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.parametrize("page", [1, 8, COUNT])
@pytest.mark.parametrize("lost", [(1,), (3, 4, 60), tuple(range(2, 40)), (COUNT,)])
def test_needed_bodies_keep_their_locations_beside_ones_that_have_none(
    monkeypatch: pytest.MonkeyPatch, page: int, lost: tuple[int, ...]
) -> None:
    monkeypatch.setattr(entry_locations, "PAGE", page)
    monkeypatch.setattr(entry_locations, "SPAN", 7)
    shard = OneShard(*range(1, COUNT + 1))
    # As after a snapshot whose sender could not read these.
    shard.store.write([(location_key(0, index), None) for index in lost])
    shard.reclaim()
    there = {index for index in range(1, COUNT + 1) if shard.store.get(location_key(0, index)) is not None}
    assert there == set(range(1, COUNT + 1)) - set(lost)


@pytest.mark.parametrize("followed", [False, True])
@pytest.mark.parametrize("flushed_after", [False, True])
def test_entries_removed_by_a_snapshot_base_never_return_however_early_recovery_starts(
    followed: bool, flushed_after: bool
) -> None:
    disk, store = MemoryDisk(), PowerCutStore()
    log = open_log(disk, store)
    # Uncommitted tails of a deposed leader. Shard 1 keeps its tail, which holds back the recovery start.
    for _ in range(20):
        append(log, 0, b"lost", term=1)
        append(log, 1, b"kept", term=1)
    finish_group_commit(log)
    store.write([(applied_key(0, 1), encode_applied(10))])
    store.flush()
    log.append_base(0, Base(10, 2, 1, b""))
    finish_group_commit(log)
    if flushed_after:
        store.write(log.checkpoint_pairs({0: 10, 1: 0}))
        store.flush()
        log.flushes.completed()
    if followed:
        append(log, 0, b"new", term=3)
        finish_group_commit(log)
    again = open_log(disk.killed(), store.at_batch(0), seed=9)
    state = again.shard_state(0)
    assert (state.last_index, state.last_term) == ((11, 3) if followed else (10, 2))
    assert entries(again, 1) == [b"kept"] * 20
