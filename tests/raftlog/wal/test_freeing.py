"""Which segments may be deleted, what retains them, and how startup reports a missing one."""

import pytest

from tallymq.raftlog.apply.state_format import JUMPS_FORMAT, SPARSE_LOG_FORMAT, format_pair
from tallymq.raftlog.errors import LogDamaged
from tallymq.raftlog.maintenance.reclaiming import FREE_SHARE
from tallymq.raftlog.storage.keys import applied_key, checkpoint_key, encode_applied
from tallymq.raftlog.wal.checkpoint import decode_checkpoint, encode_checkpoint
from tallymq.raftlog.wal.payloads import DISCARDED, Base
from tallymq.raftlog.wal.segments import segment_name
from tests.support.logs import append, finish_group_commit, open_log
from tests.support.memory_disk import MemoryDisk
from tests.support.power_cut_store import PowerCutStore
from tests.support.raftlog.shards import BODY_BYTES, COUNT, SEGMENT_BYTES, OneShard


def test_dead_segments_are_deleted_oldest_first_and_the_next_start_succeeds() -> None:
    shard = OneShard()
    before = shard.log.segments.numbers()
    gone = shard.reclaim()
    assert gone == sorted(gone)
    assert len(gone) >= len(before) - 2
    assert len(shard.store.range(b"\x03", b"\x04", 1000)) <= 12, "the locations of deleted bodies are dropped too"
    again = shard.reopen()
    assert again.shard_state(0).term == 3
    assert again.shard_state(0).voted_for == "node-b"
    assert again.shard_state(0).last_index == COUNT
    assert again.shard_state(0).base_index > COUNT - 12


def test_a_few_live_bodies_are_copied_forward_and_readable_after_a_restart() -> None:
    needed = (1, 7, 50)
    shard = OneShard(*needed)
    gone = shard.reclaim()
    assert len(gone) >= 8
    assert shard.reclaiming.copier.copied_bytes == BODY_BYTES * len(needed)
    for log in (shard.log, shard.reopen()):
        for index in needed:
            assert log.read_slice(0, index, 0, BODY_BYTES) == shard.body(index)


def test_segments_are_deleted_while_the_discard_record_waits_for_space() -> None:
    """On a full disk, that record may be waiting for their space."""
    needed = range(1, 80)
    shard = OneShard(*needed)
    shard.reclaim()
    before = shard.log.flushes.released
    shard.store.write([(shard.body_key(index), None) for index in needed])
    shard.log.append_loss(0, Base(generation=2), DISCARDED | 5)
    while shard.reclaiming.step() is not None:
        pass
    assert shard.log.flushes.released > before + 4


@pytest.mark.parametrize(("dead_every", "pressure"), [(4, "is_blocked"), (2, "is_short")])
def test_mostly_live_segments_stay_unless_space_is_short(dead_every: int, pressure: str) -> None:
    """Half-live segments are copied well before messages are rejected, and fuller ones once space is awaited."""
    needed = [index for index in range(1, COUNT + 1) if index % dead_every]
    shard = OneShard(*needed, live_share_max=0.2)
    assert shard.reclaim() == []
    assert shard.reclaiming.copier.copied_bytes == 0
    setattr(shard.reclaiming, pressure, True)
    assert shard.reclaim() != []
    for index in needed:
        assert shard.log.read_slice(0, index, 0, BODY_BYTES) == shard.body(index)


@pytest.mark.long
def test_mostly_live_segments_are_compacted_one_by_one_without_filling_the_disk() -> None:
    needed = [index for index in range(1, COUNT + 1) if index % 10]
    shard = OneShard(*needed)
    shard.disk.capacity = shard.disk.used_bytes() + 2 * SEGMENT_BYTES
    shard.reclaiming.is_blocked = True
    gone, least = [], shard.disk.capacity
    for _ in range(20):
        shard.reclaiming.free_bytes = shard.disk.free_bytes()
        gone += shard.reclaim()
        least = min(least, shard.disk.free_bytes())
    assert len(gone) > 10
    assert least > 0
    for index in needed:
        assert shard.log.read_slice(0, index, 0, BODY_BYTES) == shard.body(index)


def test_copies_may_use_the_preallocated_space_of_the_newest_segment() -> None:
    needed = range(1, 7)
    shard = OneShard(*needed)
    reserved_bytes = shard.log.flushes.reserved_bytes
    assert reserved_bytes > 0
    shard.reclaiming.is_blocked = True
    shard.reclaiming.free_bytes = FREE_SHARE * 7 * BODY_BYTES - reserved_bytes
    assert len(shard.reclaim()) > 5


def test_the_end_of_the_log_is_kept_for_followers() -> None:
    shard = OneShard()
    shard.reclaiming.kept_bytes = 5 * SEGMENT_BYTES
    before = shard.log.segments.numbers()
    assert 0 < len(shard.reclaim()) <= len(before) - 5
    assert shard.log.shard_state(0).base_index <= COUNT - 4 * 7, "seven entries fit a file"


def test_a_pin_keeps_every_file_there_was_until_it_is_released() -> None:
    shard = OneShard()
    pin = shard.log.flushes.pin()
    before = shard.disk.names()
    assert shard.reclaim() == []
    assert set(before) <= set(shard.disk.names())
    pin.release()
    pin.release()
    assert shard.reclaim() != []


def test_overlapping_pins_do_not_retain_segments_that_only_the_first_needed() -> None:
    """A node may send snapshots for days, two at a time."""
    shard = OneShard()
    flushes = shard.log.flushes
    pin = flushes.pin()
    assert shard.reclaim() == []
    assert flushes.released > 5
    later = flushes.pin()
    pin.release()
    assert len(shard.flush()) == flushes.released
    later.release()


@pytest.mark.parametrize("state_format", [JUMPS_FORMAT, SPARSE_LOG_FORMAT])
def test_a_damaged_body_that_is_needed_keeps_its_file(state_format: int) -> None:
    shard = OneShard(35, state_format=state_format)
    asked: list[tuple[int, int]] = []
    shard.reclaiming.copier.on_damaged = lambda *entry: asked.append(entry)
    location = shard.log.location_pair(0, 35)
    found = shard.log._location(0, 35)
    shard.disk.files[segment_name(found.segment, shard.log.segments.salt(found.segment))].data[found.offset + 500] ^= 1
    gone = shard.reclaim()
    assert gone
    assert [*shard.reclaiming.copier.damaged_segments] == [found.segment] == shard.log.segments.numbers()[:1]
    assert (found.segment + 1 in shard.log.segments) == (state_format == JUMPS_FORMAT)
    assert shard.store.get(location[0]) == location[1]
    assert set(asked) == {(0, 35)}
    before = len(asked)
    shard.reclaim(passes=1)
    assert len(asked) == before + 1, "the request is repeated: it may have been lost, or no holder was reachable"


def test_no_segment_is_deleted_before_a_flush_has_completed() -> None:
    shard = OneShard()
    shard.reclaim()
    log = shard.log
    flushes = log.flushes
    append(log, 0, bytes(SEGMENT_BYTES), term=3)
    finish_group_commit(log)
    first = flushes.first_segment
    shard.store.write(log.checkpoint_pairs({0: COUNT}))
    flushes.release(range(flushes.start_segment))
    assert flushes.detach() == []
    shard.store.write(log.checkpoint_pairs({0: COUNT}))
    assert flushes.first_segment == first
    assert flushes.detach() == []
    with pytest.raises(ValueError, match="not before"):
        flushes.release([flushes.start_segment])


def test_a_prefix_is_dropped_only_as_far_as_a_completed_flush_has_it() -> None:
    disk, store = MemoryDisk(), PowerCutStore()
    log = open_log(disk, store)
    for number in range(3):
        append(log, 0, b"entry %d" % number, term=2)
    finish_group_commit(log)
    for index in (1, 2, 3):
        store.write([log.location_pair(0, index), (applied_key(0), encode_applied(index))])
    log.applied(0, 3)
    with pytest.raises(ValueError, match="cannot move the base"):
        log.drop_prefix(0, 2, 2, b"")
    store.write(log.checkpoint_pairs({0: 2}))
    log.flushes.completed()
    with pytest.raises(ValueError, match="cannot move the base"):
        log.drop_prefix(0, 3, 2, b"")
    with pytest.raises(ValueError, match="does not have term"):
        log.drop_prefix(0, 2, 1, b"")
    log.drop_prefix(0, 2, 2, b"members")
    finish_group_commit(log)
    for opened in (log, open_log(disk.killed(), store, seed=5)):
        state = opened.shard_state(0)
        assert (state.base_index, state.base_term, state.configuration, state.last_index) == (2, 2, b"members", 3)
        assert opened.read_entry(0, 3) == b"entry 2"
        assert opened.read_slice(0, 1, 0, 7) == b"entry 0", "bytes stay after Raft has forgotten them"
        with pytest.raises(IndexError):
            opened.read_entry(0, 2)


@pytest.mark.parametrize("which", [0, 1, -3])
def test_a_missing_required_segment_is_detected_at_startup(which: int) -> None:
    shard = OneShard(*range(60, COUNT), live_share_max=0.1)
    shard.reclaim()
    numbers = shard.log.segments.numbers()
    assert numbers[0] == shard.log.flushes.first_segment > 1
    disk = shard.disk.killed()
    disk.remove(segment_name(numbers[which], shard.log.segments.salt(numbers[which])))
    before = dict(disk.files)
    with pytest.raises(LogDamaged, match=r"missing|damaged"):
        open_log(disk, shard.store.at_batch(0), segment_bytes=SEGMENT_BYTES)
    assert disk.files == before, "nothing was changed"


def test_a_leftover_released_segment_is_deleted_at_startup() -> None:
    shard = OneShard()
    kept = dict(shard.disk.files)
    shard.reclaim()
    disk = shard.disk.killed()
    for name, content in kept.items():
        disk.files.setdefault(name, content)
    log = open_log(disk, shard.store.at_batch(0), segment_bytes=SEGMENT_BYTES)
    assert log.segments.numbers()[0] == shard.log.flushes.first_segment
    assert len(disk.segment_names()) == len(log.segments.numbers())


OLD_AND_LIVE = (*range(1, 29), *range(57, 71))
"""These entries fill segments 1 to 4, 9 and 10."""


def test_dead_segments_between_live_ones_are_deleted_without_any_free_space() -> None:
    shard = OneShard(*OLD_AND_LIVE)
    kept = dict(shard.disk.files)
    shard.disk.capacity = shard.disk.used_bytes()
    shard.reclaiming.free_bytes = 0
    shard.reclaim()
    assert shard.log.segments.numbers() == [1, 2, 3, 4, 9, 10, 15]
    assert shard.reclaiming.copier.copied_bytes == 0
    # A power cut brings the deleted files back.
    shard.disk.capacity *= 2
    shard.disk.files = kept | shard.disk.files
    log = shard.reopen()
    assert log.segments.numbers() == [1, 2, 3, 4, 9, 10, 15, 16]
    assert all(log.read_slice(0, index, 0, BODY_BYTES) == shard.body(index) for index in OLD_AND_LIVE)


@pytest.mark.parametrize("lost", [1, 4, 9, 10])
def test_a_lost_segment_beside_a_gap_is_not_taken_for_a_released_one(lost: int) -> None:
    shard = OneShard(*OLD_AND_LIVE)
    shard.reclaim()
    shard.disk.remove(segment_name(lost, shard.log.segments.salt(lost)))
    shard.reclaim()
    with pytest.raises(LogDamaged, match=rf"Segment {lost} of the log is missing but still needed \(1 missing"):
        shard.reopen()


def test_the_log_gets_no_gaps_while_an_older_version_may_open_it() -> None:
    shard = OneShard(*OLD_AND_LIVE, live_share_max=0.2, state_format=JUMPS_FORMAT)
    assert shard.reclaim() == []
    assert shard.store.get(checkpoint_key())[0] == 2
    shard.store.write([format_pair(SPARSE_LOG_FORMAT)])
    assert len(shard.reclaim()) == 8


def test_a_segment_stays_while_the_location_of_a_copy_in_it_is_yet_to_be_stored() -> None:
    """A stalled store may keep a repair or a snapshot from storing it."""
    shard = OneShard(*range(1, 8))
    shard.log.roll()
    copy = shard.log.append_body_copy(0, 1, 3, 0, shard.body(1))
    finish_group_commit(shard.log)
    shard.log.roll()
    shard.log.seal()
    shard.reclaim()
    shard.store.write([copy.pair()])
    assert shard.log.read_slice(0, 1, 0, BODY_BYTES) == shard.body(1)


def test_a_full_disk_does_not_copy_the_same_bodies_for_ever() -> None:
    shard = OneShard(*range(1, COUNT + 1))
    shard.reclaiming.is_blocked = True
    shard.reclaiming.free_bytes = FREE_SHARE * 8 * BODY_BYTES
    shard.reclaim(passes=30)
    assert shard.reclaim() == []


def test_a_version_1_checkpoint_is_read() -> None:
    shard = OneShard()
    value = shard.store.get(checkpoint_key())
    assert value is not None
    mark = decode_checkpoint(value)
    older = (1).to_bytes(4, "little") + value[4:-8]
    assert decode_checkpoint(older) == mark
    assert decode_checkpoint(encode_checkpoint(mark)) == mark
    assert mark.first_segment == 1


def test_a_snapshot_base_still_replaces_the_earlier_log() -> None:
    shard = OneShard()
    shard.log.append_base(0, Base(COUNT + 50, 4, 1, b"members"))
    finish_group_commit(shard.log)
    assert shard.reopen().shard_state(0).last_index == COUNT + 50
