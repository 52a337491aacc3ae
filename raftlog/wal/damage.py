"""Scans past damage in the log and determines which shards lost records.

- Damage is data missing below a recorded synced position, or a read error. A bad record that lies beyond every synced
  position and every read error is a torn tail, and ends the log as usual.
- Losses are attributed by counts: each group commit lists how many records each shard has in it, and repeats the counts
  of the previous group commit. If both copies of the counts are lost, nothing is guessed and `is_attributed` is False.
  That happens when two consecutive group commits are wholly lost, even across a segment boundary, because the following
  group commit describes only the second of them.
- After damage, a record is accepted if it verifies at its offset in this file and belongs to the expected group commit.
"""

from collections import Counter
from collections.abc import Iterable, Iterator

from tallymq.raftlog.wal.checkpoint import Checkpoint
from tallymq.raftlog.wal.payloads import GroupCommitHeader, Position, decode_group_commit
from tallymq.raftlog.wal.reader import LogReader, ScannedRecord
from tallymq.raftlog.wal.records import BLOCK_BYTES, HEADER_BYTES, RAFT_KINDS, Kind, Record, peek_header, round_up
from tallymq.raftlog.wal.segments import Segments


class _UnattributedError(Exception):
    """The missing records cannot be attributed to shards."""


class DamagedLogReader(LogReader):
    """One scan of a log in which everything below `until` is required.

    Each `ScannedRecord` names the shards that lost records immediately before it.
    """

    def __init__(self, segments: Segments, checkpoint: Checkpoint, until: Position) -> None:
        super().__init__(segments, checkpoint)
        self._until = until
        # Whether `end_crc` is the crc of the preceding record. After damage it is unknown.
        self._is_chained = True
        self._pending: frozenset[int] = frozenset()
        # Whether the next group commit must supply the counts of its lost predecessor.
        self._needs_previous_counts = False
        self.is_attributed = True
        """Whether every missing record is known to belong to one of the reported shards."""

    @property
    def lost_at_end(self) -> frozenset[int]:
        """Shards that lost records after the last record read."""
        return self._pending

    def records(self) -> Iterator[ScannedRecord]:
        """Yield all valid records in log order. The caller must ignore a shard's records after a reported loss."""
        try:
            yield from super().records()
        except _UnattributedError:
            self.is_attributed = False
        if self._needs_previous_counts:
            self.is_attributed = False

    def _segment_record(self, number: int) -> Record | None:
        if not self._is_chained:
            record = self._segments.read_segment_record(number)
            self.end_crc = self.end_crc if record is None else record.previous
        return super()._segment_record(number)

    def _accept(self, number: int, record: Record) -> None:
        super()._accept(number, record)
        self._is_chained = True

    def _next(self, number: int, offset: int, end_max: int) -> Record | None:
        if not self._is_chained:
            header = peek_header(self._segments.read(number, offset, HEADER_BYTES))
            if header is None:
                return None
            self.end_crc = header.previous
        return super()._next(number, offset, end_max)

    def _group_commits(self, number: int, offset: int, limit: int | None) -> Iterator[ScannedRecord]:
        while True:
            start = round_up(offset)
            if limit is not None and start >= limit:
                return
            record = self._header_record(number, start)
            if record is None:
                if Position(number, start) >= self._until:
                    return
                record = self._skip_lost_group_commit(number, start, limit)
                if record is None:
                    return
            found, commit_end = self._group_commit(number, record, limit)
            yield from found
            if self.end.offset < commit_end:
                return
            offset = commit_end

    def _header_record(self, number: int, start: int) -> Record | None:
        record = self._next(number, start, start + BLOCK_BYTES)
        return (
            record
            if record is not None and (record.kind, record.index) == (Kind.GROUP_COMMIT, self.group_commit + 1)
            else None
        )

    def _skip_lost_group_commit(self, number: int, start: int, limit: int | None) -> Record | None:
        """Skip a lost group commit. Return the first record of the next one, or None if the segment has no more."""
        if self._needs_previous_counts:
            # The previous group commit is lost too, and its counts were repeated only in this lost group commit.
            raise _UnattributedError
        self._is_chained = False
        self._needs_previous_counts = True
        self.group_commit += 1
        for block in range(start + BLOCK_BYTES, self._segments.length(number) if limit is None else limit, BLOCK_BYTES):
            record = self._header_record(number, block)
            if record is not None:
                return record
        # The next segment records where this one ends, and with which group commit.
        following = self._segments.read_segment_record(number + 1) if limit is not None else None
        if following is None:
            raise _UnattributedError
        stated = self._decode_segment(following)
        if stated.group_commit != self.group_commit:
            raise _UnattributedError
        self.end = stated.end
        return None

    def _group_commit(self, number: int, first: Record, limit: int | None) -> tuple[list[ScannedRecord], int]:
        """Read a group commit whose first record is valid. Return its records and its end offset."""
        stated = decode_group_commit(first.payload)
        self._note_previous(stated)
        self.synced = max(self.synced, stated.synced)
        self.group_commit = first.index
        self._accept(number, first)
        found = [ScannedRecord(number, self.group_commit, first, self._pending)]
        self._pending = frozenset()
        commit_end = first.offset + stated.length
        if limit is not None:
            commit_end = min(commit_end, limit)
        gaps = self._read_records(number, found, commit_end)
        if gaps:
            missing = _missing(stated, (item.record for item in found))
            # Report the loss at every gap: between two gaps a shard may be reset, and then lose records again.
            for gap in gaps:
                if gap < len(found):
                    found[gap] = found[gap]._replace(lost=missing)
                else:
                    self._pending = missing
        return found, commit_end

    def _note_previous(self, stated: GroupCommitHeader) -> None:
        if self._needs_previous_counts:
            if stated.previous_counts is None:
                raise _UnattributedError
            self._pending |= frozenset(stated.previous_counts)
            self._needs_previous_counts = False

    def _read_records(self, number: int, found: list[ScannedRecord], commit_end: int) -> list[int]:
        """Append the rest of a group commit to `found`. Return the number of records before each damaged range."""
        is_below = Position(number, found[0].record.offset) < self._until
        offset = found[0].record.end
        gaps: list[int] = []
        while offset < commit_end:
            record = self._next(number, offset, commit_end)
            if record is not None:
                self._accept(number, record)
                found.append(ScannedRecord(number, self.group_commit, record))
                offset = record.end
            elif is_below:
                gaps.append(len(found))
                offset = self._skip(number, offset, commit_end)
                self.end = Position(number, offset)
            else:
                break
        return gaps

    def _skip(self, number: int, offset: int, commit_end: int) -> int:
        """Return where to resume after a bad record.

        That is the offset to which the record's length points, if a valid record is there. Otherwise it is the end of
        the group commit.
        """
        header = peek_header(self._segments.read(number, offset, HEADER_BYTES))
        if header is not None and offset + HEADER_BYTES + header.length < commit_end:
            self.end_crc, self._is_chained = header.crc, True
            if self._next(number, offset + HEADER_BYTES + header.length, commit_end) is not None:
                return offset + HEADER_BYTES + header.length
        self._is_chained = False
        return commit_end


def _missing(stated: GroupCommitHeader, records: Iterable[Record]) -> frozenset[int]:
    """Return the shards with fewer records in the group commit than its header lists."""
    if stated.counts is None:
        raise _UnattributedError
    read = Counter(record.shard for record in records if record.kind in RAFT_KINDS)
    return frozenset(shard for shard, count in stated.counts.items() if read[shard] < count)
