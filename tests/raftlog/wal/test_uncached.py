"""Records of followed shards leave the page cache once synced, without changing what is read."""

import errno
import os
from itertools import pairwise
from mmap import PAGESIZE
from pathlib import Path
from random import Random

import pytest

from tallymq.raftlog.storage.disk import RealDisk
from tallymq.raftlog.wal.writer import UNCACHED_BYTES_MIN
from tests.support.logs import append, open_log
from tests.support.memory_store import MemoryStore

pytestmark = pytest.mark.needs_linux

LED, FOLLOWED = 1, 2


@pytest.fixture
def dropped(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Record what the kernel is advised to evict from now on. Whether and when it does so is not tested."""
    found: list[bytes] = []
    advise = os.posix_fadvise

    def noting(descriptor: int, offset: int, length: int, advice: int) -> None:
        assert advice == os.POSIX_FADV_DONTNEED
        assert length > 0, "0 is all up to the end of the file"
        found.append(os.pread(descriptor, length, offset))
        advise(descriptor, offset, length, advice)

    monkeypatch.setattr(os, "posix_fadvise", noting)
    return found


@pytest.mark.parametrize("seed", range(20))
def test_separately_written_ranges_read_back_unchanged(tmp_path: Path, dropped: list[bytes], seed: int) -> None:
    random, file = Random(seed), RealDisk(tmp_path).create("f")
    sizes = (0, 1, 40, PAGESIZE - 1, PAGESIZE, 5 * PAGESIZE, 70_000)
    pieces = [random.randbytes(random.choice(sizes)) for _ in range(30)]
    start, whole = random.choice((0, 7, PAGESIZE)), b"".join(pieces)
    borders = sorted(random.sample([*range(start, start + len(whole), 512), start + len(whole)], 21))
    file.write(start, pieces, [range(*pair) for pair in pairwise(borders) if random.random() < 0.7])
    file.synchronize()
    file.close()
    assert dropped
    assert (tmp_path / "f").read_bytes() == bytes(start) + whole


def test_whole_pages_are_written_separately_and_evicted_once_after_their_sync(
    tmp_path: Path, dropped: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    file, write, starts = RealDisk(tmp_path).create("f"), os.pwritev, list[int]()

    def noting(descriptor: int, pieces: list[bytes], offset: int) -> int:
        starts.append(offset)
        return write(descriptor, pieces, offset)

    monkeypatch.setattr(os, "pwritev", noting)
    pages = [bytes([number]) * PAGESIZE for number in range(5)]
    file.write(0, pages, [range(1, 3 * PAGESIZE + 1), range(4 * PAGESIZE, 5 * PAGESIZE - 1)])
    assert (starts, dropped) == ([0, PAGESIZE, 3 * PAGESIZE], [])
    file.synchronize()
    file.synchronize()
    file.close()
    assert dropped == [pages[1] + pages[2]]


def test_pages_written_during_a_sync_are_evicted_after_the_next(
    tmp_path: Path, dropped: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    file = RealDisk(tmp_path).create("f")
    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", lambda _: file.write(0, [bytes(PAGESIZE)], [range(PAGESIZE)]))
        file.synchronize()
    assert not dropped
    file.synchronize()
    file.close()
    assert dropped


def test_a_rejected_cache_hint_does_not_fail_the_sync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refusals: list[int] = []

    def refuse(*_arguments: int) -> None:
        refusals.append(errno.ENOSYS)
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))

    monkeypatch.setattr(os, "posix_fadvise", refuse)
    file = RealDisk(tmp_path).create("f")
    file.write(0, [bytes(PAGESIZE)], [range(PAGESIZE)])
    file.synchronize()
    file.close()
    assert refusals


def test_long_ranges_of_followed_shards_are_evicted(tmp_path: Path, dropped: list[bytes]) -> None:
    store, long = MemoryStore(), UNCACHED_BYTES_MIN
    log = open_log(RealDisk(tmp_path), store, segment_bytes=1 << 20)
    entries = [
        (LED, b"L" * 2 * long),
        # Long enough only together.
        (FOLLOWED, b"a" * (long // 2)),
        (FOLLOWED, b"a" * (long // 2)),
        (LED, b"L" * 2 * PAGESIZE),
        (FOLLOWED, b"b" * (long // 2)),
        (LED, b"L" * 2 * PAGESIZE),
        (FOLLOWED, b"c" * 3 * long),
    ]
    indexes = [append(log, shard, payload) for shard, payload in entries]
    log.write_group_commit(lambda shard: shard == FOLLOWED)
    log.close()
    together, alone = dropped
    assert together.count(b"a") > long - 2 * PAGESIZE
    assert alone.count(b"c") > 3 * long - 2 * PAGESIZE
    assert not any(letter * 100 in together + alone for letter in (b"L", b"b"))
    log = open_log(RealDisk(tmp_path), store)
    assert [
        (shard, log.read_entry(shard, index)) for (shard, _), index in zip(entries, indexes, strict=True)
    ] == entries
    log.close()
