"""What the log's own records carry: payloads of segment, round, hard state and base records."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

_SEGMENT = struct.Struct("<IQQQQQQ")
_ROUND = struct.Struct("<QQQ")
_BASE = struct.Struct("<I")
_LOSS = struct.Struct("<QI")
_COUNTED = struct.Struct("<H")
_COUNT = struct.Struct("<HI")
_NOT_TOLD = 0xFFFF
COUNTS_NOT_TOLD = _COUNTED.pack(_NOT_TOLD)

ROUND_PAYLOAD_BYTES = _ROUND.size
SEGMENT_PAYLOAD_BYTES = _SEGMENT.size
GIVEN_UP = 1 << 63
"""Set in the memory that a shard has where a node gave its copy up, for others do without it; damage draws none so
great."""
COUNTED_MAX = 256
"""Shards of which a round says how many records it holds: a round's first record lies within one block."""


class Position(NamedTuple):
    """A byte of the log: number of the segment, then the offset in its file. Positions compare as they were written."""

    segment: int
    offset: int


NOWHERE = Position(0, 0)
"""Before the first segment, which has number 1."""


class SegmentStart(NamedTuple):
    """Payload of a segment record.

    `end` is where the log before this segment ends: bytes past it are never read again. `round` is the number of the
    last round before it. `synced` is the greatest position known to be synced when the segment was opened.
    """

    version: int
    number: int
    end: Position
    round: int
    synced: Position


class RoundStart(NamedTuple):
    """Payload of a round record: bytes from its own start to the end of its last record, and the synced mark.

    `counts` says how many records of `RAFT_KINDS` the round holds of each shard, `previous_counts` the same of the
    round before it, so that whose records are missing can be told where bytes decayed. None: it does not say.
    """

    length: int
    synced: Position
    counts: Mapping[int, int] | None = None
    previous_counts: Mapping[int, int] | None = None


class Base(msgspec.Struct, frozen=True):
    """Where a shard's log begins: entries up to `index` are in the snapshot of `generation`.

    `configuration` is the shard's membership at that index, encoded by consensus; opaque here.
    """

    index: int = 0
    term: int = 0
    generation: int = 0
    configuration: bytes = b""


def has_lost(memory: int) -> bool:
    """Return whether a memory began because damage took something of what was said before."""
    return 0 < memory < GIVEN_UP


def encode_segment(start: SegmentStart) -> bytes:
    """Return the payload of a segment record."""
    return _SEGMENT.pack(start.version, start.number, *start.end, start.round, *start.synced)


def decode_segment(payload: bytes) -> SegmentStart:
    """Read the payload of a segment record; struct.error if it is too short. Later versions may append fields."""
    version, number, segment, offset, last, synced_segment, synced_offset = _SEGMENT.unpack_from(payload)
    return SegmentStart(version, number, Position(segment, offset), last, Position(synced_segment, synced_offset))


def encode_round(length: int, synced: Position, counts: bytes = b"") -> bytes:
    """Return the payload of a round record; `counts`: what `encode_counts` says of this round, then of the last."""
    return _ROUND.pack(length, *synced) + counts


def encode_counts(counts: Mapping[int, int]) -> bytes:
    """Return how many records a round holds of each shard, or that it does not say."""
    if len(counts) > COUNTED_MAX:
        return COUNTS_NOT_TOLD
    return _COUNTED.pack(len(counts)) + b"".join([_COUNT.pack(*item) for item in sorted(counts.items())])


def decode_round(payload: bytes) -> RoundStart:
    """Read the payload of a round record; struct.error if it is too short. Later versions may append fields."""
    length, segment, offset = _ROUND.unpack_from(payload)
    if len(payload) == _ROUND.size:
        return RoundStart(length, Position(segment, offset))
    counts, end = _decode_counts(payload, _ROUND.size)
    previous_counts, _ = _decode_counts(payload, end)
    return RoundStart(length, Position(segment, offset), counts, previous_counts)


def _decode_counts(payload: bytes, at: int) -> tuple[dict[int, int] | None, int]:
    (number,) = _COUNTED.unpack_from(payload, at)
    at += _COUNTED.size
    if number == _NOT_TOLD:
        return None, at
    found = [_COUNT.unpack_from(payload, at + place * _COUNT.size) for place in range(number)]
    return dict(found), at + number * _COUNT.size


def encode_base(base: Base) -> bytes:
    """Return the payload of a base record; index and term are in the record's header."""
    return _BASE.pack(base.generation) + base.configuration


def decode_base(index: int, term: int, payload: bytes) -> Base:
    """Read a base record; struct.error if it is not of this shape."""
    (generation,) = _BASE.unpack_from(payload)
    return Base(index, term, generation, payload[_BASE.size :])


def encode_loss(memory: int, base: Base) -> bytes:
    """Return the payload of a loss record; index and term of `base` are in the record's header."""
    return _LOSS.pack(memory, base.generation) + base.configuration


def decode_loss(index: int, term: int, payload: bytes) -> tuple[int, Base]:
    """Read a loss record: the memory that begins, and where; struct.error if it is not of this shape."""
    memory, generation = _LOSS.unpack_from(payload)
    return memory, Base(index, term, generation, payload[_LOSS.size :])
