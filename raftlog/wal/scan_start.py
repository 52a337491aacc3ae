"""Chooses the group commit at which recovery starts. No later part of the log can be deleted, so this point must not
lag far behind the end of the log.

- Recovery must scan every unapplied entry, and every truncated entry whose truncation is not durable yet, because a
  crash would restore that entry.
- A shard that cannot apply (it has no quorum, or an entry is invalid) must not keep other shards' records from being
  deleted. So its unapplied entries are rewritten at the end of the log, all in one group commit. The copies replace the
  originals once that group commit is synced. If recovery still sees the original record of an entry, it uses the
  original.
"""

from array import array
from collections.abc import Callable, Mapping
from typing import NamedTuple

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.wal.payloads import COUNTED_MAX, Position
from tallymq.raftlog.wal.records import Kind
from tallymq.raftlog.wal.segments import Segments
from tallymq.raftlog.wal.shard_log import ShardLog
from tallymq.raftlog.wal.writer import Draft

REPEATED_MAX = 16_384
"""The most entries that one group commit rewrites. All shards wait for it, and uncached payloads are read from disk."""
REPEATED_BYTES_MAX = 64 << 20
"""Most payload bytes rewritten in one group commit."""
REPEATED_SHARDS_MAX = COUNTED_MAX // 2
"""The most shards that one group commit rewrites, so that it can still list its record counts per shard."""


class _Repeated(NamedTuple):
    """The new offsets of a shard's entries, from `first` on, that were rewritten in `group_commit`."""

    group_commit: int
    shard: int
    first: int
    segment: int
    offsets: array[int]


class ScanStart:
    """Tracks the recovery start point of one log. `read(shard, index)` returns a payload or raises BodyDamaged."""

    def __init__(self, shards: Mapping[int, ShardLog], read: Callable[[int, int], bytes]) -> None:
        self._shards = shards
        self._read = read
        # Unsynced truncations, as (group commit of the truncation, group commit of the first truncated entry).
        self._truncations: list[tuple[int, int]] = []
        self._repeated: list[_Repeated] = []
        # Per shard, the index and group commit of an unapplied entry that is unreadable.
        self._unreadable: dict[int, tuple[int, int]] = {}
        self.is_repeating = False
        """Whether an open or unsynced group commit holds rewritten entries."""
        self.is_awaiting = False
        """Whether `note_synced` has work to do."""

    def note_truncated(self, log: ShardLog, index: int, open_group_commit: int) -> None:
        """Record that the open group commit truncates a shard's log from `index` on."""
        if log.location_of(index) is not None:
            self._truncations.append((open_group_commit, log.group_commit_of(index)))
            self.is_awaiting = True

    def note_synced(self, synced_group_commit: int) -> None:
        """Record that everything through the given group commit is durable."""
        self._truncations = [item for item in self._truncations if item[0] > synced_group_commit]
        while self._repeated and self._repeated[0].group_commit <= synced_group_commit:
            self._move(self._repeated.pop(0))
            self.is_repeating = bool(self._repeated)
        self.is_awaiting = bool(self._truncations or self._repeated)

    def group_commit(self, applied: Mapping[int, int], end_group_commit: int) -> int:
        """Return the group commit at which recovery must start, or `end_group_commit` if nothing is pending.

        `applied` maps each shard to the last index whose effects the store accepted. An omitted shard uses the applied
        index of its log.
        """
        found = [end_group_commit, *(position for _, position in self._truncations)]
        for shard, log in self._shards.items():
            # While a base record is unsynced, the store's applied index may still be below it.
            index = max(applied.get(shard, log.applied), log.base.index) + 1
            if index <= log.last_index:
                found.append(log.group_commit_of(index))
        return min(found)

    # Rewriting unapplied entries

    def repeat(
        self, segments: Segments, end: Position, logged_bytes: int, bytes_max: int
    ) -> tuple[list[Draft], frozenset[int]]:
        """Return drafts that rewrite old unapplied entries, and the shards that are stuck.

        A shard's entries are rewritten if its first unapplied entry lies at least `logged_bytes` before `end`. The
        drafts total at most `bytes_max`, and there are none while an earlier rewrite is unsynced. A shard is stuck, and
        keeps the log from being deleted, if its unapplied entries exceed the limits or one of them is unreadable.
        """
        if self.is_repeating:
            return [], frozenset()
        left, left_bytes = REPEATED_MAX, (most_bytes := min(bytes_max, REPEATED_BYTES_MAX))
        found: list[Draft] = []
        stuck = set()
        for shard in self._retaining(segments, end, logged_bytes)[:REPEATED_SHARDS_MAX]:
            log = self._shards[shard]
            count, size = log.last_index - log.applied, log.waiting_bytes
            if count > REPEATED_MAX or size > most_bytes or self._is_unreadable(shard, log):
                stuck.add(shard)
            elif count <= left and size <= left_bytes:
                drafts = self._drafts(shard, log)
                if not drafts:
                    stuck.add(shard)
                    continue
                found += drafts
                left, left_bytes = left - count, left_bytes - size
        self.is_repeating = bool(found)
        return found, frozenset(stuck)

    def _retaining(self, segments: Segments, end: Position, logged_bytes: int) -> list[int]:
        """Return the shards whose first unapplied entry lies at least `logged_bytes` before `end`.

        Unapplied entries do not count toward that distance.
        """
        locations = {
            shard: log.location_of(log.applied + 1)
            for shard, log in self._shards.items()
            if log.applied < log.last_index
        }
        # These entries are usually in the newest segment, and nothing needs counting.
        early = {
            shard: position
            for shard, position in locations.items()
            if position is not None and position.segment < end.segment
        }
        if early:
            # Exclude the unapplied entries of all shards, or stalled shards would keep triggering each other's
            # rewrites.
            logged_bytes += sum([self._shards[shard].waiting_bytes for shard in locations])
        return [
            shard
            for shard, position in early.items()
            if _is_behind(segments, Position(position.segment, position.offset), end, logged_bytes)
        ]

    def _is_unreadable(self, shard: int, log: ShardLog) -> bool:
        """Return whether the entry that was found unreadable is still in the log and unapplied."""
        index, group_commit = self._unreadable.get(shard, (0, 0))
        return log.applied < index <= log.last_index and log.group_commit_of(index) == group_commit

    def _drafts(self, shard: int, log: ShardLog) -> list[Draft]:
        """Return drafts for all unapplied entries of a shard, or none if any is unreadable."""
        drafts = []
        for index in range(log.applied + 1, log.last_index + 1):
            try:
                payload = self._read(shard, index)
            except BodyDamaged:
                self._unreadable[shard] = (index, log.group_commit_of(index))
                return []
            drafts.append(Draft(Kind.REPEAT, shard, log.term_of(index), index, (payload,), log.length_of(index)))
        return drafts

    def note_written(self, draft: Draft, position: Position, group_commit: int) -> None:
        """Record where an entry was rewritten."""
        last = self._repeated[-1] if self._repeated else None
        if last is None or (last.group_commit, last.shard) != (group_commit, draft.shard):
            last = _Repeated(group_commit, draft.shard, draft.index, position.segment, array("Q"))
            self._repeated.append(last)
            self.is_awaiting = True
        last.offsets.append(position.offset)

    def _move(self, repeated: _Repeated) -> None:
        """Point the entries that are still present and unapplied to their rewritten records."""
        log = self._shards[repeated.shard]
        for index, offset in enumerate(repeated.offsets, repeated.first):
            if index <= log.applied:
                continue
            if index > log.last_index or log.group_commit_of(index) >= repeated.group_commit:
                # The entry was truncated after the rewrite. Any entry that replaced it was written later, and keeps its
                # own record.
                break
            log.move(index, Position(repeated.segment, offset), repeated.group_commit)


def _is_behind(segments: Segments, position: Position, end: Position, logged_bytes: int) -> bool:
    """Return whether `logged_bytes` of log follow `position`. Counts from the end, as the log may be huge."""
    found = end.offset
    for number in range(end.segment - 1, position.segment, -1):
        if found >= logged_bytes:
            break
        found += segments.length(number)
    return found >= logged_bytes or found + segments.length(position.segment) - position.offset >= logged_bytes
