"""A damaged byte is detected or harmless, and is never served. Foreign bytes are never taken for log records."""

import errno
import os
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import cast

import pytest

from tallymq.raftlog.errors import BodyDamaged, DirectoryFormatUnknown, LogDamaged
from tallymq.raftlog.storage.keys import applied_key, checkpoint_key, location_key
from tallymq.raftlog.wal.checkpoint import decode_checkpoint, encode_checkpoint
from tallymq.raftlog.wal.high_mark import HIGH_MARK_FILE
from tallymq.raftlog.wal.records import BLOCK_BYTES, HEADER_BYTES, Kind, encode_header, peek_header
from tallymq.raftlog.wal.segments import parse_segment_name, segment_name
from tests.support.log_machine import Model, observed
from tests.support.logs import append, apply_all, entries, finish_group_commit, open_log
from tests.support.memory_disk import Content, MemoryDisk, MemoryFile
from tests.support.memory_store import MemoryStore
from tests.support.raftlog.bad_blocks import BadBlocks, BadFile, location_of
from tests.support.raftlog.shards import OneShard


def sealed_log(store: MemoryStore, *, flushed: bool) -> tuple[MemoryDisk, Model]:
    """Return a sealed log of several segments. With `flushed`, recovery starts in the middle."""
    disk, random = MemoryDisk(), Random(5)
    log = open_log(disk, store, segment_bytes=12 * 1024)
    for number in range(6):
        log.append_hard_state(0, number + 1, "node-a" if number % 2 else "")
        append(log, 0, random.randbytes(150), term=number + 1)
        append(log, 7, b"small", term=3)
        finish_group_commit(log)
        if flushed and number == 2:
            apply_all(log, store, 0, 2)
            apply_all(log, store, 7, 3)
            store.write(log.checkpoint_pairs({0: 2, 7: 3}))
    log.append_truncate(7, 6)
    finish_group_commit(log)
    expected = observed(log)
    log.close()
    return disk, expected


def interesting(content: bytes) -> list[int]:
    """Return the offset of every meaningful byte, and of one in 64 of the padding bytes between group commits."""
    offsets, run = [], 0
    for offset, byte in enumerate(content):
        run = 0 if byte else run + 1
        if run < 16 or run % 64 == 0:
            offsets.append(offset)
    return offsets


@pytest.mark.parametrize("flushed", [False, True], ids=["read from the start", "read from a mark"])
@pytest.mark.long
@pytest.mark.sample(1)
def test_no_flipped_byte_of_a_synced_log_is_ever_served(flushed: bool) -> None:
    store = MemoryStore()
    disk, expected = sealed_log(store, flushed=flushed)
    random, refused, bodies, harmless = Random(6), 0, 0, 0
    for name in disk.names():
        content = bytes(disk.files[name].data)
        for offset in interesting(content):
            copy = disk.killed()
            copy.files[name].data[offset] ^= random.randint(1, 255)
            try:
                found = observed(open_log(copy, MemoryStore(store.pairs()), seed=9, segment_bytes=12 * 1024))
            except LogDamaged:
                refused += 1
                assert copy.names() == disk.names(), "a damaged log was changed"
            except BodyDamaged:
                bodies += 1
            else:
                harmless += 1
                assert found == expected, f"byte {offset} of {name}"
    assert refused > 500
    assert (bodies > 100) == flushed
    assert harmless > 200, "seals, padding, and what lies before the mark and needs no log"


def unopened(disk: MemoryDisk, bad: str) -> Callable[[str], MemoryFile]:
    """Return an `open` function that fails for the file `bad`, as on a disk with damaged metadata."""
    opened = disk.open

    def open_file(name: str) -> MemoryFile:
        if name == bad:
            raise OSError(errno.EBADMSG, os.strerror(errno.EBADMSG))
        return opened(name)

    return open_file


@pytest.mark.parametrize(
    ("flushed", "number"),
    [(False, errno.EIO), (True, errno.EIO), (True, errno.ENODATA)],
    ids=["read from the start", "read from a mark", "a file system that passes on what the device says"],
)
def test_a_block_that_cannot_be_read_is_damage_and_no_end_of_the_log(
    flushed: bool, number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(BadFile, "number", number)
    store = MemoryStore()
    disk, expected = sealed_log(store, flushed=flushed)
    refused, bodies = 0, 0
    for name in disk.names():
        for block in range(len(disk.files[name].data) // BLOCK_BYTES):
            copy = BadBlocks(disk, name, block)
            before = {each: bytes(content.data) for each, content in copy.files.items()}
            try:
                found = observed(open_log(copy, MemoryStore(store.pairs()), seed=9, segment_bytes=12 * 1024))
            except LogDamaged:
                refused += 1
                assert before == {each: bytes(content.data) for each, content in copy.files.items()}
            except BodyDamaged:
                bodies += 1
            else:
                assert found == expected, f"block {block} of {name}"
    assert refused > 3
    assert (bodies > 0) == flushed


@pytest.mark.parametrize("flushed", [False, True], ids=["read from the start", "read from a mark"])
def test_a_file_that_cannot_be_opened_is_damage_and_no_end_of_the_log(
    flushed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = MemoryStore()
    sealed, expected = sealed_log(store, flushed=flushed)
    refused, bodies = 0, 0
    for name in sealed.names():
        disk = sealed.killed()
        monkeypatch.setattr(disk, "open", unopened(disk, name))
        try:
            found = observed(open_log(disk, MemoryStore(store.pairs()), seed=9, segment_bytes=12 * 1024))
        except LogDamaged:
            refused += 1
            assert disk.names() == sealed.names(), "a damaged log was changed"
        except BodyDamaged:
            bodies += 1
        else:
            assert found == expected, name
    assert refused > 0
    assert (bodies > 0) == flushed


def test_an_unreadable_newest_segment_is_damage_if_the_store_knows_its_first_block(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk, store = MemoryDisk(), MemoryStore()
    log = open_log(disk, store)
    store.write(log.checkpoint_pairs({}))
    append(log, 0, b"acknowledged")
    finish_group_commit(log)
    log.close()
    (name,) = disk.segment_names()
    monkeypatch.setattr(disk, "open", unopened(disk, name))
    with pytest.raises(LogDamaged, match="cannot be opened"):
        open_log(disk, store, seed=9)


def test_a_segment_that_cannot_be_opened_is_kept_and_the_node_continues(monkeypatch: pytest.MonkeyPatch) -> None:
    shard = OneShard(35)
    asked: set[int] = set()
    number = location_of(shard, 35).segment
    name = segment_name(number, shard.log.segments.salt(number))
    shard.log.segments.close()
    monkeypatch.setattr(shard.disk, "open", unopened(shard.disk, name))
    shard.reclaiming.copier.on_damaged = lambda _, index: asked.add(index)
    assert shard.reclaim()
    assert (shard.log.segments.numbers()[0], *shard.reclaiming.copier.damaged_segments, asked) == (number, number, {35})
    assert shard.log.segments.size_bytes > 0


def test_a_later_group_commit_proves_that_an_earlier_one_was_synced() -> None:
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore())
    append(log, 0, b"first")
    finish_group_commit(log)
    append(log, 0, b"second")
    finish_group_commit(log)
    place = disk.files[disk.segment_names()[0]].data.index(b"first")
    disk.files[disk.segment_names()[0]].data[place] ^= 1
    with pytest.raises(LogDamaged, match="up to byte"):
        open_log(disk, MemoryStore(), seed=2)


def test_a_log_whose_beginning_is_gone_is_damage() -> None:
    disk, _ = sealed_log(MemoryStore(), flushed=False)
    disk.remove(disk.segment_names()[0])
    with pytest.raises(LogDamaged, match="begins with segment 2"):
        open_log(disk, MemoryStore(), seed=3)


def test_a_log_with_a_segment_missing_in_the_middle_is_damage() -> None:
    disk, _ = sealed_log(MemoryStore(), flushed=False)
    disk.remove(disk.segment_names()[1])
    with pytest.raises(LogDamaged, match="can be read only up to"):
        open_log(disk, MemoryStore(), seed=3)


def test_a_lost_log_beside_a_flushed_store_is_damage() -> None:
    store = MemoryStore()
    sealed_log(store, flushed=True)
    with pytest.raises(LogDamaged, match="is missing"):
        open_log(MemoryDisk(), store)


def test_a_log_that_ends_before_what_was_applied_is_damage() -> None:
    store = MemoryStore()
    disk = MemoryDisk()
    log = open_log(disk, store)
    append(log, 0, b"first")
    finish_group_commit(log)
    earlier = disk.killed()
    append(log, 0, b"second")
    finish_group_commit(log)
    apply_all(log, store, 0, 2)
    with pytest.raises(LogDamaged, match="do not match"):
        open_log(earlier, store, seed=2)


@pytest.mark.parametrize("key", [applied_key(0), location_key(0, 2)], ids=["applied", "location"])
def test_a_store_that_holds_what_no_version_writes_is_damage(key: bytes) -> None:
    store = MemoryStore()
    disk, _ = sealed_log(store, flushed=True)
    store.write([(key, b"short")])
    with pytest.raises(LogDamaged, match="contains invalid data"):
        open_log(disk, store)


@pytest.mark.parametrize("start_group_commit", [0, (1 << 64) - 1])
def test_an_impossible_group_commit_mark_is_damage(start_group_commit: int) -> None:
    store = MemoryStore()
    disk, _ = sealed_log(store, flushed=True)
    mark = decode_checkpoint(store.get(checkpoint_key()) or b"")
    store.write([(checkpoint_key(), encode_checkpoint(replace(mark, start_group_commit=start_group_commit)))])
    with pytest.raises(LogDamaged, match="contains invalid data"):
        open_log(disk, store)


def test_stale_group_commits_in_a_reused_file_are_never_read() -> None:
    old_disk = MemoryDisk()
    old = open_log(old_disk, MemoryStore(), seed=1)
    for number in range(8):
        append(old, 0, b"old %d" % number)
        finish_group_commit(old)
    stale = bytes(old_disk.files[old_disk.segment_names()[0]].data)
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), seed=2)
    append(log, 0, b"new")
    finish_group_commit(log)
    content = disk.files[disk.segment_names()[0]].data
    content[2 * BLOCK_BYTES :] = stale[2 * BLOCK_BYTES : len(content)]
    assert entries(open_log(disk, MemoryStore(), seed=3), 0) == [b"new"]


def test_a_body_that_imitates_group_commits_is_never_parsed_as_them() -> None:
    """The attacker knows everything but the salt. At every block, the body claims that far more was synced."""
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), seed=1)
    append(log, 0, b"first")
    finish_group_commit(log)
    guessed, blocks = 0x0123456789ABCDEF, []
    for number in range(4):
        offset = (3 + number) * BLOCK_BYTES
        stated = (100).to_bytes(8, "little") + (9).to_bytes(8, "little") + (0).to_bytes(8, "little")
        header, _ = encode_header(guessed, 0, offset, Kind.GROUP_COMMIT, (stated,), len(stated), index=number + 3)
        blocks.append((header + stated).ljust(BLOCK_BYTES, b"\0"))
    # Skip the group commit's own record, which counts one shard's records in it and in the previous one.
    before = bytes(BLOCK_BYTES - 64 - 16 - 40)
    append(log, 0, before + b"".join(blocks))
    finish_group_commit(log)
    # The group commit with the body is lost, so the reader searches its bytes for the next one.
    content = disk.files[disk.segment_names()[0]].data
    content[2 * BLOCK_BYTES] ^= 1
    disk.remove(HIGH_MARK_FILE)
    assert bytes(content[3 * BLOCK_BYTES : 3 * BLOCK_BYTES + 4]) == blocks[0][:4]
    assert entries(open_log(disk, MemoryStore(), seed=2), 0) == [b"first"]


def test_group_commits_past_a_recorded_end_are_neither_read_nor_damage() -> None:
    """A torn group commit is truncated although a later one is whole. The later one must never reappear."""
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), seed=1)
    append(log, 0, b"kept")
    finish_group_commit(log)
    append(log, 0, b"torn")
    log.write_group_commit()
    append(log, 0, b"whole but after a torn one")
    log.write_group_commit()
    content = disk.files[disk.segment_names()[0]].data
    content[content.index(b"torn")] ^= 1
    again = open_log(disk, MemoryStore(), seed=2)
    assert entries(again, 0) == [b"kept"]
    for number in range(6):
        append(again, 0, b"later %d" % number)
        finish_group_commit(again)
    third = open_log(disk, MemoryStore(), seed=3)
    assert entries(third, 0) == [b"kept", *(b"later %d" % number for number in range(6))]


def test_the_surviving_tail_is_rewritten_and_synced() -> None:
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), seed=1)
    append(log, 0, b"in memory only")
    log.write_group_commit()
    assert entries(open_log(disk, MemoryStore(), seed=2), 0) == [b"in memory only"]
    for seed in range(20):
        lost = disk.power_cut(Random(seed))
        assert entries(open_log(lost, MemoryStore(), seed=seed + 3), 0) == [b"in memory only"]


def replaced_entry(*, salt_bits: int = 0, moved: int = 0, previous_bits: int = 0) -> MemoryDisk:
    """Return a log of one entry whose record was rewritten with one field changed and a valid checksum."""
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), seed=1)
    append(log, 0, b"entry")
    finish_group_commit(log)
    (name,) = disk.segment_names()
    parsed = parse_segment_name(name)
    assert parsed is not None
    content = disk.files[name].data
    place = content.index(b"entry") - HEADER_BYTES
    found = peek_header(bytes(content), place)
    assert found is not None
    salt, previous = parsed[1] ^ salt_bits, found.previous ^ previous_bits
    header, _ = encode_header(salt, previous, place + moved, Kind.ENTRY, (b"entry",), 5, shard=0, term=1, index=1)
    content[place : place + HEADER_BYTES] = header
    # Without the mark, a record that does not verify is a torn tail.
    disk.remove(HIGH_MARK_FILE)
    return disk


@pytest.mark.parametrize(
    "change",
    [{"salt_bits": 1}, {"salt_bits": 1 << 32}, {"moved": 4096}, {"previous_bits": 1}],
    ids=["low half of the salt", "high half of the salt", "place", "predecessor"],
)
def test_a_record_verifies_only_in_its_file_at_its_offset_and_after_its_predecessor(change: dict[str, int]) -> None:
    assert entries(open_log(replaced_entry(), MemoryStore(), seed=2), 0) == [b"entry"]
    assert entries(open_log(replaced_entry(**change), MemoryStore(), seed=2), 0) == []


def test_a_later_format_is_refused_by_name() -> None:
    disk = MemoryDisk()
    open_log(disk, MemoryStore(), seed=1).close()
    (name,) = disk.segment_names()
    parsed = parse_segment_name(name)
    assert parsed is not None
    payload = (2).to_bytes(4, "little") + (1).to_bytes(8, "little") + bytes(40)
    header, _ = encode_header(parsed[1], 0, 0, Kind.SEGMENT, (payload,), len(payload))
    disk.files[name] = Content((header + payload).ljust(8192, b"\0"))
    with pytest.raises(DirectoryFormatUnknown, match="format 2"):
        open_log(disk, MemoryStore(), seed=2)


def test_a_record_of_an_unknown_kind_stops_the_node() -> None:
    disk = MemoryDisk()
    log = open_log(disk, MemoryStore(), seed=1)
    append(log, 0, b"entry")
    finish_group_commit(log)
    (name,) = disk.segment_names()
    parsed = parse_segment_name(name)
    assert parsed is not None
    content = disk.files[name].data
    place = content.index(b"entry") - HEADER_BYTES
    found = peek_header(bytes(content), place)
    assert found is not None
    unknown, _ = encode_header(
        parsed[1], found.previous, place, cast("Kind", 99), (b"entry",), 5, shard=0, term=1, index=1
    )
    content[place : place + HEADER_BYTES] = unknown
    with pytest.raises(DirectoryFormatUnknown, match="kind 99"):
        open_log(disk, MemoryStore(), seed=2)
