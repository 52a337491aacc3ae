"""Payloads of the log's own records: segment, group commit, base and loss."""

import struct
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

_SEGMENT = struct.Struct("<IQQQQQQ")
_GROUP_COMMIT = struct.Struct("<QQQ")
_BASE = struct.Struct("<I")
_LOSS = struct.Struct("<QI")
_COUNTED = struct.Struct("<H")
_COUNT = struct.Struct("<HI")
_UNKNOWN_COUNT = 0xFFFF
COUNTS_UNKNOWN = _COUNTED.pack(_UNKNOWN_COUNT)

GROUP_COMMIT_PAYLOAD_BYTES = _GROUP_COMMIT.size
SEGMENT_PAYLOAD_BYTES = _SEGMENT.size
DISCARDED = 1 << 63
"""Set in a storage ID that results from discarding a replica on which no quorum depends.

Storage IDs drawn after damage are always lower.
"""
COUNTED_MAX = 256
"""The most shards whose record counts a group commit lists, because its first record must fit in one block."""


class Position(NamedTuple):
    """A segment number and an offset in that file. Positions compare in write order."""

    segment: int
    offset: int


NOWHERE = Position(0, 0)
"""Before the first segment, which has number 1."""


class SegmentStart(NamedTuple):
    """Payload of a segment record.

    Attributes:
        end: Where the log before this segment ends. Bytes after that are never read again.
        group_commit: Number of the last group commit before this segment.
        synced: The highest position known to be synced when the segment was created.
    """

    version: int
    number: int
    end: Position
    group_commit: int
    synced: Position


class GroupCommitHeader(NamedTuple):
    """Payload of the first record of a group commit.

    Attributes:
        length: Bytes from the start of this record to the end of the group commit's last record.
        synced: The highest position known to be synced.
        counts: The number of `RAFT_KINDS` records per shard, used to attribute damage. None if not recorded.
        previous_counts: The same for the preceding group commit.
    """

    length: int
    synced: Position
    counts: Mapping[int, int] | None = None
    previous_counts: Mapping[int, int] | None = None


class Base(msgspec.Struct, frozen=True):
    """The start of a shard's log. Entries through `index` are in the snapshot of `generation`.

    `configuration` is the shard's membership at that index. Raft encodes it, and the log treats it as opaque.
    """

    index: int = 0
    term: int = 0
    generation: int = 0
    configuration: bytes = b""


def has_lost(storage_id: int) -> bool:
    """Return whether this storage ID was drawn because damage destroyed durable state."""
    return 0 < storage_id < DISCARDED


def encode_segment(start: SegmentStart) -> bytes:
    """Return the payload of a segment record."""
    return _SEGMENT.pack(start.version, start.number, *start.end, start.group_commit, *start.synced)


def decode_segment(payload: bytes) -> SegmentStart:
    """Decode a segment payload. Raises struct.error if it is too short. Later versions may append fields."""
    version, number, segment, offset, last, synced_segment, synced_offset = _SEGMENT.unpack_from(payload)
    return SegmentStart(version, number, Position(segment, offset), last, Position(synced_segment, synced_offset))


def encode_group_commit(length: int, synced: Position, counts: bytes = b"") -> bytes:
    """Encode a group commit header. `counts` is `encode_counts` of this group commit, then of the previous one."""
    return _GROUP_COMMIT.pack(length, *synced) + counts


def encode_counts(counts: Mapping[int, int]) -> bytes:
    """Encode the record counts per shard, or "unknown" if there are too many shards."""
    if len(counts) > COUNTED_MAX:
        return COUNTS_UNKNOWN
    return _COUNTED.pack(len(counts)) + b"".join([_COUNT.pack(*item) for item in sorted(counts.items())])


def decode_group_commit(payload: bytes) -> GroupCommitHeader:
    """Decode a group commit header. Raises struct.error if it is too short. Later versions may append fields."""
    length, segment, offset = _GROUP_COMMIT.unpack_from(payload)
    if len(payload) == _GROUP_COMMIT.size:
        return GroupCommitHeader(length, Position(segment, offset))
    counts, end = _decode_counts(payload, _GROUP_COMMIT.size)
    previous_counts, _ = _decode_counts(payload, end)
    return GroupCommitHeader(length, Position(segment, offset), counts, previous_counts)


def _decode_counts(payload: bytes, at: int) -> tuple[dict[int, int] | None, int]:
    (number,) = _COUNTED.unpack_from(payload, at)
    at += _COUNTED.size
    if number == _UNKNOWN_COUNT:
        return None, at
    found = [_COUNT.unpack_from(payload, at + slot * _COUNT.size) for slot in range(number)]
    return dict(found), at + number * _COUNT.size


def encode_base(base: Base) -> bytes:
    """Return the payload of a base record; index and term are in the record's header."""
    return _BASE.pack(base.generation) + base.configuration


def decode_base(index: int, term: int, payload: bytes) -> Base:
    """Decode a base record. Raises struct.error if it is malformed."""
    (generation,) = _BASE.unpack_from(payload)
    return Base(index, term, generation, payload[_BASE.size :])


def encode_loss(storage_id: int, base: Base) -> bytes:
    """Return the payload of a loss record; index and term of `base` are in the record's header."""
    return _LOSS.pack(storage_id, base.generation) + base.configuration


def decode_loss(index: int, term: int, payload: bytes) -> tuple[int, Base]:
    """Decode a loss record into the new storage ID and base. Raises struct.error if it is malformed."""
    storage_id, generation = _LOSS.unpack_from(payload)
    return storage_id, Base(index, term, generation, payload[_LOSS.size :])
