"""The log's segment files: naming, creation and a cache of read handles.

A file is named `log-<number>-<salt>.segment`, each part 16 hexadecimal digits. Numbers are consecutive, apart
from the gaps that the checkpoint lists. The salt is drawn at random for each segment.
"""

import re
from collections import OrderedDict
from collections.abc import Iterator

from tallymq.raftlog.errors import LogDamaged
from tallymq.raftlog.storage.disk import LOST, Disk, DiskFile
from tallymq.raftlog.wal.records import BLOCK_BYTES, HEADER_BYTES, Kind, Record, peek_header, verify

_NAME = re.compile(r"log-([0-9a-f]{16})-([0-9a-f]{16})\.segment")


def segment_name(number: int, salt: int) -> str:
    """Return the file name of a segment."""
    return f"log-{number:016x}-{salt:016x}.segment"


def parse_segment_name(name: str) -> tuple[int, int] | None:
    """Return the number and salt, or None if the name is not that of a segment."""
    match = _NAME.fullmatch(name)
    return (int(match[1], 16), int(match[2], 16)) if match else None


class Segments:
    """The existing segments by number. Keeps a bounded number of files open for reading."""

    def __init__(self, disk: Disk, open_files_max: int) -> None:
        self._disk = disk
        self._open_files_max = open_files_max
        self._files: OrderedDict[int, DiskFile] = OrderedDict()
        self._salts: dict[int, int] = {}
        self._lengths: dict[int, int] = {}
        for name in disk.names():
            parsed = parse_segment_name(name)
            if parsed is not None:
                self._register(*parsed)

    def _register(self, number: int, salt: int) -> None:
        if number in self._salts:
            raise LogDamaged(f"Two log files claim to be segment {number}; remove the one that does not belong.")
        self._salts[number] = salt

    def numbers(self) -> list[int]:
        """Return the numbers of all segments, ascending."""
        return sorted(self._salts)

    def salt(self, number: int) -> int:
        """Return the salt of a segment; KeyError if there is no such segment."""
        return self._salts[number]

    def __contains__(self, number: int) -> bool:
        return number in self._salts

    def length(self, number: int) -> int:
        """Return the length of a segment file. Cached once the segment has a successor, as it can no longer grow.

        Raises LogDamaged if the disk has lost the file: any length returned could be mistaken for the end of the log.
        """
        length = self._lengths.get(number)
        if length is None:
            try:
                length = self._file(number).length()
            except OSError as error:
                if error.errno not in LOST:
                    raise
                raise LogDamaged(f"Segment {number} of the log cannot be opened: {error.strerror}.") from error
            if number + 1 in self._salts or number < max(self._salts):
                self._lengths[number] = length
        return length

    def length_or_zero(self, number: int) -> int:
        """Like `length`, but return 0 if the disk has lost the file."""
        try:
            return self.length(number)
        except LogDamaged:
            return 0

    @property
    def size_bytes(self) -> int:
        """Total size of all segments."""
        return sum(map(self.length_or_zero, self._salts))

    def free_bytes(self) -> int:
        """Return the disk's free space."""
        return self._disk.free_bytes()

    def create(self, number: int, salt: int, length: int) -> DiskFile:
        """Create a segment with `length` bytes preallocated and open it for writing.

        If allocation fails, the file is removed. The directory is not synced.
        """
        file = self._disk.create(segment_name(number, salt))
        try:
            file.allocate(length)
        except OSError:
            file.close()
            self._disk.remove(segment_name(number, salt))
            raise
        self._register(number, salt)
        return file

    def writable(self, number: int) -> DiskFile:
        """Open a segment for writing; the caller closes it."""
        self._lengths.pop(number, None)
        return self._disk.open(segment_name(number, self._salts[number]))

    def shrink(self, number: int, length: int) -> None:
        """Truncate a segment to `length` if it is longer. The file is not synced."""
        if self.length(number) > length:
            file = self.writable(number)
            try:
                file.truncate(length)
            finally:
                file.close()

    def extend(self, number: int, length: int, salt: int) -> None:
        """Durably pad a segment with zeros to `length`.

        A missing segment is created, but the directory is not synced.
        """
        file = self.writable(number) if number in self else self.create(number, salt, BLOCK_BYTES)
        try:
            file.truncate(max(length, file.length()))
            file.synchronize()
        finally:
            file.close()

    def remove(self, number: int) -> None:
        """Delete a segment file. The directory is not synced."""
        self._disk.remove(self.detach(number))

    def detach(self, number: int) -> str:
        """Stop tracking a segment and return its file name. The caller deletes the file."""
        file = self._files.pop(number, None)
        if file is not None:
            file.close()
        self._lengths.pop(number, None)
        return segment_name(number, self._salts.pop(number))

    def read(self, number: int, offset: int, length: int) -> bytes:
        """Read up to `length` bytes: fewer at the end of the file, none if the file is missing.

        Unreadable blocks are returned as zeros, which never form a valid record. Omitting them would look like the end
        of the log. Raises KeyError if there is no such segment.
        """
        return self.read_with_errors(number, offset, length)[0]

    def read_with_errors(self, number: int, offset: int, length: int) -> tuple[bytes, list[int]]:
        """Like `read`, but also return the offsets of the unreadable blocks."""
        try:
            return self._file(number).read(offset, length), []
        except FileNotFoundError:
            return b"", []
        except OSError as error:
            if error.errno not in LOST:
                raise
        unreadable: list[int] = []
        return b"".join(self._readable_blocks(number, offset, length, unreadable)), unreadable

    def _readable_blocks(self, number: int, offset: int, length: int, unreadable: list[int]) -> Iterator[bytes]:
        # If the file cannot be opened, the whole requested range is unreadable.
        end = min(offset + length, self.length_or_zero(number) or offset + length)
        while offset < end:
            until = min(end, (offset // BLOCK_BYTES + 1) * BLOCK_BYTES)
            try:
                yield self._file(number).read(offset, until - offset)
            except OSError as error:
                if error.errno not in LOST:
                    raise
                unreadable.append(offset // BLOCK_BYTES * BLOCK_BYTES)
                yield bytes(until - offset)
            offset = until

    def read_record(self, number: int, offset: int, payload_length: int) -> Record | None:
        """Return the record at `offset` with this payload length, or None if it is missing or invalid."""
        if number not in self._salts:
            return None
        return verify(self._salts[number], offset, self.read(number, offset, HEADER_BYTES + payload_length))

    def read_segment_record(self, number: int) -> Record | None:
        """Return the first record of a segment, or None if it is invalid."""
        # Later versions may extend this record, but it always fits in the first block.
        head = self.read(number, 0, HEADER_BYTES)
        header = peek_header(head)
        if header is None or header.length > BLOCK_BYTES - HEADER_BYTES:
            return None
        record = self.read_record(number, 0, header.length)
        return record if record is not None and record.kind == Kind.SEGMENT else None

    def _file(self, number: int) -> DiskFile:
        file = self._files.get(number)
        if file is None:
            file = self._disk.open(segment_name(number, self._salts[number]))
            self._files[number] = file
            if len(self._files) > self._open_files_max:
                self._files.popitem(last=False)[1].close()
        self._files.move_to_end(number)
        return file

    def close(self) -> None:
        """Close every file opened for reading."""
        while self._files:
            self._files.popitem()[1].close()
