"""The durability guarantees on a real file system, with a real RocksDB and a process that is really killed."""

import errno
import os
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.storage.disk import BUFFERS_MAX, SMALL_WRITES_MIN, ZEROS_BYTES, RealDisk
from tallymq.raftlog.storage.rocks import RocksStore
from tallymq.raftlog.wal.records import BLOCK_BYTES
from tests.support import log_writer_program
from tests.support.log_writer_program import SHARDS, body
from tests.support.logs import append, apply_all, finish_group_commit, open_log

ROOT = Path(__file__).resolve().parents[3]


def write_until_killed(folder: Path, lines: int) -> list[int]:
    """Start the program and SIGKILL it after `lines` lines. Return the last synced index of each shard."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONSAFEPATH": "1"}
    command = [sys.executable, str(Path(log_writer_program.__file__)), str(folder)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment, text=True) as process:
        assert process.stdout is not None
        seen = [next(process.stdout) for _ in range(lines)]
        process.kill()
        seen += [line for line in process.stdout if line.endswith("\n")]
    return [int(number) for number in seen[-1].split()]


@pytest.mark.long
def test_a_killed_process_finds_everything_it_synced(tmp_path: Path) -> None:
    random = Random(11)
    for seed in range(4):
        synced = write_until_killed(tmp_path, random.randint(3, 120))
        store = RocksStore(tmp_path / "state", create=False)
        log = open_log(RealDisk(tmp_path / "log"), store, seed=seed, segment_bytes=256 * 1024)
        for shard in range(SHARDS):
            last = log.shard_state(shard).last_index
            assert last >= synced[shard]
            applied = log._shards[shard].applied
            for index in range(1, last + 1):
                assert log.read_entry(shard, index) == body(shard, index)
            for index in range(applied + 1, last + 1):
                store.write([log.location_pair(shard, index)])
        # The log is not told of the close, so the next process replays it again.
        store.close()


def test_writes_of_many_or_large_buffers_are_complete(tmp_path: Path) -> None:
    disk = RealDisk(tmp_path / "log")
    file = disk.create("f")
    pieces = [b"%d," % number for number in range(3 * BUFFERS_MAX)] + [bytes(3 << 20)]
    file.write(10, pieces)
    whole = b"".join(pieces)
    assert file.read(10, len(whole) + 99) == whole
    assert file.length() == len(whole) + 10
    file.truncate(20)
    assert file.read(0, 99) == bytes(10) + whole[:10]
    file.allocate(8192)
    assert (file.length(), file.read(20, 8192)) == (8192, bytes(8172))
    file.synchronize()
    file.close()
    file.close()


def test_files_are_created_listed_and_removed(tmp_path: Path) -> None:
    disk = RealDisk(tmp_path / "log")
    disk.create("b").close()
    disk.create("a").close()
    with pytest.raises(FileExistsError):
        disk.create("a")
    (tmp_path / "log" / "folder").mkdir()
    assert disk.names() == ["a", "b"]
    disk.remove("a")
    disk.synchronize_names()
    assert disk.names() == ["b"]
    with pytest.raises(FileNotFoundError):
        disk.open("a")
    assert disk.free_bytes() > 0


@pytest.mark.needs_linux
def test_a_short_write_is_continued_and_a_full_disk_is_raised(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = RealDisk(tmp_path / "log").create("f")
    whole = os.pwritev

    def short(descriptor: int, buffers: list[bytes], offset: int) -> int:
        return whole(descriptor, [b"".join(buffers)[:5]], offset)

    monkeypatch.setattr(os, "pwritev", short)
    file.write(0, [b"1234", b"5678", b"9"])
    assert file.read(0, 99) == b"123456789"
    with Path("/dev/full").open("r+b") as full:
        os.dup2(full.fileno(), file._descriptor)
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        file.write(0, [b"1234", b"5678"])
    file.close()


def test_direct_reads_return_the_file_contents(tmp_path: Path) -> None:
    disk, random = RealDisk(tmp_path), Random(5)
    data = random.randbytes(50_123)
    file = disk.create("log")
    file.write(0, [data])
    file.synchronize()
    direct = disk.open_past_cache("log")
    for _ in range(200):
        offset, length = random.randrange(60_000), random.randrange(20_000)
        assert direct.read(offset, length) == data[offset : offset + length]
    with pytest.raises(FileNotFoundError):
        disk.open_past_cache("none")
    direct.close()
    file.close()


def test_a_segment_that_went_missing_is_a_damaged_body_and_not_a_crash(tmp_path: Path) -> None:
    store = RocksStore(tmp_path / "state", create=True)
    log = open_log(RealDisk(tmp_path / "log"), store, segment_bytes=8192)
    for _ in range(5):
        append(log, 0, bytes(3000))
        finish_group_commit(log)
    apply_all(log, store, 0, 5)
    sorted((tmp_path / "log").glob("*.segment"))[1].unlink()
    with pytest.raises(BodyDamaged):
        log.read_entry(0, 2)
    with pytest.raises(BodyDamaged):
        log.read_slice(0, 2, 0, 10)
    assert log.read_entry(0, 3) == bytes(3000)
    log.close()
    store.close()


def zeros_of(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record where the disk writes zeros on its own from now on."""
    offsets: list[int] = []
    write = os.pwrite

    def noting(descriptor: int, data: bytes, offset: int) -> int:
        offsets.append(offset)
        return write(descriptor, data, offset)

    monkeypatch.setattr(os, "pwrite", noting)
    return offsets


def test_small_writes_go_where_zeros_were_written_before(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    zeros, file, blocks = zeros_of(monkeypatch), RealDisk(tmp_path).create("f"), 1_000
    file.allocate(blocks * BLOCK_BYTES)
    first_writes = 0
    for offset in range(0, blocks * BLOCK_BYTES, BLOCK_BYTES):
        first_writes += offset not in zeros
        file.write(offset, [b"x" * BLOCK_BYTES])
    assert first_writes <= SMALL_WRITES_MIN + blocks * BLOCK_BYTES // ZEROS_BYTES
    assert len(zeros) == len(set(zeros))
    assert file.length() == blocks * BLOCK_BYTES
    file.close()


def test_large_writes_are_not_zero_filled_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    zeros, file, offset = zeros_of(monkeypatch), RealDisk(tmp_path).create("f"), 0
    file.allocate(8 << 20)
    # The write sizes of transactions: frames of halves, and their decisions.
    for size in [64 << 10, BLOCK_BYTES, BLOCK_BYTES] * 2 * SMALL_WRITES_MIN:
        file.write(offset, [b"x" * size])
        offset += size
    assert not zeros
    file.close()


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.sample(4, rest="long")
def test_zeros_that_are_written_ahead_change_nothing_that_can_be_read(tmp_path: Path, seed: int) -> None:
    random, disk = Random(seed), RealDisk(tmp_path)
    expected = bytearray(random.randbytes(random.choice((0, 300_000))))
    (tmp_path / "f").write_bytes(expected)
    file, offset = disk.open("f"), 0
    for step in range(400):
        if step % 100 == 0:
            length = len(expected) + random.randrange(1, 500_000)
            file.allocate(length)
            expected = expected.ljust(length, b"\0")
        elif random.random() < 0.01:
            del expected[random.randrange(len(expected) + 1) :]
            file.truncate(len(expected))
        offset = offset if random.random() < 0.9 else random.randrange(len(expected) + 1)
        data = random.randbytes(random.randrange(1, 6_000))
        file.write(offset, [data])
        expected = expected.ljust(offset, b"\0")
        expected[offset : offset + len(data)] = data
        offset += len(data)
    file.close()
    assert (tmp_path / "f").read_bytes() == expected


def test_a_write_succeeds_when_zero_filling_runs_out_of_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This can happen on a copy-on-write file system."""
    tries: list[int] = []

    def refuse(_descriptor: int, _data: bytes, offset: int) -> int:
        tries.append(offset)
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "pwrite", refuse)
    file = RealDisk(tmp_path).create("f")
    file.allocate(1 << 20)
    for block in range(2 * SMALL_WRITES_MIN):
        file.write(block * BLOCK_BYTES, [b"x" * BLOCK_BYTES])
    assert len(tries) == 1
    file.close()


def test_zero_filling_does_not_reuse_space_freed_by_truncation(tmp_path: Path) -> None:
    file, blocks = RealDisk(tmp_path).create("f"), SMALL_WRITES_MIN + 1
    file.allocate(1 << 20)
    file.truncate(0)
    for block in range(blocks):
        file.write(block * BLOCK_BYTES, [b"x" * BLOCK_BYTES])
    assert file.length() == blocks * BLOCK_BYTES
    file.close()
