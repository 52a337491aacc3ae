"""Writes group commits to the newest segment, rolls over to new segments and tracks what is synced.

- The node writes zeros ahead of small writes, because the first write to a block doubles the cost of `fdatasync` on
  ext4. Zeroing whole segments would write every byte twice.
- The node evicts followers' data from the page cache, because only leaders serve consumers. `O_DIRECT` would need
  aligned copies and would block the writer.
"""

from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

import msgspec

from tallymq.raftlog.errors import LogFull, LogWriteFailed, SyncFailed
from tallymq.raftlog.storage.disk import Disk, DiskFile
from tallymq.raftlog.wal.group_commits import GroupCommitIndex, GroupCommitStart
from tallymq.raftlog.wal.high_mark import Extent
from tallymq.raftlog.wal.payloads import (
    COUNTS_UNKNOWN,
    GROUP_COMMIT_PAYLOAD_BYTES,
    SEGMENT_PAYLOAD_BYTES,
    Position,
    SegmentStart,
    encode_counts,
    encode_group_commit,
)
from tallymq.raftlog.wal.records import (
    BLOCK_BYTES,
    FORMAT_VERSION,
    HEADER_BYTES,
    RAFT_KINDS,
    Kind,
    encode_header,
    round_up,
)
from tallymq.raftlog.wal.recovery import (
    FIRST_ALLOCATION_BYTES,
    NO_SPACE,
    Recovered,
    create_segment,
    first_record,
    grow_segment,
)
from tallymq.raftlog.wal.segments import Segments

UNCACHED_BYTES_MIN = 64 << 10
"""Shorter ranges are not worth the system calls that keep them out of the page cache."""
_FIRST_PADDING = bytes(BLOCK_BYTES - HEADER_BYTES - SEGMENT_PAYLOAD_BYTES)


class Draft(msgspec.Struct, frozen=True):
    """A record that has not been written yet. `length` is the total size of `buffers`."""

    kind: Kind
    shard: int
    term: int
    index: int
    buffers: tuple[bytes, ...]
    length: int


class GroupCommitEnd(msgspec.Struct, frozen=True):
    """The end position of a group commit, and the crc and offset of its last record."""

    group_commit: int
    position: Position
    crc: int
    last_record: int = 0


@dataclass(slots=True)
class _DirtyFile:
    """A file with writes that may not be durable, and the last group commit written to it."""

    file: DiskFile
    group_commit: int


class _Target(msgspec.Struct, frozen=True):
    """Where the next group commit goes. `buffers` is the first block of a new segment, otherwise empty."""

    number: int
    file: DiskFile
    salt: int
    start: int
    crc: int
    buffers: list[bytes]


class LogWriter:
    """Appends to the log's tail. All methods except `sync` run on one thread."""

    def __init__(
        self, disk: Disk, segments: Segments, recovered: Recovered, segment_bytes: int, draw_salt: Callable[[], int]
    ) -> None:
        self._disk = disk
        self._segments = segments
        self._segment_bytes = segment_bytes
        self._draw_salt = draw_salt
        self._group_commits: GroupCommitIndex = recovered.group_commits
        self._file = recovered.file
        self.high_mark = recovered.high_mark
        # What the high mark may state once everything written so far is synced.
        self._extent = self.high_mark.extent
        self._capacity = self._capacity_next = recovered.capacity
        self._end = GroupCommitEnd(self._group_commits.next - 1, recovered.end, recovered.end_crc)
        self._synced_end = self._end
        self._unsynced: deque[GroupCommitEnd] = deque()
        # For each unsynced group commit, the shards that have Raft records in it.
        self._unsynced_shards: deque[Collection[int]] = deque()
        self._dirty: list[_DirtyFile] = []
        # The last group commit that created a file whose directory entry may not be durable; 0 for none.
        self._names_group_commit = 0
        self._failure = ""
        self.is_full = False
        """Whether the last write failed for lack of space."""
        # Record counts of the last group commit. Unknown if an earlier process wrote it.
        self._counts = COUNTS_UNKNOWN
        self.bytes_written = 0
        self._closed_segment = 0

    @property
    def open_group_commit(self) -> int:
        """Number of the next group commit to be written."""
        return self._end.group_commit + 1

    @property
    def synced_end(self) -> GroupCommitEnd:
        """End of the latest group commit known to be durable."""
        return self._synced_end

    @property
    def reserved_bytes(self) -> int:
        """Preallocated but unwritten bytes in the newest segment. The disk counts them as used."""
        return max(self._capacity - self._end.position.offset, 0)

    @property
    def all_synced(self) -> bool:
        """Whether every written group commit is known to be durable."""
        return not self._unsynced

    @property
    def failed(self) -> bool:
        """Whether a sync or a write failed."""
        return bool(self._failure)

    def raise_if_failed(self) -> None:
        """Raise SyncFailed if a sync or write has failed, because the disk's contents are then unknown."""
        if self._failure:
            raise SyncFailed(self._failure)

    def write(self, drafts: Sequence[Draft], is_followed: Callable[[int], bool] | None) -> list[Position]:
        """Write one group commit and return the position of each record. Nothing changes if LogFull is raised.

        The caller must call `raise_if_failed` first. For `is_followed`, see `NodeLog.write_group_commit`.
        """
        counts = _counts(drafts)
        encoded = encode_counts(counts)
        payload_bytes = GROUP_COMMIT_PAYLOAD_BYTES + len(encoded) + len(self._counts)
        length = HEADER_BYTES + payload_bytes + sum([HEADER_BYTES + draft.length for draft in drafts])
        payload = encode_group_commit(length, self._synced_end.position, encoded + self._counts)
        try:
            target = self._find_target(length)
            positions, end = self._write_into(target, drafts, payload, is_followed)
        except OSError as error:
            if error.errno in NO_SPACE:
                self.is_full = True
                raise LogFull("The disk is full: the log cannot be written.") from error
            self._failure = f"A write to the log failed ({error.strerror}): this node must stop."
            raise LogWriteFailed(self._failure) from error
        self.is_full = False
        self._group_commits.add(GroupCommitStart(Position(target.number, target.start), target.crc))
        self._note_written(target, end)
        self._unsynced_shards.append(counts)
        self._counts = encoded
        # Update the extent last. `sync` may read it in another thread, and must then find the segment's file among the
        # dirty files.
        _, _, shard_count = self._extent
        extent = target.number, max(self._capacity, end.position.offset), max([shard_count - 1, *counts]) + 1
        if extent != self._extent:
            self._extent = Extent(*extent)
        return positions

    def roll(self) -> int:
        """Make the next group commit begin a new segment, and return the number of that segment."""
        self._closed_segment = self._end.position.segment
        return self._closed_segment + 1

    def _find_target(self, length: int) -> _Target:
        """Find space in the newest segment, which may have to grow, or create the next segment."""
        end = self._end
        start = round_up(end.position.offset)
        is_open = end.position.segment != self._closed_segment
        if is_open and (start + length <= self._capacity or self._grow(start + length) or start <= BLOCK_BYTES):
            number = end.position.segment
            return _Target(number, self._file, self._segments.salt(number), start, end.crc, [])
        number, salt = end.position.segment + 1, self._draw_salt()
        synced = self._synced_end.position
        buffers, crc, _ = first_record(
            salt, SegmentStart(FORMAT_VERSION, number, end.position, end.group_commit, synced), end.crc
        )
        needed = BLOCK_BYTES + round_up(length)
        size = self._segment_bytes if is_open else min(self._segment_bytes, FIRST_ALLOCATION_BYTES)
        file, self._capacity_next = create_segment(self._segments, number, salt, size, needed)
        return _Target(number, file, salt, BLOCK_BYTES, crc, [*buffers, _FIRST_PADDING])

    def _grow(self, end: int) -> bool:
        size = grow_segment(self._segments, self._file, self._segment_bytes, round_up(end))
        self._capacity = size or self._capacity
        return size > 0

    def _write_into(
        self, target: _Target, drafts: Sequence[Draft], payload: bytes, is_followed: Callable[[int], bool] | None
    ) -> tuple[list[Position], GroupCommitEnd]:
        buffers, positions, end = self._encode(target, drafts, payload)
        # Skip the per-record call for small group commits.
        is_large = end.position.offset - target.start >= UNCACHED_BYTES_MIN
        uncached = _followed_spans(drafts, positions, is_followed) if is_large and is_followed else ()
        try:
            target.file.write(0 if target.buffers else target.start, buffers, uncached)
        except OSError:
            if target.buffers:
                target.file.close()
                self._segments.remove(target.number)
                self._disk.synchronize_names()
            raise
        return positions, end

    def _encode(
        self, target: _Target, drafts: Sequence[Draft], payload: bytes
    ) -> tuple[list[bytes], list[Position], GroupCommitEnd]:
        offset, salt, number = target.start, target.salt, self.open_group_commit
        header, crc = encode_header(salt, target.crc, offset, Kind.GROUP_COMMIT, (payload,), len(payload), index=number)
        buffers = [*target.buffers, header, payload]
        offset += HEADER_BYTES + len(payload)
        positions = []
        for draft in drafts:
            header, crc = encode_header(
                salt,
                crc,
                offset,
                draft.kind,
                draft.buffers,
                draft.length,
                shard=draft.shard,
                term=draft.term,
                index=draft.index,
            )
            buffers.append(header)
            buffers += draft.buffers
            positions.append(Position(target.number, offset))
            offset += HEADER_BYTES + draft.length
        # Pad to whole blocks: a partial write would make the kernel read the block's old contents first.
        buffers.append(bytes(round_up(offset) - offset))
        return buffers, positions, GroupCommitEnd(number, Position(target.number, offset), crc, positions[-1].offset)

    def _note_written(self, target: _Target, end: GroupCommitEnd) -> None:
        if target.buffers:
            old, self._file = self._file, target.file
            self._capacity = self._capacity_next
            if all(dirty.file is not old for dirty in self._dirty):
                old.close()
            self._names_group_commit = end.group_commit
        if self._dirty and self._dirty[-1].file is target.file:
            self._dirty[-1].group_commit = end.group_commit
        else:
            self._dirty.append(_DirtyFile(target.file, end.group_commit))
        self.bytes_written += round_up(end.position.offset) - (0 if target.buffers else target.start)
        self._unsynced.append(end)
        self._end = end

    def sync(self) -> None:
        """Make every group commit written before the call durable. Blocks, and may run in another thread."""
        self.raise_if_failed()
        # Read the extent before syncing, so that the high mark never states more than this sync has made durable.
        extent = self._extent
        try:
            # Iterate over a copy: the event loop may add a file meanwhile, which waits for the next sync.
            for dirty in tuple(self._dirty):
                dirty.file.synchronize()
            if self._names_group_commit:
                self._disk.synchronize_names()
            if extent != self.high_mark.extent:
                self.high_mark.store(extent)
        except OSError as error:
            self._failure = f"A sync of the log failed ({error.strerror}): this node must stop."
            raise SyncFailed(self._failure) from error

    def note_synced(self, group_commit: int) -> set[int]:
        """Record that everything through `group_commit` is durable. Return the shards with newly durable records.

        Raises LogWriteFailed if the high mark cannot be written.
        """
        shards: set[int] = set()
        promised = None
        while self._unsynced and self._unsynced[0].group_commit <= group_commit:
            self._synced_end = self._unsynced.popleft()
            if counted := self._unsynced_shards.popleft():
                shards.update(counted)
                promised = self._synced_end
        if promised is not None:
            try:
                self.high_mark.advance(promised.position, promised.last_record)
            except OSError as error:
                # On a full copy-on-write file system even an overwrite fails. The node must keep running to free space.
                if error.errno not in NO_SPACE:
                    self._failure = f"A write to the log's high mark failed ({error.strerror}): this node must stop."
                    raise LogWriteFailed(self._failure) from error
        for dirty in [dirty for dirty in self._dirty if dirty.group_commit <= group_commit]:
            self._dirty.remove(dirty)
            if dirty.file is not self._file:
                dirty.file.close()
        if self._names_group_commit <= group_commit:
            self._names_group_commit = 0
        return shards

    def close(self) -> None:
        """Close the files without syncing."""
        for dirty in self._dirty:
            dirty.file.close()
        self._dirty.clear()
        self._file.close()
        self.high_mark.close()


def _followed_spans(
    drafts: Sequence[Draft], positions: Sequence[Position], is_followed: Callable[[int], bool]
) -> list[range]:
    """Return the long byte ranges of a group commit that hold only records of followed shards."""
    spans: list[range] = []
    for draft, position in zip(drafts, positions, strict=True):
        if is_followed(draft.shard):
            is_adjacent = bool(spans) and spans[-1].stop == position.offset
            start = spans.pop().start if is_adjacent else position.offset
            spans.append(range(start, position.offset + HEADER_BYTES + draft.length))
    return [span for span in spans if len(span) >= UNCACHED_BYTES_MIN]


def _counts(drafts: Sequence[Draft]) -> dict[int, int]:
    """Count the Raft records of each shard."""
    counts: dict[int, int] = {}
    for draft in drafts:
        if draft.kind in RAFT_KINDS:
            counts[draft.shard] = counts.get(draft.shard, 0) + 1
    return counts
