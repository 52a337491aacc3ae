"""Access to message bodies outside Raft: copies of an entry's bytes, and incremental reads."""

from dataclasses import dataclass
from typing import Protocol

import google_crc32c

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.storage.keys import location_key
from tallymq.raftlog.storage.locations import COPY_START, Location, encode_location
from tallymq.raftlog.wal.payloads import Position
from tallymq.raftlog.wal.records import HEADER_BYTES, Kind, peek_header, plausible

_CRC_BYTES = 4
_LOW = 0xFFFF_FFFF


@dataclass(slots=True, weakref_slot=True, eq=False)
class BodyCopy:
    """A copy being written to the log. Usable once `group_commit` is synced; `location` is None until written.

    Its segment is not compacted while this object exists, because the owner may still store the location.
    """

    shard: int
    index: int
    term: int
    start: int
    length: int
    group_commit: int
    location: Location | None = None

    def set_position(self, position: Position) -> None:
        """Record where the copy was written."""
        self.location = Location(position.segment, position.offset, self.length, self.term, self.start)

    def pair(self) -> tuple[bytes, bytes]:
        """Return the store key and value that point the entry to this copy. Raises ValueError if it is not written."""
        if self.location is None:
            raise ValueError(f"the copy of entry {self.index} of shard {self.shard} is not written yet")
        return location_key(self.shard, self.index), encode_location(self.location)


def encode_copy(start: int, body: bytes) -> tuple[bytes, bytes]:
    """Return the payload of a body copy."""
    return COPY_START.pack(start), body


class Files(Protocol):
    """Read access to a log's segments by number, as `segments.Segments` provides."""

    def __contains__(self, number: int) -> bool:
        """Return whether the segment exists."""

    def salt(self, number: int) -> int:
        """Return the salt of a segment."""

    def read(self, number: int, offset: int, length: int) -> bytes:
        """Return at most `length` bytes, fewer where the file ends."""


class BodyReader:
    """Reads the stored bytes of one entry. The checksum is verified only by the `read` that reaches the end.

    `start` is the offset of the stored bytes in the entry's payload, and `length` is their size. Raises BodyDamaged.
    """

    def __init__(self, segments: Files, shard: int, index: int, location: Location) -> None:
        self._segments = segments
        self._location = location
        self._name = f"entry {index} of shard {shard} is damaged in segment {location.segment} of the log"
        self._read = 0
        self.start = location.start
        self.length = location.length
        self.term = location.term
        if location.segment not in segments:
            raise BodyDamaged(self._name)
        salt = segments.salt(location.segment)
        head = segments.read(location.segment, location.offset, HEADER_BYTES + location.prefix_bytes)
        header = peek_header(head)
        kinds = (Kind.ENTRY, Kind.REPEAT) if location.copied_from is None else (Kind.BODY_COPY,)
        if (
            header is None
            or not plausible(header, salt, location.offset)
            or header.kind not in kinds
            or (header.shard, header.index, header.term) != (shard, index, location.term)
            or header.length != location.prefix_bytes + location.length
            or len(head) != HEADER_BYTES + location.prefix_bytes
        ):
            raise BodyDamaged(self._name)
        self._expected_crc = header.crc
        self._crc = google_crc32c.extend(salt & _LOW, head[_CRC_BYTES:])

    @property
    def offset(self) -> int:
        """The number of bytes read so far."""
        return self._read

    @property
    def is_done(self) -> bool:
        """Whether all bytes have been read."""
        return self._read == self.length

    def read(self, bytes_max: int) -> bytes:
        """Return the next bytes. The last read verifies the whole record and raises BodyDamaged if it is invalid."""
        location = self._location
        wanted = min(bytes_max, self.length - self._read)
        place = location.offset + HEADER_BYTES + location.prefix_bytes + self._read
        data = self._segments.read(location.segment, place, wanted)
        if len(data) != wanted:
            raise BodyDamaged(self._name)
        self._crc = google_crc32c.extend(self._crc, data)
        self._read += wanted
        if self.is_done and self._crc != self._expected_crc:
            raise BodyDamaged(self._name)
        return data
