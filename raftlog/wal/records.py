"""The log's record format: a 40-byte little-endian header followed by a payload.

| field | bytes | meaning |
| --- | --- | --- |
| crc | 4 | CRC32C of the remaining header and the payload, seeded with the low half of the segment's salt |
| previous | 4 | crc of the preceding record in log order, even if that is in another segment |
| salt_high | 4 | high half of the segment's salt |
| position | 4 | low 32 bits of the record's offset in its file |
| length | 4 | payload size in bytes |
| kind | 1 | see `Kind` |
| flags | 1 | 0 |
| shard | 2 | |
| term | 8 | |
| index | 8 | |

A record verifies only with the salt and at the offset it was written with. This rejects stale bytes on the disk,
misdirected writes, and message bodies that imitate records (a client cannot know the salt).

The payloads by kind, where the *synced mark* is the number of the latest group commit that is known to be synced:

- 1, segment: the first record of a file. Format version, segment number, end of the preceding log, last group commit,
  synced mark.
- 2, group commit: its first record, on a 4 KiB boundary. Its length, the synced mark, and each shard's record count in
  this group commit and in the previous one (up to 256 shards). The header's index is the group commit's number.
- 3, entry: one Raft entry.
- 4, truncate: none. The shard's entries from the header's index on are removed.
- 5, hard state: the shard's vote in the header's term.
- 6, base: generation (u32), configuration. The shard's log starts after the header's index and term.
- 7, body copy: offset in the entry's payload (u32), then the bytes. Offset 1 marks a `sparse` copy. Replay skips it.
- 8, seal: none. Written when the node is idle, so that a synced mark covers the previous group commit.
- 9, loss: storage ID (u64), generation (u32), configuration. The replica starts over.
- 10, repeat: another copy of an unapplied entry, so that a shard without a quorum does not keep old segments. It does
  keep them if its unapplied entries exceed 64 MiB, 16,384 entries or an eighth of the free space.

Fields may be appended to kinds 1 and 2.
"""

import struct
from collections.abc import Sequence
from enum import IntEnum

import google_crc32c
import msgspec

FORMAT_VERSION = 1
BLOCK_BYTES = 4096
"""Group commits start at multiples of this size, so writing a group commit never touches a page of an earlier one.

A torn write therefore cannot damage synced data.
"""

_CRC = struct.Struct("<I")
_FIELDS = struct.Struct("<IIIIBBHQQ")
HEADER_BYTES = _CRC.size + _FIELDS.size
PAYLOAD_BYTES_MAX = (1 << 32) - 1
_LOW = 0xFFFF_FFFF


class Kind(IntEnum):
    """Record types. Numbers are never reused. A valid record of an unknown type stops the node."""

    SEGMENT = 1
    """First record of a segment: the format version and where the preceding log ends."""
    GROUP_COMMIT = 2
    """First record of a group commit: its length and the highest position known to be synced."""
    ENTRY = 3
    """One Raft entry of a shard."""
    TRUNCATE = 4
    """Truncates a shard's log from an index on."""
    HARD_STATE = 5
    """Term and vote of a shard."""
    BASE = 6
    """The shard's log now starts after this index; a snapshot replaces the earlier entries."""
    BODY_COPY = 7
    """Bytes of an older entry, rewritten by compaction, repair or a snapshot. Invisible to Raft."""
    SEAL = 8
    """An empty record, written when idle to record that the preceding group commit is synced."""
    LOSS = 9
    """The shard lost durable state and restarts from its applied index under a new storage ID."""
    REPEAT = 10
    """A second copy of an unapplied entry, written together with all later entries of its shard."""


RAFT_KINDS = frozenset({Kind.ENTRY, Kind.TRUNCATE, Kind.HARD_STATE, Kind.BASE, Kind.LOSS, Kind.REPEAT})
"""The records that hold a shard's Raft state, on which its peers rely. Each group commit counts them per shard."""


class Record(msgspec.Struct, frozen=True):
    """A verified record. `offset` is its offset in the file; the next record's `previous` must equal `crc`."""

    kind: int
    shard: int
    term: int
    index: int
    payload: bytes
    offset: int
    previous: int
    crc: int

    @property
    def end(self) -> int:
        """Offset of the first byte after the record."""
        return self.offset + HEADER_BYTES + len(self.payload)


class Header(msgspec.Struct, frozen=True):
    """An unverified record header."""

    crc: int
    previous: int
    salt_high: int
    position: int
    length: int
    kind: int
    flags: int
    shard: int
    term: int
    index: int


def round_up(offset: int) -> int:
    """Return the first block boundary at or after `offset`."""
    return -(-offset // BLOCK_BYTES) * BLOCK_BYTES


def encode_header(
    salt: int,
    previous: int,
    offset: int,
    kind: Kind,
    payload: Sequence[bytes],
    length: int,
    *,
    shard: int = 0,
    term: int = 0,
    index: int = 0,
) -> tuple[bytes, int]:
    """Return the header and crc of a record. `payload` is a list of buffers totalling `length` bytes."""
    fields = _FIELDS.pack(previous, salt >> 32, offset & _LOW, length, kind, 0, shard, term, index)
    crc = google_crc32c.extend(salt & _LOW, fields)
    for part in payload:
        crc = google_crc32c.extend(crc, part)
    return _CRC.pack(crc) + fields, crc


def peek_header(data: bytes, at: int = 0) -> Header | None:
    """Read the header at `at` without verifying it; None if there are too few bytes."""
    if len(data) - at < HEADER_BYTES:
        return None
    return Header(*_CRC.unpack_from(data, at), *_FIELDS.unpack_from(data, at + _CRC.size))


def plausible(header: Header, salt: int, offset: int) -> bool:
    """Return whether the header could belong at `offset` of this file. A cheap check before reading the payload."""
    return header.salt_high == salt >> 32 and header.position == offset & _LOW and header.flags == 0


def verify(salt: int, offset: int, data: bytes) -> Record | None:
    """Return the record if `data` is exactly the record that was written at `offset`, otherwise None."""
    header = peek_header(data)
    if header is None or header.length != len(data) - HEADER_BYTES or not plausible(header, salt, offset):
        return None
    if google_crc32c.extend(salt & _LOW, data[_CRC.size :]) != header.crc:
        return None
    payload = data[HEADER_BYTES:]
    return Record(header.kind, header.shard, header.term, header.index, payload, offset, header.previous, header.crc)


def verify_next(salt: int, offset: int, previous: int, data: bytes, at: int, length_max: int) -> Record | int | None:
    """Verify the record at `data[at:]`, whose file offset is `offset`, and check that it chains to `previous`.

    Works in one pass without intermediate objects, because recovery may read a million records.

    Returns:
        The record; its total length if `data` is too short to hold it; or None if there is no valid record of at most
            `length_max` bytes.
    """
    payload = at + HEADER_BYTES
    if len(data) < payload:
        return None
    stated, salt_high, position, length, kind, flags, shard, term, index = _FIELDS.unpack_from(data, at + _CRC.size)
    if stated != previous or salt_high != salt >> 32 or position != offset & _LOW or flags:
        return None
    if HEADER_BYTES + length > length_max:
        return None
    if len(data) < payload + length:
        return HEADER_BYTES + int(length)
    (crc,) = _CRC.unpack_from(data, at)
    if google_crc32c.extend(salt & _LOW, data[at + _CRC.size : payload + length]) != crc:
        return None
    return Record(kind, shard, term, index, data[payload : payload + length], offset, previous, crc)
