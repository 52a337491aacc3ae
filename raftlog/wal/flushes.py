"""Tracks store flushes, which advance the recovery start point and allow old segments to be deleted.

- A checkpoint takes effect only when its flush has completed (`completed`). A checkpoint rejected by a stalled store,
  or a failed flush, changes nothing.
- A segment is deleted only when a flushed checkpoint says that it is released. That checkpoint holds every
  shard's applied index and durable term, vote, base and configuration, and the store writes before it include the new
  location of every body that was in the segment. No checkpoint says so while the segment is pinned.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from itertools import pairwise

from tallymq.raftlog.storage.disk import Disk
from tallymq.raftlog.storage.keys import checkpoint_key
from tallymq.raftlog.wal.checkpoint import Checkpoint, ShardCheckpoint, encode_checkpoint
from tallymq.raftlog.wal.group_commits import GroupCommitIndex, GroupCommitStart
from tallymq.raftlog.wal.payloads import Position
from tallymq.raftlog.wal.records import round_up
from tallymq.raftlog.wal.recovery import Recovered
from tallymq.raftlog.wal.segments import Segments
from tallymq.raftlog.wal.writer import LogWriter


class Pin:
    """Prevents the deletion of every segment that was not yet released when the pin was taken."""

    def __init__(self, pins: dict[Pin, int], released: int) -> None:
        self._pins = pins
        pins[self] = released

    def release(self) -> None:
        """Drop the pin. Idempotent."""
        self._pins.pop(self, None)


@dataclass(frozen=True, slots=True)
class _Pending:
    """A checkpoint whose flush is in progress, and how much had been logged when it was created."""

    checkpoint: Checkpoint
    bytes_written: int
    entries: int


class Flushes:
    """Checkpoints, completed flushes, pins and deletable segments. All methods but `remove` run on one thread."""

    def __init__(
        self, disk: Disk, segments: Segments, writer: LogWriter, group_commits: GroupCommitIndex, recovered: Recovered
    ) -> None:
        self._disk = disk
        self._segments = segments
        self._writer = writer
        self._group_commits = group_commits
        self._pending: _Pending | None = None
        # The checkpoint read from the store at startup counts as flushed.
        self._checkpoint = recovered.checkpoint
        self.released = 0
        """The number of segments released since startup."""
        # The released segments that are not detached yet, each with the value of `released` before its release.
        self._released: dict[int, int] = {}
        self._bytes_until = -recovered.bytes_read
        self._entries_until = -recovered.entries_read
        self._entries = 0
        self._pins: dict[Pin, int] = {}
        self.freed_bytes = 0
        self.start_read_bytes = recovered.bytes_read

    # Log growth since the last flush

    @property
    def bytes_since(self) -> int:
        """Log bytes written since the last flushed checkpoint was created, including those read by recovery."""
        return self._writer.bytes_written - self._bytes_until

    @property
    def entries_since(self) -> int:
        """Entries appended since the last flushed checkpoint was created, including those read by recovery."""
        return self._entries - self._entries_until

    @property
    def bytes_written(self) -> int:
        """Log bytes written since startup."""
        return self._writer.bytes_written

    @property
    def reserved_bytes(self) -> int:
        """Bytes that can still be logged before a new segment is needed."""
        return self._writer.reserved_bytes

    def note_entry(self) -> None:
        """Count an entry."""
        self._entries += 1

    # Checkpoints

    def create_checkpoint(
        self, start_group_commit: int, shards: Mapping[int, ShardCheckpoint]
    ) -> list[tuple[bytes, bytes]]:
        """Create a checkpoint and return the pairs to write immediately before the store is flushed."""
        origin = self._start_of(start_group_commit)
        start = origin.position
        # Recovery has checked that no required segment is missing, so every gap comes from a release. A new pin never
        # covers a released segment, so no checkpoint requires a segment that an earlier one has released.
        unpinned = self._unpinned()
        kept = [number for number in self._segments.numbers() if number < start.segment and number not in unpinned]
        kept.append(start.segment)
        gaps = tuple(range(before + 1, after) for before, after in pairwise(kept) if after > before + 1)
        checkpoint = Checkpoint(
            start, start_group_commit, origin.previous, self._writer.synced_end.position, shards, kept[0], gaps
        )
        self._pending = _Pending(checkpoint, self._writer.bytes_written, self._entries)
        return [(checkpoint_key(), encode_checkpoint(checkpoint))]

    def completed(self) -> None:
        """Record the completion of the flush that started after the last checkpoint was written."""
        if self._pending is None:
            return
        pending, self._pending = self._pending, None
        self._checkpoint = pending.checkpoint
        self._bytes_until, self._entries_until = pending.bytes_written, pending.entries
        self._group_commits.forget_before(pending.checkpoint.start_group_commit)

    def _start_of(self, number: int) -> GroupCommitStart:
        end = self._writer.synced_end
        if number > end.group_commit:
            return GroupCommitStart(Position(end.position.segment, round_up(end.position.offset)), end.crc)
        return self._group_commits.start(number)

    # Segments

    @property
    def start_segment(self) -> int:
        """The segment where recovery would start scanning. Earlier segments are kept only for their bodies."""
        return self._checkpoint.start.segment

    @property
    def first_segment(self) -> int:
        """The oldest segment required by the last flushed checkpoint."""
        return self._checkpoint.first_segment

    def unreleased(self) -> list[int]:
        """Return the segments to which the store may point, oldest first."""
        return [number for number in self._segments.numbers() if number not in self._released]

    def _unpinned(self) -> set[int]:
        """Return the segments that were released before the oldest pin was taken."""
        pinned_from = min(self._pins.values(), default=self.released)
        return {number for number, order in self._released.items() if order < pinned_from}

    @property
    def is_file_free(self) -> bool:
        """Whether a flush would make a released and unpinned segment deletable."""
        return not all(map(self._checkpoint.is_released, self._unpinned()))

    def applied(self, shard: int, generation: int) -> int:
        """Return the last index of this generation of the shard that a completed flush covers."""
        return self._checkpoint.applied(shard, generation)

    def pin(self) -> Pin:
        """Pin every segment that is not released yet.

        Released segments need no pin, because neither the store nor a new view of the store points to them. If they
        were pinned too, a chain of overlapping pins could retain them forever.
        """
        return Pin(self._pins, self.released)

    @property
    def pins(self) -> int:
        """The number of pins held."""
        return len(self._pins)

    def release(self, numbers: Collection[int]) -> None:
        """Release segments. Nothing in the store may point to them.

        Raises ValueError if recovery might still have to scan them.
        """
        if (newest := max(numbers, default=0)) >= self.start_segment:
            raise ValueError(f"segment {newest} is not before the recovery start in segment {self.start_segment}")
        for number in numbers:
            if number in self._segments and number not in self._released:
                self._released[number] = self.released
                self.released += 1

    def detach(self) -> list[str]:
        """Detach the deletable segments and return their names, oldest first. They can no longer be read."""
        names = []
        for number in filter(self._checkpoint.is_released, sorted(self._released)):
            del self._released[number]
            self.freed_bytes += self._segments.length_or_zero(number)
            names.append(self._segments.detach(number))
        return names

    def remove(self, names: list[str]) -> None:
        """Delete detached files. This blocks, so run it in a thread. Recovery deletes any files that are left over."""
        for name in names:
            self._disk.remove(name)
        if names:
            self._disk.synchronize_names()
