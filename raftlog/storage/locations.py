"""The location of an entry's bytes in the log, as stored under `location_key`."""

import struct
from typing import NamedTuple

_ENTRY = struct.Struct(">QQIQ")
_COPY = struct.Struct(">QQIQI")

COPY_START = struct.Struct("<I")
"""The prefix of a body copy's payload: the offset of the copied bytes in the entry's payload."""


class Location(NamedTuple):
    """A record's segment and file offset, the number of the entry's payload bytes in it, and the entry's term.

    If `copied_from` is None, the record is the entry itself. Otherwise it is a body copy that holds the payload from
    that offset on.
    """

    segment: int
    offset: int
    length: int
    term: int
    copied_from: int | None = None

    @property
    def start(self) -> int:
        """Offset of the stored bytes in the entry's payload."""
        return self.copied_from or 0

    @property
    def prefix_bytes(self) -> int:
        """Bytes that precede the stored bytes in the record's payload."""
        return 0 if self.copied_from is None else COPY_START.size


def encode_location(location: Location) -> bytes:
    """Return the value stored under `location_key`."""
    if location.copied_from is None:
        return _ENTRY.pack(*location[:-1])
    return _COPY.pack(*location)


def decode_location(value: bytes) -> Location:
    """Decode a value written by `encode_location`."""
    return Location(*(_ENTRY if len(value) == _ENTRY.size else _COPY).unpack(value))
