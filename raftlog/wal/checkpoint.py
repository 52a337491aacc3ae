"""The log checkpoint in the store: where recovery starts scanning, and a summary of the log before that point.

The checkpoint is written immediately before the store is flushed. A crash between the write and the flush is harmless:
the store recovers to a prefix of its writes, so a surviving checkpoint has all the writes it relies on, and no segment
is deleted until the flush has completed.

The prefix holds because RocksDB has one column family and no write-ahead log. The applied indexes in a checkpoint must
therefore be those whose writes the store has already accepted.
"""

import struct
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from tallymq.raftlog.errors import DirectoryFormatUnknown
from tallymq.raftlog.wal.payloads import DISCARDED, NOWHERE, Base, Position

_VERSION = 2
_VERSION_LOSS = 3
"""Written only if a shard lost durable state, so that an older version cannot start and ignore the loss."""
_VERSION_DISCARDED = 4
"""Written only if a replica was discarded, because an older version would use the state from before the discard."""
_VERSION_GAPS = 5
"""Written only if the log has gaps, which an older version would report as lost segments."""
_HEAD = struct.Struct("<IQQQIQQI")
_FIRST = struct.Struct("<Q")
_STORAGE_ID = struct.Struct("<Q")
_GAP = struct.Struct("<QQ")
_SHARD = struct.Struct("<HQQQQIHI")


@dataclass(frozen=True, slots=True)
class ShardCheckpoint:
    """A shard's state, sufficient to skip the log before the recovery start point."""

    applied: int
    term: int
    voted_for: str
    base: Base
    storage_id: int = 0


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A recovery start point and the state of each shard.

    Attributes:
        start: The block boundary at which group commit `start_group_commit` starts or will start.
        start_crc: The crc of the record before `start`.
        synced: The highest position known to be synced.
        first_segment: The oldest segment that must exist.
        gaps: The ranges of later segments that were released, in order. They all precede `start`.
    """

    start: Position
    start_group_commit: int
    start_crc: int
    synced: Position
    shards: Mapping[int, ShardCheckpoint] = field(default_factory=dict)
    first_segment: int = 1
    gaps: tuple[range, ...] = ()

    def is_released(self, segment: int) -> bool:
        """Return whether a segment may be deleted. Any other segment that is missing was lost."""
        before = bisect_right(self.gaps, segment, key=lambda gap: gap.start)
        return segment < self.first_segment or (before > 0 and segment in self.gaps[before - 1])

    def earlier_segments(self) -> Iterator[int]:
        """Yield the segments before `start` that must exist."""
        first = self.first_segment
        for gap in self.gaps:
            yield from range(first, gap.start)
            first = gap.stop
        yield from range(first, self.start.segment)

    def applied(self, shard: int, generation: int) -> int:
        """Return the shard's applied index, or 0 if the checkpoint describes a different generation."""
        known = self.shards.get(shard)
        return known.applied if known is not None and known.base.generation == generation else 0


BEGINNING = Checkpoint(start=Position(1, 0), start_group_commit=1, start_crc=0, synced=NOWHERE)
"""The checkpoint of a log whose store was never flushed."""


def encode_checkpoint(checkpoint: Checkpoint) -> bytes:
    """Return the value stored under `checkpoint_key`."""
    storage_id = max([shard.storage_id for shard in checkpoint.shards.values()], default=0)
    version = _VERSION_DISCARDED if storage_id >= DISCARDED else _VERSION_LOSS if storage_id else _VERSION
    if checkpoint.gaps:
        version = _VERSION_GAPS
    parts = [
        _HEAD.pack(
            version,
            *checkpoint.start,
            checkpoint.start_group_commit,
            checkpoint.start_crc,
            *checkpoint.synced,
            len(checkpoint.shards),
        ),
    ]
    for number, shard in sorted(checkpoint.shards.items()):
        voted_for = shard.voted_for.encode()
        base = shard.base
        parts.append(
            _SHARD.pack(
                number,
                shard.applied,
                shard.term,
                base.index,
                base.term,
                base.generation,
                len(voted_for),
                len(base.configuration),
            )
        )
        parts += [voted_for, base.configuration]
    parts.append(_FIRST.pack(checkpoint.first_segment))
    if version >= _VERSION_LOSS:
        parts += [_STORAGE_ID.pack(shard.storage_id) for _, shard in sorted(checkpoint.shards.items())]
    parts += [_GAP.pack(gap.start, gap.stop) for gap in checkpoint.gaps]
    return b"".join(parts)


def decode_checkpoint(value: bytes) -> Checkpoint:
    """Decode a checkpoint. Raises DirectoryFormatUnknown if a later version wrote it."""
    version, segment, offset, start_group_commit, crc, synced_segment, synced_offset, count = _HEAD.unpack_from(value)
    if not 1 <= version <= _VERSION_GAPS:
        raise DirectoryFormatUnknown(
            f"The log checkpoint has format {version}, this version of TallyMQ reads {_VERSION_GAPS}."
        )
    shards: dict[int, ShardCheckpoint] = {}
    at = _HEAD.size
    for _ in range(count):
        number, applied, term, index, base_term, generation, vote_length, length = _SHARD.unpack_from(value, at)
        at += _SHARD.size
        voted_for = value[at : at + vote_length].decode()
        at += vote_length
        base = Base(index, base_term, generation, value[at : at + length])
        at += length
        shards[number] = ShardCheckpoint(applied, term, voted_for, base)
    # Version 1 predates segment deletion.
    first = 1 if version == 1 else int(_FIRST.unpack_from(value, at)[0])
    if version >= _VERSION_LOSS:
        at += _FIRST.size
        for slot, number in enumerate(sorted(shards)):
            (storage_id,) = _STORAGE_ID.unpack_from(value, at + slot * _STORAGE_ID.size)
            shards[number] = replace(shards[number], storage_id=storage_id)
        at += count * _STORAGE_ID.size
    gaps = tuple(range(*gap) for gap in _GAP.iter_unpack(value[at:])) if version >= _VERSION_GAPS else ()
    synced = Position(synced_segment, synced_offset)
    return Checkpoint(Position(segment, offset), start_group_commit, crc, synced, shards, first, gaps)
