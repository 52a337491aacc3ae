"""From which round on the next start reads the log. Nothing from there on may go, so it must not stay far behind.

Rule 1. Read again is every entry that is not applied, and one that was withdrawn by a record that is not durable yet: a
crash brings it back.
Rule 2. A shard that can apply nothing, for want of a majority or of sense in an entry, keeps no more than its own: what
waits there is written once more, all of it in one round, and lies there once that round is synced. The first record of
an entry counts wherever a start still meets it.
"""

from __future__ import annotations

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
"""Entries written again in one round: all shards wait for it, and what is not in memory is read here."""
REPEATED_BYTES_MAX = 64 << 20
"""Bytes of their payloads."""
REPEATED_SHARDS_MAX = COUNTED_MAX // 2
"""So that the round can say how many records it holds of each shard."""


class _Repeated(NamedTuple):
    """Entries from `first` on of a shard, written again in `round`: where each of them lies."""

    round: int
    shard: int
    first: int
    segment: int
    offsets: array[int]


class ScanStart:
    """One log's. `read(shard, index)` gives a payload, or raises BodyDamaged."""

    def __init__(self, shards: Mapping[int, ShardLog], read: Callable[[int, int], bytes]) -> None:
        self._shards = shards
        self._read = read
        # Oldest place of withdrawn entries: (round of the record that says so, place of the entry's round).
        self._withdrawn: list[tuple[int, int]] = []
        self._repeated: list[_Repeated] = []
        # Of shards, a waiting entry that cannot be read, and its round.
        self._unreadable: dict[int, tuple[int, int]] = {}
        self.is_repeating = False
        """Whether entries were written again in a round that is not synced yet, or is still open."""
        self.is_awaiting = False
        """Whether something changes once a round is synced."""

    def note_withdrawn(self, log: ShardLog, index: int, round_open: int) -> None:
        """The entries of a shard from an index on are withdrawn in the open round."""
        if log.location_of(index) is not None:
            self._withdrawn.append((round_open, log.round_of(index)))
            self.is_awaiting = True

    def note_synced(self, round_synced: int) -> None:
        """Everything up to a round is durable."""
        self._withdrawn = [item for item in self._withdrawn if item[0] > round_synced]
        while self._repeated and self._repeated[0].round <= round_synced:
            self._move(self._repeated.pop(0))
            self.is_repeating = bool(self._repeated)
        self.is_awaiting = bool(self._withdrawn or self._repeated)

    def round(self, applied: Mapping[int, int], end_round: int) -> int:
        """Return the round: `end_round` where nothing waits.

        `applied` says for each shard up to which index its batches were accepted by the store; a shard left out counts
        as it was told.
        """
        found = [end_round, *(place for _, place in self._withdrawn)]
        for shard, log in self._shards.items():
            # While a base is on its way to the disk, the store's index may still be the one from before it.
            index = max(applied.get(shard, log.applied), log.base.index) + 1
            if index <= log.last_index:
                found.append(log.round_of(index))
        return min(found)

    # Writing again

    def repeat(
        self, segments: Segments, end: Position, logged_bytes: int, bytes_max: int
    ) -> tuple[list[Draft], frozenset[int]]:
        """Return again what waits in shards behind whose waiting entries at least so much was logged, up to `end`.

        At most `bytes_max` of it, and nothing while an earlier round with such is on its way. The second part are
        shards that are stuck, and keep the log: more waits there than may be written again, or some cannot be read.
        """
        if self.is_repeating:
            return [], frozenset()
        left, left_bytes = REPEATED_MAX, (most_bytes := min(bytes_max, REPEATED_BYTES_MAX))
        found: list[Draft] = []
        stuck = set()
        for shard in self._keeping(segments, end, logged_bytes)[:REPEATED_SHARDS_MAX]:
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

    def _keeping(self, segments: Segments, end: Position, logged_bytes: int) -> list[int]:
        """Return the shards whose first waiting entry has so much behind it, without what waits itself."""
        places = {
            shard: log.location_of(log.applied + 1)
            for shard, log in self._shards.items()
            if log.applied < log.last_index
        }
        # Mostly they lie in the newest file, and nothing need be counted.
        early = {shard: place for shard, place in places.items() if place is not None and place.segment < end.segment}
        if early:
            # Of all shards: else those that wait would be written behind each other again and again.
            logged_bytes += sum([self._shards[shard].waiting_bytes for shard in places])
        return [
            shard
            for shard, place in early.items()
            if _is_behind(segments, Position(place.segment, place.offset), end, logged_bytes)
        ]

    def _is_unreadable(self, shard: int, log: ShardLog) -> bool:
        """Return whether an entry that could not be read is still there, and waits."""
        index, round_number = self._unreadable.get(shard, (0, 0))
        return log.applied < index <= log.last_index and log.round_of(index) == round_number

    def _drafts(self, shard: int, log: ShardLog) -> list[Draft]:
        """Return what waits in a shard: all of it or, where some cannot be read, nothing."""
        drafts = []
        for index in range(log.applied + 1, log.last_index + 1):
            try:
                payload = self._read(shard, index)
            except BodyDamaged:
                self._unreadable[shard] = (index, log.round_of(index))
                return []
            drafts.append(Draft(Kind.REPEAT, shard, log.term_of(index), index, (payload,), log.length_of(index)))
        return drafts

    def note_written(self, draft: Draft, place: Position, round_number: int) -> None:
        """An entry was written again."""
        last = self._repeated[-1] if self._repeated else None
        if last is None or (last.round, last.shard) != (round_number, draft.shard):
            last = _Repeated(round_number, draft.shard, draft.index, place.segment, array("Q"))
            self._repeated.append(last)
            self.is_awaiting = True
        last.offsets.append(place.offset)

    def _move(self, repeated: _Repeated) -> None:
        """From now on the entries lie where they were written again: those that are still there, and wait."""
        log = self._shards[repeated.shard]
        for index, offset in enumerate(repeated.offsets, repeated.first):
            if index <= log.applied:
                continue
            if index > log.last_index or log.round_of(index) >= repeated.round:
                # Withdrawn since; what took its place was written later.
                break
            log.move(index, Position(repeated.segment, offset), repeated.round)


def _is_behind(segments: Segments, place: Position, end: Position, logged_bytes: int) -> bool:
    """Return whether a place has so much log behind it; counted from the end, for what is kept may be very much."""
    found = end.offset
    for number in range(end.segment - 1, place.segment, -1):
        if found >= logged_bytes:
            break
        found += segments.length(number)
    return found >= logged_bytes or found + segments.length(place.segment) - place.offset >= logged_bytes
