"""As the disk fills, new messages are rejected first and writes that free space last. The node then recovers."""

import asyncio
import errno
from pathlib import Path
from types import SimpleNamespace
from typing import cast
from unittest.mock import patch

import pytest

from tallymq.raftlog.errors import Accepts, DiskFull, LogFull
from tallymq.raftlog.maintenance.disk_space import (
    BALLAST,
    INITIAL_BALLAST_BYTES,
    ROOMY_BYTES,
    SCARCE_SHARE,
    SETTLE_ELECTIONS,
    Ballast,
    SpacePolicy,
    SpaceStatus,
    free_space_for_startup,
)
from tallymq.raftlog.node.group_commit import FULL_RETRY_S, GroupCommitter
from tallymq.raftlog.node.host import Host
from tallymq.raftlog.node.shard import is_admitted
from tallymq.raftlog.node.shard_builder import IN_FLIGHT_BYTES_MAX
from tallymq.raftlog.node.worker import Worker
from tallymq.raftlog.raft.consensus import Consensus, ConsensusSettings, Space
from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.storage.rocks import MERGE_BYTES_MAX
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.recovery import FULL_SIZE_SEGMENTS_MIN, SMALL_SHARE
from tallymq.txn.model import commands
from tallymq.txn.model import commands as commands_nodes
from tallymq.txn.model.outcomes import Stored
from tests.raftlog.node.traffic import RecordingListener, ensure_queue, publish, running, settings_for
from tests.support.logs import append, finish_group_commit, open_log
from tests.support.memory_disk import MemoryDisk
from tests.support.power_cut_store import PowerCutStore
from tests.support.raftlog.hosts import a_cluster
from tests.support.waiting import until

MIB = 1 << 20


@pytest.mark.parametrize(
    ("free_bytes", "has_reserve", "taken"),
    [
        (100 * MIB, True, None),
        (99 * MIB, True, Accepts.KNOWN),
        (50 * MIB, True, Accepts.KNOWN),
        (49 * MIB, True, Accepts.FREEING),
        (1 << 40, False, Accepts.FREEING),
        (0, True, Accepts.NOTHING),
    ],
)
def test_less_free_space_admits_fewer_kinds_of_writes(
    tmp_path: Path, free_bytes: int, has_reserve: bool, taken: Accepts | None
) -> None:
    room = SpacePolicy(settings_for(tmp_path, free_bytes_min=100 * MIB))
    refusal = room.rejection(free_bytes, has_reserve=has_reserve)
    assert (refusal.taken if refusal is not None else None) == taken


def test_the_last_threshold_leaves_space_for_store_compaction() -> None:
    """A store that cannot compact eventually stalls writes, and then no space can be freed."""
    settings = HostSettings(node="n1", cluster="tests", data_directory=Path())
    assert settings.free_bytes_min // SCARCE_SHARE > MERGE_BYTES_MAX


def test_a_node_gets_no_leadership_until_its_free_space_has_lasted() -> None:
    settling, settle_s = SpaceStatus(2_000, 200), SETTLE_ELECTIONS * 2
    times = [
        (0.0, False),
        (1.0, True),
        (2.0, False),
        (1.9 + settle_s, True),
        (2 + settle_s, False),
        (2 + 2 * settle_s, False),
    ]
    seen = [settling.space(now_s, is_refused=is_refused) for now_s, is_refused in times]
    assert seen == [Space.ENOUGH, Space.SCARCE, Space.REGAINED, Space.SCARCE, Space.REGAINED, Space.ENOUGH]


@pytest.mark.parametrize("election_ms_max", [400, 1_500, 2_000, 10_000])
def test_a_hanging_disk_is_announced_as_full_before_any_leadership_transfer(
    election_ms_max: int,
) -> None:
    """If all disks hang at once, a leader has learned by then that no peer is better off."""
    heartbeat_ms = ConsensusSettings().heartbeat_ms
    settling = SpaceStatus(election_ms_max, heartbeat_ms)
    last_contact_ms = election_ms_max + 2 * heartbeat_ms
    times_ms = (election_ms_max - 1, election_ms_max, last_contact_ms, 2 * last_contact_ms, 0)
    seen = [settling.space(sync_ms / 1000, is_refused=False, sync_ms=sync_ms) for sync_ms in times_ms]
    assert seen == [Space.ENOUGH, Space.REGAINED, Space.REGAINED, Space.SCARCE, Space.REGAINED]


def test_new_messages_are_rejected_first_and_writes_that_free_space_last() -> None:
    trim = commands.TrimQueue("t", 1, 0, 5, 100)
    publish = commands.Publish(commands.Identity(1, 2, 3), "", "", ())
    drop = commands.DropDeadLetters("g", "t", 1, 0, 5, 100)
    lease = commands.Lease("g", "t", 0, 1, 1, 1, 1, False)
    decide = commands.Decide("g", "", "call", ())
    by_room = {taken: [is_admitted(one, taken) for one in (publish, lease, decide, trim, drop)] for taken in Accepts}
    assert by_room == {
        Accepts.KNOWN: [False, True, True, True, True],
        Accepts.FREEING: [False, False, False, True, True],
        Accepts.NOTHING: [False, False, False, False, False],
    }
    assert DiskFull("full").taken is Accepts.NOTHING


def test_membership_can_change_while_all_disks_are_full() -> None:
    """There may be no other way to get free space for days."""
    digest = bytes(32)
    asked = [
        commands_nodes.PutNode("n4", "n4:7070", "n4", 7071, ""),
        commands_nodes.BeginAdd("n4", "", digest, 1, "operator"),
        commands_nodes.Join("n4", digest, digest, "n4:7070", "n4", 7071),
        commands_nodes.BeginRemove("n1", "operator"),
        commands_nodes.BeginReplace("n1", "n4", "", digest, 1, "operator"),
        commands_nodes.CancelOperation(5, "operator"),
        commands_nodes.EndOperation(5, 1, ""),
    ]
    assert [command for command in asked if not is_admitted(command, Accepts.FREEING)] == []


def test_the_reserve_is_created_with_spare_space_released_once_and_recreated() -> None:
    disk = MemoryDisk(capacity=10 * MIB)
    ballast = Ballast(disk, MIB, 2 * MIB)
    assert ballast.adjust(is_needed=False) == 9 * MIB
    assert disk.names() == [BALLAST]
    hog = disk.create("hog")
    hog.allocate(9 * MIB)
    assert ballast.adjust(is_needed=False) == 0
    assert not ballast.is_released
    assert ballast.adjust(is_needed=True) == MIB
    assert ballast.is_released
    assert ballast.adjust(is_needed=True) == MIB
    hog.truncate(7 * MIB)
    assert ballast.adjust(is_needed=False) == 3 * MIB, "not while that would leave too little"
    assert ballast.is_released
    hog.truncate(6 * MIB)
    assert ballast.adjust(is_needed=False) == 3 * MIB
    assert not ballast.is_released


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize(("log_bytes", "capacity"), [(5 * MIB, 2 * ROOMY_BYTES), (MIB, ROOMY_BYTES)])
def test_the_reserve_is_small_until_the_log_grows_or_the_disk_fills(log_bytes: int, capacity: int) -> None:
    disk = MemoryDisk(capacity=2 * ROOMY_BYTES)
    Ballast(disk, 16 * MIB, MIB).adjust(is_needed=False, log_bytes=MIB)
    assert disk.used_bytes() == INITIAL_BALLAST_BYTES
    ballast, disk.capacity = Ballast(disk, 16 * MIB, MIB), capacity

    def full(operation: str) -> None:
        if operation == "allocate":
            raise OSError(errno.ENOSPC, "No space left on device")

    with patch.object(disk, "before", full):
        ballast.adjust(is_needed=False, log_bytes=log_bytes)
    assert (disk.used_bytes(), ballast.is_released) == (INITIAL_BALLAST_BYTES, False)
    ballast.adjust(is_needed=False, log_bytes=log_bytes)
    assert disk.used_bytes() == 16 * MIB
    disk.capacity = 2 * ROOMY_BYTES
    ballast.adjust(is_needed=False, log_bytes=MIB)
    assert disk.used_bytes() == 16 * MIB


async def test_a_node_grows_its_reserve_with_its_log(tmp_path: Path) -> None:
    settings = settings_for(tmp_path, ballast_bytes=16 * MIB)
    async with running(settings) as host:
        assert host.log_bytes == MIB
        await until(lambda: host.shards[0].is_leader)
        await ensure_queue(host.shards[0])
        for number in range(4):
            await publish(host.shards[0], number, MIB)
        ballast = settings.data_directory / "log" / BALLAST
        await until(lambda: ballast.exists() and ballast.stat().st_size == 16 * MIB)


def test_a_node_serves_without_a_reserve_that_never_fit() -> None:
    disk = MemoryDisk(capacity=3 * MIB)
    ballast = Ballast(disk, MIB, 2 * MIB)
    assert ballast.adjust(is_needed=False) == 3 * MIB
    assert not ballast.is_released
    assert ballast.adjust(is_needed=True) == 3 * MIB
    assert not ballast.is_released


def test_a_reserve_that_does_not_fit_after_all_is_not_left_half_made() -> None:
    disk = MemoryDisk(capacity=10 * MIB)

    def full(operation: str) -> None:
        if operation == "allocate":
            raise OSError(errno.ENOSPC, "No space left on device")

    disk.before = full
    ballast = Ballast(disk, MIB, 2 * MIB)
    assert ballast.adjust(is_needed=False) == 10 * MIB
    assert disk.names() == []


def test_a_released_reserve_stays_released_after_a_restart() -> None:
    disk = MemoryDisk(capacity=10 * MIB)
    Ballast(disk, MIB, 2 * MIB).adjust(is_needed=False)
    assert not Ballast(disk, MIB, 2 * MIB).is_released
    Ballast(disk, MIB, 2 * MIB).adjust(is_needed=True)
    assert disk.free_bytes() == 10 * MIB
    again = Ballast(disk, MIB, 2 * MIB)
    assert again.is_released
    assert again.adjust(is_needed=False) == 9 * MIB
    assert not again.is_released
    assert not Ballast(disk, 0, 2 * MIB).is_released


def started_full(free_bytes: int, *, ballast_bytes: int) -> tuple[MemoryDisk, PowerCutStore]:
    """Return a killed node with data, on a disk that another program then filled except for `free_bytes`."""
    disk, store = MemoryDisk(), PowerCutStore()
    Ballast(disk, ballast_bytes, 0).adjust(is_needed=False)
    log = open_log(disk, store, segment_bytes=MIB)
    for number in range(3):
        append(log, 0, bytes([number]) * 9_000)
        finish_group_commit(log)
    found = disk.killed()
    found.capacity = sum(len(content.data) for content in found.files.values()) + free_bytes
    return found, store


@pytest.mark.parametrize(("ballast_bytes", "is_cut"), [(2 * MIB, False), (MIB // 4, True), (0, True)])
def test_a_node_with_data_frees_space_to_start_on_a_full_disk(ballast_bytes: int, is_cut: bool) -> None:
    disk, store = started_full(0, ballast_bytes=ballast_bytes)
    (segment,) = disk.segment_names()
    ballast = Ballast(disk, ballast_bytes, 0)
    free_space_for_startup(disk, ballast, MIB // 2)
    assert disk.free_bytes() > MIB // 2
    assert ballast.is_released == bool(ballast_bytes)
    assert (len(disk.files[segment].data) < MIB) == is_cut
    log = open_log(disk, store, seed=3, segment_bytes=MIB)
    assert [log.read_entry(0, index)[:1] for index in (1, 2, 3)] == [b"\0", b"\1", b"\2"]


def test_the_reserve_is_kept_at_startup_if_there_is_space() -> None:
    disk, _ = started_full(MIB, ballast_bytes=2 * MIB)
    before = {name: len(content.data) for name, content in disk.files.items()}
    free_space_for_startup(disk, Ballast(disk, 2 * MIB, 0), MIB)
    assert {name: len(content.data) for name, content in disk.files.items()} == before


async def test_a_node_that_starts_below_its_minimum_free_space_rejects_writes_at_once(tmp_path: Path) -> None:
    async with running(settings_for(tmp_path)):
        pass
    host = await Host.start(settings_for(tmp_path, free_bytes_min=1 << 50), RecordingListener(), "test")
    try:
        assert isinstance(host.write_error, DiskFull)
        assert host.reclaiming.compaction.free_bytes == host.free_bytes > 0, "so much may be copied to free more"
        await until(lambda: all(shard.is_leader for shard in host.shards.values()))
    finally:
        await host.stop()


async def test_a_replica_waiting_for_space_triggers_reclamation(tmp_path: Path) -> None:
    async with running(settings_for(tmp_path)) as host:
        assert not host.reclaiming.compaction.is_blocked
        assert not host.snapshots._intake.admit(1, 1 << 60, has_begun=False)
        await until(lambda: host.reclaiming.compaction.is_blocked)
        host.reclaiming._took_s = 10
        assert host.reclaiming._rest_s() == 100, "that may last for days"


def test_on_low_space_the_log_does_not_preallocate_what_store_compaction_needs() -> None:
    disk = MemoryDisk()
    log = open_log(disk, PowerCutStore(), segment_bytes=MIB)
    disk.capacity = disk.used_bytes() + FULL_SIZE_SEGMENTS_MIN * MIB
    for size in (MIB - 20_000, MIB - 20_000, 15_000):
        append(log, 0, bytes(size))
        finish_group_commit(log)
    sizes = [log.segments.length(number) for number in log.segments.numbers()]
    assert sizes == [MIB, MIB, MIB // SMALL_SHARE]


def test_a_full_disk_still_takes_a_small_file_of_the_log() -> None:
    disk, store = MemoryDisk(), PowerCutStore()
    log = open_log(disk, store, segment_bytes=MIB)
    append(log, 0, bytes(MIB - 20_000))
    finish_group_commit(log)
    disk.capacity = sum(len(content.data) for content in disk.files.values()) + MIB // SMALL_SHARE + 100
    for _ in range(4):
        append(log, 0, bytes(9_000))
        finish_group_commit(log)
    newest = log.segments.numbers()[-1]
    assert log.segments.length(newest) == MIB // SMALL_SHARE
    found = disk.killed()
    found.capacity = 1 << 40
    again = open_log(found, store, seed=7, segment_bytes=MIB)
    assert again.shard_state(0).last_index == 5


async def test_while_the_disk_is_full_one_timer_tries_again_however_often_the_node_is_woken() -> None:
    attempts = []

    def write_group_commit(_is_followed: object) -> None:
        attempts.append(1)
        raise LogFull("full")

    loop = asyncio.get_running_loop()
    member = SimpleNamespace(next_deadline_ms=1 << 60, tick=lambda: None)
    rounds = GroupCommitter(
        cast("NodeLog", SimpleNamespace(write_group_commit=write_group_commit, open_bytes=0)),
        cast("Worker", None),
        cast("dict[int, Consensus]", {0: member}),
        {},
        now_ms=lambda: 0,
        tick_grid_ms=30,
        seal_idle_ms=100,
        slow_ms=1_000,
        flush=lambda: None,
        after_commit=lambda: None,
        on_full=lambda: None,
        on_slow=lambda: None,
        on_failed=lambda reason: pytest.fail(reason),
    )
    with patch.object(loop, "call_later", wraps=loop.call_later) as call_later:
        for _ in range(100):
            rounds.wake()
            await asyncio.sleep(0)
        tries = [call for call in call_later.call_args_list if call.args[0] == FULL_RETRY_S]
    rounds.stop()
    assert len(tries) == 1
    assert len(attempts) == 1, "each goes through all that waits"


@pytest.mark.long
async def test_a_follower_with_a_full_log_stops_appending_and_resumes_with_little_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Everything that it still accepts goes into one group commit, which needs space for all of it at once."""
    async with a_cluster(tmp_path) as cluster:
        handle = await cluster.led(0)
        await ensure_queue(handle)
        name = next(name for name, host in cluster.hosts.items() if not host.shards[0].is_leader)
        host = cluster.hosts[name]
        log = host._opened.log

        def no_space(length: int) -> None:
            raise OSError(errno.ENOSPC, "No space left on device")

        with monkeypatch.context() as full:
            full.setattr(log._writer, "_find_target", no_space)
            number = 0
            while handle.last_index - host.shards[0].last_index < 60:
                number += 1
                assert number < 200, "it takes all there is"
                assert isinstance(await publish(handle, number, MIB // 4), Stored)
            assert log.open_bytes <= IN_FLIGHT_BYTES_MAX
        await cluster.agree()
