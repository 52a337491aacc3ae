"""Each flipped byte of a 1 MiB log is either detected or harmless."""

from collections.abc import Iterator
from random import Random

import pytest

from tallymq.raftlog.wal.checkpoint import Checkpoint
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.payloads import NOWHERE, Position
from tallymq.raftlog.wal.reader import LogReader
from tallymq.raftlog.wal.records import BLOCK_BYTES, Kind, round_up
from tallymq.raftlog.wal.segments import Segments
from tests.support.logs import append, finish_group_commit, open_log
from tests.support.memory_disk import Content, MemoryDisk
from tests.support.memory_store import MemoryStore

SHARDS = (0, 5)
LOG_BYTES = 1 << 20


class OneMib:
    """A log in one segment, with the positions of its records and the start of each group commit."""

    def __init__(self) -> None:
        disk, random = MemoryDisk(), Random(11)
        log = open_log(disk, MemoryStore(), segment_bytes=2 * LOG_BYTES)
        while log.flushes.bytes_since < LOG_BYTES:
            append_some(log, random)
            if random.random() < 0.2:
                log.append_hard_state(random.choice(SHARDS), 1, "node-a")
        (self.name,) = disk.segment_names()
        content = disk.files[self.name]
        self.data = bytes(content.data[:LOG_BYTES])
        self.places: list[tuple[int, int, int]] = []
        self.marks = {0: Checkpoint(start=Position(1, 0), start_group_commit=1, start_crc=0, synced=NOWHERE)}
        crc = 0
        for found in LogReader(self.until(LOG_BYTES)[1], self.marks[0]).records():
            if found.record.kind == Kind.GROUP_COMMIT:
                start = Position(1, found.record.offset)
                self.marks[found.group_commit] = Checkpoint(
                    start=start, start_group_commit=found.group_commit, start_crc=crc, synced=NOWHERE
                )
            self.places.append((found.record.offset, found.record.end, found.group_commit))
            crc = found.record.crc

    def until(self, end: int) -> tuple[Content, Segments]:
        """Return the file up to `end`, and its reader."""
        content = Content(self.data[:end])
        return content, Segments(MemoryDisk({self.name: content}), 4)


def flip_in_records(log: OneMib, step: int) -> int:
    """Flip every `step`-th record byte, and assert that the reader stops before it. Return the count."""
    flipped = 0
    for start, end, round_number in log.places:
        # Include what follows the record, which the reader must not treat as if nothing were missing.
        content, segments = log.until(round_up(end) + BLOCK_BYTES)
        mark = log.marks[round_number]
        assert start in offsets_read(segments, mark), "while it is sound it is read"
        for offset in each_flipped(content, start, end, step):
            last = max(offsets_read(segments, mark), default=-1)
            assert last < start, f"byte {offset} of a record was flipped, and it was believed"
            flipped += 1
    return flipped


def flip_between_group_commits(log: OneMib, step: int) -> int:
    """Flip every `step`-th padding byte, and assert that everything reads unchanged. Return the count."""
    flipped = 0
    following = [start for start, _, _ in log.places[1:]] + [LOG_BYTES]
    for (_, end, round_number), until in zip(log.places, following, strict=True):
        if end < until:
            content, segments = log.until(until + BLOCK_BYTES)
            mark = log.marks[round_number]
            sound = list(LogReader(segments, mark).records())
            assert until == LOG_BYTES or sound[-1].record.offset >= until, "the next round is read, too"
            for offset in each_flipped(content, end, until, step):
                assert list(LogReader(segments, mark).records()) == sound, f"byte {offset} of no record meant something"
                flipped += 1
    return flipped


def offsets_read(segments: Segments, mark: Checkpoint) -> list[int]:
    return [seen.record.offset for seen in LogReader(segments, mark).records()]


def each_flipped(content: Content, start: int, end: int, step: int) -> Iterator[int]:
    """Yields each multiple of `step` from `start` to before `end`, while the byte there has a bit flipped."""
    for offset in range(-(-start // step) * step, end, step):
        content.data[offset] ^= 1 << offset % 8
        yield offset
        content.data[offset] ^= 1 << offset % 8


@pytest.mark.long
def test_a_flipped_byte_is_found_by_the_reader() -> None:
    log = OneMib()
    assert flip_in_records(log, 499) > 1_000
    assert flip_between_group_commits(log, 499) > 100


@pytest.mark.soak
def test_every_flipped_byte_is_found_by_the_reader() -> None:
    log = OneMib()
    assert flip_in_records(log, 1) + flip_between_group_commits(log, 1) == LOG_BYTES


def append_some(log: NodeLog, random: Random) -> None:
    for _ in range(random.randint(1, 6)):
        shard = random.choice(SHARDS)
        payload = random.randbytes(random.choice((100, 900, 3_000)))
        append(log, shard, payload)
    finish_group_commit(log)
