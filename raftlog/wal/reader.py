"""Scans the log from a checkpoint, yields the valid records, then determines how far the log should have reached.

The scan stops at the first record that fails to verify or to chain to its predecessor. It then searches the remaining
block boundaries for the highest recorded synced position. Everything below that position must be readable, or the log
is damaged. A block that returns an I/O error is damage too, wherever it lies, because a torn write leaves wrong bytes
and not an error.
"""

from collections.abc import Iterator
from typing import NamedTuple

from tallymq.raftlog.errors import DirectoryFormatUnknown
from tallymq.raftlog.wal.checkpoint import Checkpoint
from tallymq.raftlog.wal.payloads import NOWHERE, Position, SegmentStart, decode_group_commit, decode_segment
from tallymq.raftlog.wal.records import (
    BLOCK_BYTES,
    FORMAT_VERSION,
    HEADER_BYTES,
    Header,
    Kind,
    Record,
    peek_header,
    plausible,
    round_up,
    verify,
    verify_next,
)
from tallymq.raftlog.wal.segments import Segments

_READ_BYTES = 1 << 20


class ScannedRecord(NamedTuple):
    """A valid record with its segment and group commit. The shards in `lost` are missing records just before it."""

    segment: int
    group_commit: int
    record: Record
    lost: frozenset[int] = frozenset()


class LogReader:
    """One scan of the log. Once `records` is exhausted, the attributes describe how it ended."""

    def __init__(self, segments: Segments, checkpoint: Checkpoint) -> None:
        self._segments = segments
        self._start = checkpoint.start
        self._window = _Window(segments)
        self.end = NOWHERE if checkpoint.start.offset == 0 else checkpoint.start
        """End of the last valid record."""
        self.end_crc = checkpoint.start_crc
        self.group_commit = checkpoint.start_group_commit - 1
        """Number of the last group commit with a valid record."""
        self.synced = checkpoint.synced
        """The highest position recorded as synced."""
        self.unreadable = NOWHERE
        """The position one byte into the last unreadable block after the valid log, or NOWHERE if there is none."""
        self.bytes_read = 0

    @property
    def needed(self) -> Position:
        """The log must be intact up to this position. Anything missing below it is damage."""
        return max(self.synced, self.unreadable)

    def records(self) -> Iterator[ScannedRecord]:
        """Yield all valid records in log order, then search the remainder for synced positions."""
        for number in range(self._start.segment, max(self._segments.numbers(), default=0) + 1):
            if number not in self._segments:
                break
            if self.end.segment != number:
                first = self._segment_record(number)
                if first is None:
                    break
                yield ScannedRecord(number, self.group_commit, first)
            limit = self._stated_end(number)
            yield from self._group_commits(number, self.end.offset, limit)
            if limit is None or round_up(self.end.offset) < limit:
                break
        self._search_synced()

    def _segment_record(self, number: int) -> Record | None:
        record = self._segments.read_segment_record(number)
        if record is None:
            return None
        start = self._decode_segment(record)
        follows = record.previous == self.end_crc and start.number == number and start.group_commit == self.group_commit
        if (
            not follows
            or start.end.segment != self.end.segment
            or round_up(start.end.offset) != round_up(self.end.offset)
        ):
            return None
        self._accept(number, record)
        self.synced = max(self.synced, start.synced)
        return record

    def _decode_segment(self, record: Record) -> SegmentStart:
        start = decode_segment(record.payload)
        if start.version != FORMAT_VERSION:
            raise DirectoryFormatUnknown(
                f"Segment {start.number} of the log has format {start.version}, "
                f"this version of TallyMQ reads {FORMAT_VERSION}."
            )
        return start

    def _stated_end(self, number: int) -> int | None:
        """Return the end offset of this segment as recorded by the next segment, or None."""
        if number + 1 not in self._segments:
            return None
        record = self._segments.read_segment_record(number + 1)
        if record is None:
            return None
        end = self._decode_segment(record).end
        return end.offset if end.segment == number else None

    def _group_commits(self, number: int, offset: int, limit: int | None) -> Iterator[ScannedRecord]:
        """Yield the records of all group commits in one segment."""
        while True:
            start = round_up(offset)
            if limit is not None and start >= limit:
                return
            record = self._next(number, start, start + BLOCK_BYTES)
            if record is None or record.kind != Kind.GROUP_COMMIT or record.index != self.group_commit + 1:
                return
            stated = decode_group_commit(record.payload)
            self.synced = max(self.synced, stated.synced)
            self.group_commit += 1
            self._accept(number, record)
            yield ScannedRecord(number, self.group_commit, record)
            commit_end = start + stated.length
            if limit is not None:
                commit_end = min(commit_end, limit)
            offset = record.end
            while offset < commit_end:
                record = self._next(number, offset, commit_end)
                if record is None:
                    return
                self._accept(number, record)
                yield ScannedRecord(number, self.group_commit, record)
                offset = record.end

    def _accept(self, number: int, record: Record) -> None:
        self.end = Position(number, record.end)
        self.end_crc = record.crc
        self.bytes_read += record.end - record.offset

    def _next(self, number: int, offset: int, end_max: int) -> Record | None:
        """Return the record at `offset` if it is valid, chains to the previous one and ends by `end_max`."""
        salt, window = self._segments.salt(number), self._window
        at = window.hold(number, offset, HEADER_BYTES)
        found = verify_next(salt, offset, self.end_crc, window.data, at, end_max - offset)
        if isinstance(found, int):
            at = window.hold(number, offset, found)
            found = verify_next(salt, offset, self.end_crc, window.data, at, end_max - offset)
        return found if isinstance(found, Record) else None

    def _search_synced(self) -> None:
        """Raise `synced` to the highest synced position recorded after the end of the valid log."""
        for number in self._segments.numbers():
            if number < max(self.end.segment, self._start.segment):
                continue
            record = self._segments.read_segment_record(number)
            if record is not None and number > self.end.segment:
                self.synced = max(self.synced, self._decode_segment(record).synced)
            limit = self._stated_end(number)
            begin = round_up(self.end.offset) if number == self.end.segment else 0
            self._search_segment(number, begin, self._segments.length(number) if limit is None else limit)

    def _search_segment(self, number: int, begin: int, end: int) -> None:
        salt = self._segments.salt(number)
        for chunk_start in range(begin, end, _READ_BYTES):
            chunk, unreadable = self._segments.read_with_errors(
                number, chunk_start, min(_READ_BYTES, end - chunk_start)
            )
            if unreadable:
                self.unreadable = max(self.unreadable, Position(number, unreadable[-1] + 1))
            if chunk == bytes(len(chunk)):
                continue
            for at in range(0, len(chunk), BLOCK_BYTES):
                header = peek_header(chunk, at)
                if (
                    header is not None
                    and header.kind == Kind.GROUP_COMMIT
                    and plausible(header, salt, chunk_start + at)
                ):
                    self._note_synced(salt, chunk_start + at, chunk[at : at + BLOCK_BYTES], header)

    def _note_synced(self, salt: int, offset: int, block: bytes, header: Header) -> None:
        record = verify(salt, offset, block[: HEADER_BYTES + header.length])
        if record is not None:
            self.synced = max(self.synced, decode_group_commit(record.payload).synced)


class _Window:
    """A read-ahead buffer, so that small records do not each cost a system call."""

    def __init__(self, segments: Segments) -> None:
        self._segments = segments
        self._number = 0
        self._start = 0
        self.data = b""

    def hold(self, number: int, offset: int, length: int) -> int:
        """Load `length` bytes at `offset` into `data` (fewer at the end of the file) and return their start in it."""
        at = offset - self._start
        if number != self._number or at < 0 or at + length > len(self.data):
            self._number, self._start, at = number, offset, 0
            self.data = self._segments.read(number, offset, max(length, _READ_BYTES))
        return at
