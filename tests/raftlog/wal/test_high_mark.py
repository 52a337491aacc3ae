"""A log that lost its end is never taken for one with a torn tail, and no crash is taken for a lost end."""

from contextlib import suppress
from functools import partial
from itertools import count
from random import Random

import google_crc32c
import pytest

from tallymq.raftlog.errors import BodyDamaged, DirectoryFormatUnknown, LogDamaged, LogWriteFailed
from tallymq.raftlog.maintenance.disk_space import Ballast, free_space_for_startup
from tallymq.raftlog.storage.keys import scrub_key
from tallymq.raftlog.wal import high_mark
from tallymq.raftlog.wal.high_mark import HIGH_MARK_FILE
from tallymq.raftlog.wal.log import LogSettings, NodeLog
from tallymq.raftlog.wal.records import BLOCK_BYTES
from tests.support.log_machine import PowerCutError
from tests.support.logs import append, apply_all, entries, finish_group_commit
from tests.support.memory_disk import Content, MemoryDisk
from tests.support.memory_store import MemoryStore
from tests.support.raftlog.shards import opened

pytestmark = pytest.mark.sample(1, rest="long")

BODIES = [b"body %d" % number for number in range(7)]


def written(disk):
    """Fill two segments. The last group commit has the only record of shard 1: a vote."""
    log = opened(disk, MemoryStore(), 1)
    for body in BODIES:
        append(log, 0, body)
        finish_group_commit(log)
    log.append_hard_state(1, 5, "a vote")
    finish_group_commit(log)
    return log


def cut(disk):
    name = disk.segment_names()[-1]
    disk.files[name] = Content(bytes(disk.files[name].data[: 2 * BLOCK_BYTES + 7]))


def remove(disk):
    del disk.files[disk.segment_names()[-1]]


def zero(disk, kept_bytes=2 * BLOCK_BYTES):
    name = disk.segment_names()[-1]
    data = disk.files[name].data
    disk.files[name] = Content(bytes(data[:kept_bytes]).ljust(len(data), b"\0"))


def damaged(damage):
    disk = MemoryDisk()
    written(disk)
    damage(disk)
    return disk.killed()


def reset_shards(disk, store=None):
    log = opened(disk, store or MemoryStore(), 99)
    return [shard for shard in range(3) if log.shard_state(shard).storage_id]


def synced_only(disk):
    """Return the disk after a power cut that keeps no unsynced write."""
    return MemoryDisk({name: Content(bytes(content.synced)) for name, content in disk.files.items()})


def interrupt(disk, step):
    """Make the disk's operation number `step` fail, as if the node ended there."""
    steps = count()

    def before(operation):
        if next(steps) == step:
            raise PowerCutError(operation)

    disk.before = before


def start_on_a_full_disk(disk):
    free_space_for_startup(disk, Ballast(disk, 0, 0), 1 << 50)
    return opened(disk, MemoryStore(), 2)


@pytest.mark.parametrize("damage", [cut, remove, zero, partial(zero, kept_bytes=0)])
def test_a_lost_end_resets_every_shard_or_stops_the_start(damage):
    disk = damaged(damage)
    before = {name: bytes(content.data) for name, content in disk.files.items()}
    with pytest.raises(LogDamaged, match=r"lost its end.*nothing was changed.*tallymqd recover"):
        opened(disk, MemoryStore(), 2, may_lose=False)
    assert {name: bytes(content.data) for name, content in disk.files.items()} == before
    assert reset_shards(disk) == [0, 1]
    opened(disk, MemoryStore(), 3, may_lose=False)


@pytest.mark.parametrize("damage", [cut, remove])
def test_a_short_or_missing_segment_is_detected_without_a_background_sync(damage):
    disk = MemoryDisk()
    log = opened(disk, MemoryStore(), 1)
    for body in BODIES:
        append(log, 0, body)
        finish_group_commit(log)
    disk = synced_only(disk)
    assert reset_shards(disk.killed()) == []
    damage(disk)
    assert reset_shards(disk) == [0]


def test_zeros_are_detected_after_a_power_cut_once_the_mark_is_synced():
    disk = MemoryDisk()
    log = written(disk)
    log.high_mark.begin_sync()
    log.high_mark.synchronize()
    disk = synced_only(disk)
    zero(disk, 3 * BLOCK_BYTES)
    assert reset_shards(disk) == [0, 1]


@pytest.mark.parametrize("damage", [cut, remove, zero])
def test_a_start_that_crashes_at_any_step_does_not_forget_the_loss(damage):
    for step in count():
        disk = damaged(damage)
        interrupt(disk, step)
        with suppress(PowerCutError):
            start_on_a_full_disk(disk)
            break
        for survivor in (disk.killed(), disk.power_cut(Random(step))):
            assert reset_shards(survivor) == [0, 1], step
    assert step > 10


@pytest.mark.parametrize("damage", [cut, remove, zero])
@pytest.mark.parametrize("applied", [6, 7], ids=["an entry waits", "all is applied"])
def test_an_end_that_the_checkpoint_covers_is_lost_too_and_the_scrub_starts_over(damage, applied):
    intact, store = MemoryDisk(), MemoryStore()
    log = written(intact)
    apply_all(log, store, 0, applied)
    store.write([*log.checkpoint_pairs({}), (scrub_key(), b"finished")])
    damage(intact)
    with pytest.raises(LogDamaged, match="lost its end"):
        opened(intact.killed(), store, 2, may_lose=False)
    for step in count():
        disk = intact.killed()
        interrupt(disk, step)
        with suppress(PowerCutError):
            opened(disk, store, 2)
            break
        assert reset_shards(disk.power_cut(Random(step)), store) == [0, 1], step
    state = opened(disk.killed(), store, 3, may_lose=False).shard_state
    assert (state(0).base_index, state(1).voted_for, store.get(scrub_key())) == (applied, "a vote", None)


@pytest.mark.long
def test_a_kill_and_then_a_power_cut_at_any_steps_of_a_start_raise_no_alarm():
    intact = MemoryDisk()
    written(intact)
    for kill_step in range(12):
        for power_step in range(12):
            disk = intact.killed()
            for step in (kill_step, power_step):
                interrupt(disk, step)
                with suppress(PowerCutError):
                    start_on_a_full_disk(disk)
            log = opened(disk.power_cut(Random(kill_step * power_step)), MemoryStore(), 3, may_lose=False)
            assert entries(log, 0) == BODIES


def test_a_power_cut_at_any_step_of_a_growing_log_raises_no_alarm():
    for step in count():
        disk, acknowledged = MemoryDisk(), 0
        interrupt(disk, step)
        with suppress(PowerCutError):
            log = opened(disk, MemoryStore(), 1)
            for body in BODIES:
                append(log, 0, body)
                finish_group_commit(log)
                acknowledged += 1
            log.close()
            break
        log = opened(disk.power_cut(Random(step)), MemoryStore(), 2, may_lose=False)
        assert entries(log, 0)[:acknowledged] == BODIES[:acknowledged]


def test_a_closed_log_may_lose_its_seal_and_its_preallocated_space():
    disk = MemoryDisk()
    written(disk).close()
    del disk.files[disk.segment_names()[-1]].data[4 * BLOCK_BYTES :]
    assert reset_shards(disk.killed()) == []


def test_the_number_of_a_lost_segment_is_not_used_for_other_bodies():
    disk, store = MemoryDisk(), MemoryStore()
    apply_all(written(disk), store, 0, len(BODIES))
    remove(disk)
    log = opened(disk.killed(), store, 2)
    for _ in range(3):
        append(log, 0, b"other!")
        finish_group_commit(log)
    with pytest.raises(BodyDamaged):
        log.read_slice(0, len(BODIES), 0, 6)


def test_salvaging_keeps_the_readable_entries_and_the_record_of_the_loss():
    disk = damaged(zero)
    log = NodeLog.open(disk, MemoryStore(), LogSettings(draw_salt=lambda: 7, salvages=True))
    assert entries(log, 0) == BODIES[:-1]
    log.close()
    assert reset_shards(disk) == [0, 1]


@pytest.mark.parametrize("content", [None, b"", b"garbage" * 2_000])
def test_a_log_without_a_valid_mark_opens_whole_and_gets_one(content, caplog):
    disk = damaged(lambda disk: disk.remove(HIGH_MARK_FILE))
    if content is not None:
        disk.files[HIGH_MARK_FILE] = Content(content)
    assert entries(opened(disk, MemoryStore(), 2, may_lose=False), 0) == BODIES
    assert "the log's end cannot be checked" in caplog.text
    remove(disk)
    assert reset_shards(disk) == [0, 1]


def test_a_mark_that_an_earlier_version_left_behind_raises_no_alarm():
    disk = damaged(lambda disk: None)
    stale = bytes(disk.files[HIGH_MARK_FILE].data)
    opened(disk, MemoryStore(), 2).close()
    disk.files[HIGH_MARK_FILE] = Content(stale)
    assert reset_shards(disk) == []


def test_a_mark_of_a_later_format_is_refused_by_name():
    fields = high_mark._FIELDS.pack(2, 0, 0, 0, 0, 0, 0, False)
    disk = MemoryDisk({HIGH_MARK_FILE: Content(google_crc32c.value(fields).to_bytes(4, "little") + fields)})
    with pytest.raises(DirectoryFormatUnknown, match="high mark has format 2"):
        reset_shards(disk)


def test_a_failed_write_of_the_mark_acknowledges_nothing():
    disk = MemoryDisk()
    log = written(disk)
    append(log, 0, b"next")
    number = log.write_group_commit()
    log.sync()

    def fail(operation):
        raise OSError(5, "Input/output error")

    disk.before = fail
    with pytest.raises(LogWriteFailed, match="high mark"):
        log.note_synced(number)
