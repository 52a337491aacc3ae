"""The high mark: a file beside the segments that says how far the log must reach.

The log records its own synced positions, but damage at its end destroys those records too, and what remains looks like
a torn tail. The high mark lets recovery detect that case.

- The mark states only what is already durable, so no crash leaves it ahead of the log.
- The extent (the newest segment, its length and the number of shards) seldom changes, and is synced before anything
  that depends on it is acknowledged. A missing or shortened segment is therefore always detected.
- The position is written before a group commit is acknowledged, but synced in the background. It is exact after the
  process has died, and may lag after a power cut.
- A log without a valid mark is trusted: the mark may be the file that was damaged. Stored data: early logs have none.

The file has two blocks, each with a copy of the mark, and the copy with the higher position counts. While one block is
being synced, the position is written to the other, because some file systems make a write wait for a block that is on
its way to disk.

After a crash, even a cut that seems to take only preallocated space resets the replicas. The mark's position may lag,
so zeros before the cut could be lost records, and the cut proves that the disk has lost something that it had synced.
"""

import struct
from typing import NamedTuple

import google_crc32c

from tallymq.raftlog.errors import DirectoryFormatUnknown
from tallymq.raftlog.storage.disk import LOST, Disk, DiskFile
from tallymq.raftlog.wal.payloads import NOWHERE, Position
from tallymq.raftlog.wal.records import BLOCK_BYTES, HEADER_BYTES
from tallymq.raftlog.wal.segments import Segments

HIGH_MARK_FILE = "high-mark"
FORMAT_VERSION = 1
_CRC = struct.Struct("<I")
_FIELDS = struct.Struct("<IQQQQQI?")
_PADDING = bytes(BLOCK_BYTES - _CRC.size - _FIELDS.size)


class Extent(NamedTuple):
    """The newest segment, its minimum length in bytes, and one more than the highest shard with a record in the log."""

    segment: int = 0
    length: int = 0
    shard_count: int = 0


class Mark(NamedTuple):
    """The contents of the file.

    Attributes:
        position: The end of the last synced group commit that holds Raft records.
        last_record: The offset of the record that ends at `position`.
        extent: What the log's files must look like.
        is_end_lost: A start found the log too short, and its replicas have not been reset yet. The log itself no longer
            shows the loss once that start has opened a new segment.
    """

    position: Position = NOWHERE
    last_record: int = 0
    extent: Extent = Extent()
    is_end_lost: bool = False


class HighMark:
    """The mark of one log. Only `synchronize` may run at the same time as another method. All may raise OSError."""

    def __init__(self, disk: Disk) -> None:
        """Read the file, and change nothing. Raises DirectoryFormatUnknown if a later version wrote it."""
        self._disk = disk
        self._file: DiskFile | None = None
        self._offset = 0
        found = _read(disk)
        self.is_valid = found is not None
        self._position, self._last_record, self.extent, self.is_end_lost = found or Mark()
        self.is_dirty = False
        """Whether the position was raised since the last sync began."""

    def describe_loss(self, segments: Segments, start: Position, end: Position) -> str:
        """Return why a log that a scan read from `start` to `end` may have lost synced records, or "" if it has not."""
        (segment, length, _), synced = self.extent, self._position
        if self.is_end_lost:
            return "an earlier start found it too short"
        if not self.is_valid or end.segment > segment:
            return ""
        if end.segment < segment or segment not in segments:
            return f"segment {segment} is missing or cannot be reached"
        if segments.length(segment) < max(length, end.offset):
            return f"segment {segment} was cut from {max(length, end.offset)} to {segments.length(segment)} bytes"
        if end < synced:
            return f"segment {segment} had been synced up to byte {synced.offset}, but ends at byte {end.offset}"
        # If the checkpoint lies at or after the mark, the scan has not read the last record. Check here that the record
        # was not replaced by zeros.
        if (segment, 0) < synced <= start and not any(segments.read(segment, self._last_record, HEADER_BYTES)):
            return f"segment {segment} has zeros in place of its last record, at byte {self._last_record}"
        return ""

    def start_segment(self, end: Position, extent: Extent) -> None:
        """Durably record the segment that recovery has opened and synced. The segment's only record ends at `end`."""
        self._position, self._last_record = end, 0
        self.store(extent)

    def store(self, extent: Extent) -> None:
        """Replace both copies, and sync them. `extent` must describe what is durable."""
        self.extent = extent
        if self._file is None:
            if not self.is_valid and HIGH_MARK_FILE in self._disk.names():
                self._disk.remove(HIGH_MARK_FILE)
            self._file = self._disk.open(HIGH_MARK_FILE) if self.is_valid else self._disk.create(HIGH_MARK_FILE)
            # Sync the directory for an existing file too, because the process that created the file may have died
            # before this step.
            self._disk.synchronize_names()
        self._file.write(0, self._encode() * 2)
        self._file.synchronize()
        self.is_valid = True

    def set_end_lost(self, *, is_lost: bool) -> None:
        """Durably record that the log lost its end, or that no replica depends on that end any more."""
        # Store the flag even if it is already set, because an earlier start may have died between writing and syncing
        # it.
        if is_lost or self.is_end_lost:
            self.is_end_lost = is_lost
            self.store(self.extent)

    def shrink_segment(self, segments: Segments, number: int, length: int) -> None:
        """Free a segment's preallocated space after `length`.

        The mark is lowered first, so that the next start does not mistake the shorter file for a damaged file.
        """
        # If the segment is already too short, keep the mark, because it is the evidence of the loss.
        if number == self.extent.segment and self.extent.length <= segments.length(number):
            self.store(self.extent._replace(length=0))
        segments.shrink(number, length)

    def advance(self, position: Position, last_record: int) -> None:
        """Raise the position without syncing it. `start_segment` must have been called."""
        assert self._file is not None
        self._position, self._last_record, self.is_dirty = position, last_record, True
        self._file.write(self._offset, self._encode())

    def begin_sync(self) -> None:
        """Direct later writes to the other block. Call before `synchronize`, on the thread that calls `advance`."""
        self._offset, self.is_dirty = BLOCK_BYTES - self._offset, False

    def synchronize(self) -> None:
        """Make the position durable. Blocks."""
        if self._file is not None:
            self._file.synchronize()

    def close(self) -> None:
        """Close the file without syncing."""
        if self._file is not None:
            self._file.close()

    def _encode(self) -> list[bytes]:
        fields = _FIELDS.pack(FORMAT_VERSION, *self._position, self._last_record, *self.extent, self.is_end_lost)
        return [_CRC.pack(google_crc32c.value(fields)) + fields, _PADDING]


def _read(disk: Disk) -> Mark | None:
    """Return the higher valid copy, or None if there is none."""
    try:
        file = disk.open(HIGH_MARK_FILE)
        try:
            data = file.read(0, 2 * BLOCK_BYTES)
        finally:
            file.close()
    except OSError as error:
        if isinstance(error, FileNotFoundError) or error.errno in LOST:
            return None
        raise
    return max(filter(None, (_decode(data[:BLOCK_BYTES]), _decode(data[BLOCK_BYTES:]))), default=None)


def _decode(block: bytes) -> Mark | None:
    fields = block[_CRC.size : _CRC.size + _FIELDS.size]
    if len(fields) < _FIELDS.size or _CRC.unpack_from(block)[0] != google_crc32c.value(fields):
        return None
    version, segment, offset, last_record, newest, length, shard_count, is_end_lost = _FIELDS.unpack(fields)
    if version != FORMAT_VERSION:
        raise DirectoryFormatUnknown(
            f"The log's high mark has format {version}, this version of TallyMQ reads {FORMAT_VERSION}."
        )
    return Mark(Position(segment, offset), last_record, Extent(newest, length, shard_count), is_end_lost)
