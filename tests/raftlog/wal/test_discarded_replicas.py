"""A replica is discarded atomically, and its successor starts from the first entry."""

import pytest

from tallymq.raftlog.maintenance import entry_locations
from tallymq.raftlog.wal.checkpoint import Checkpoint, ShardCheckpoint, decode_checkpoint, encode_checkpoint
from tallymq.raftlog.wal.payloads import DISCARDED, Base, Position
from tests.support.logs import append, entries, finish_group_commit, open_log
from tests.support.memory_disk import MemoryDisk
from tests.support.power_cut_store import PowerCutStore
from tests.support.removal_machine import RemovalMachine


@pytest.mark.long
@pytest.mark.parametrize("seed", range(60))
@pytest.mark.sample(12)
def test_discarded_and_restored_replicas_keep_live_bodies_through_power_cuts(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(entry_locations, "SPAN", 3)
    machine = RemovalMachine(seed)
    for _ in range(6):
        for _ in range(machine.random.randint(20, 150)):
            machine.step()
        machine.crash(power=machine.random.random() < 0.7)
    assert machine.given_up


def test_recovery_ignores_the_records_of_a_discarded_replica() -> None:
    """Another shard holds back the recovery start. The checkpoint knows only the new replica."""
    disk, store = MemoryDisk(), PowerCutStore()
    log = open_log(disk, store)
    append(log, 0, b"not applied yet")
    for number in range(3):
        append(log, 1, b"old %d" % number)
    finish_group_commit(log)
    log.append_base(1, Base(10, 2, 1, b"members"))
    append(log, 1, b"behind a snapshot", term=2)
    finish_group_commit(log)
    log.append_loss(1, Base(generation=3), DISCARDED | 5)
    finish_group_commit(log)
    append(log, 1, b"new", term=3)
    finish_group_commit(log)
    store.write(log.checkpoint_pairs({}))
    store.flush()
    log.flushes.completed()
    log = open_log(disk.killed(), store, seed=2)
    state = log.shard_state(1)
    assert (state.storage_id, state.generation, state.base_index) == (DISCARDED | 5, 3, 0)
    assert entries(log, 1) == [b"new"]
    assert entries(log, 0) == [b"not applied yet"]


@pytest.mark.parametrize(("memory", "version"), [(0, 2), (5, 3), (DISCARDED | 5, 4)])
def test_an_earlier_build_refuses_the_directory_by_its_checkpoint_version(memory: int, version: int) -> None:
    """It would replay the discarded replica's records, for which the store no longer has any state."""
    known = {0: ShardCheckpoint(7, 2, "b", Base()), 1: ShardCheckpoint(0, 3, "", Base(generation=2), memory)}
    mark = Checkpoint(Position(2, 4096), 9, 77, Position(2, 0), known)
    value = encode_checkpoint(mark)
    assert int.from_bytes(value[:4], "little") == version
    assert decode_checkpoint(value) == mark
