"""Writes group commits to the newest segment, rolls over to new segments and tracks what is synced."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

import msgspec

from tallymq.raftlog.errors import LogFull, LogWriteFailed, SyncFailed
from tallymq.raftlog.storage.disk import Disk, DiskFile
from tallymq.raftlog.wal.group_commits import RoundPlace, Rounds
from tallymq.raftlog.wal.payloads import (
    COUNTS_NOT_TOLD,
    ROUND_PAYLOAD_BYTES,
    SEGMENT_PAYLOAD_BYTES,
    Position,
    SegmentStart,
    encode_counts,
    encode_round,
)
from tallymq.raftlog.wal.records import (
    BLOCK_BYTES,
    FORMAT_VERSION,
    HEADER_BYTES,
    RAFT_KINDS,
    Kind,
    encode_header,
    round_up,
)
from tallymq.raftlog.wal.recovery import NO_ROOM, Recovered, create_segment, first_record
from tallymq.raftlog.wal.segments import Segments

UNCACHED_BYTES_MIN = 64 << 10
"""Shorter ranges are not worth the system calls that keep them out of the page cache."""
_FIRST_PADDING = bytes(BLOCK_BYTES - HEADER_BYTES - SEGMENT_PAYLOAD_BYTES)


class Draft(msgspec.Struct, frozen=True):
    """A record that has not been written yet. `length` is the total size of `pieces`."""

    kind: Kind
    shard: int
    term: int
    index: int
    pieces: tuple[bytes, ...]
    length: int


class RoundEnd(msgspec.Struct, frozen=True):
    """The end position of a group commit and the crc of its last record."""

    round: int
    position: Position
    crc: int


@dataclass(slots=True)
class _Touched:
    """A file with writes that may not be durable, and the last group commit written to it."""

    file: DiskFile
    round: int


class _Room(msgspec.Struct, frozen=True):
    """Where the next group commit goes. `pieces` is the first block of a new segment, otherwise empty."""

    number: int
    file: DiskFile
    salt: int
    start: int
    crc: int
    pieces: list[bytes]


class RoundWriter:
    """Appends to the log's tail. All methods except `sync` run on one thread."""

    def __init__(
        self, disk: Disk, segments: Segments, recovered: Recovered, segment_bytes: int, draw_salt: Callable[[], int]
    ) -> None:
        self._disk = disk
        self._segments = segments
        self._segment_bytes = segment_bytes
        self._draw_salt = draw_salt
        self._rounds: Rounds = recovered.rounds
        self._file = recovered.file
        self._capacity = self._capacity_next = recovered.capacity
        self._end = RoundEnd(self._rounds.next - 1, recovered.end, recovered.end_crc)
        self._synced_end = self._end
        self._unsynced: deque[RoundEnd] = deque()
        # For each unsynced group commit, the shards that have Raft records in it.
        self._unsynced_shards: deque[Collection[int]] = deque()
        self._touched: list[_Touched] = []
        # The last group commit that created a file whose directory entry may not be durable; 0 for none.
        self._names_round = 0
        self._failure = ""
        self.is_full = False
        """Whether the last write failed for lack of space."""
        # Record counts of the last group commit. Unknown if an earlier process wrote it.
        self._counts = COUNTS_NOT_TOLD
        self.bytes_written = 0

    @property
    def round_open(self) -> int:
        """Number of the next group commit to be written."""
        return self._end.round + 1

    @property
    def synced_end(self) -> RoundEnd:
        """End of the latest group commit known to be durable."""
        return self._synced_end

    @property
    def reserved_bytes(self) -> int:
        """Preallocated but unwritten bytes in the newest segment. The disk counts them as used."""
        return max(self._capacity - self._end.position.offset, 0)

    @property
    def all_synced(self) -> bool:
        """Whether every written group commit is known to be durable."""
        return not self._unsynced

    @property
    def failed(self) -> bool:
        """Whether a sync or a write failed."""
        return bool(self._failure)

    def refuse_if_failed(self) -> None:
        """Raise SyncFailed if a sync or write has failed, because the disk's contents are then unknown."""
        if self._failure:
            raise SyncFailed(self._failure)

    def write(self, drafts: Sequence[Draft], is_followed: Callable[[int], bool] | None) -> list[Position]:
        """Write one group commit and return the position of each record. Nothing changes if LogFull is raised.

        The caller must call `raise_if_failed` first. For `is_followed`, see `NodeLog.write_group_commit`.
        """
        counts = _counts(drafts)
        encoded = encode_counts(counts)
        stated_bytes = ROUND_PAYLOAD_BYTES + len(encoded) + len(self._counts)
        length = HEADER_BYTES + stated_bytes + sum([HEADER_BYTES + draft.length for draft in drafts])
        stated = encode_round(length, self._synced_end.position, encoded + self._counts)
        try:
            room = self._room(length)
            places, end = self._write_into(room, drafts, stated, is_followed)
        except OSError as error:
            if error.errno in NO_ROOM:
                self.is_full = True
                raise LogFull("The disk is full: the log cannot take the next round.") from error
            self._failure = f"A write to the log failed ({error.strerror}): this node must stop."
            raise LogWriteFailed(self._failure) from error
        self.is_full = False
        self._rounds.add(RoundPlace(Position(room.number, room.start), room.crc))
        self._note_written(room, end)
        self._unsynced_shards.append(counts)
        self._counts = encoded
        return places

    def _room(self, length: int) -> _Room:
        """Find space in the newest segment, or create the next segment."""
        end = self._end
        start = round_up(end.position.offset)
        if start + length <= self._capacity or start <= BLOCK_BYTES:
            number = end.position.segment
            return _Room(number, self._file, self._segments.salt(number), start, end.crc, [])
        number, salt = end.position.segment + 1, self._draw_salt()
        synced = self._synced_end.position
        pieces, crc, _ = first_record(
            salt, SegmentStart(FORMAT_VERSION, number, end.position, end.round, synced), end.crc
        )
        needed = BLOCK_BYTES + round_up(length)
        file, self._capacity_next = create_segment(self._segments, number, salt, self._segment_bytes, needed)
        return _Room(number, file, salt, BLOCK_BYTES, crc, [*pieces, _FIRST_PADDING])

    def _write_into(
        self, room: _Room, drafts: Sequence[Draft], stated: bytes, is_followed: Callable[[int], bool] | None
    ) -> tuple[list[Position], RoundEnd]:
        pieces, places, end = self._encode(room, drafts, stated)
        # Skip the per-record call for small group commits.
        is_large = end.position.offset - room.start >= UNCACHED_BYTES_MIN
        uncached = _followed_stretches(drafts, places, is_followed) if is_large and is_followed else ()
        try:
            room.file.write(0 if room.pieces else room.start, pieces, uncached)
        except OSError:
            if room.pieces:
                room.file.close()
                self._segments.remove(room.number)
                self._disk.synchronize_names()
            raise
        return places, end

    def _encode(
        self, room: _Room, drafts: Sequence[Draft], stated: bytes
    ) -> tuple[list[bytes], list[Position], RoundEnd]:
        offset, salt, number = room.start, room.salt, self.round_open
        header, crc = encode_header(salt, room.crc, offset, Kind.ROUND, (stated,), len(stated), index=number)
        pieces = [*room.pieces, header, stated]
        offset += HEADER_BYTES + len(stated)
        places = []
        for draft in drafts:
            header, crc = encode_header(
                salt,
                crc,
                offset,
                draft.kind,
                draft.pieces,
                draft.length,
                shard=draft.shard,
                term=draft.term,
                index=draft.index,
            )
            pieces.append(header)
            pieces += draft.pieces
            places.append(Position(room.number, offset))
            offset += HEADER_BYTES + draft.length
        # Pad to whole blocks: a partial write would make the kernel read the block's old contents first.
        pieces.append(bytes(round_up(offset) - offset))
        return pieces, places, RoundEnd(number, Position(room.number, offset), crc)

    def _note_written(self, room: _Room, end: RoundEnd) -> None:
        if room.pieces:
            old, self._file = self._file, room.file
            self._capacity = self._capacity_next
            if all(touched.file is not old for touched in self._touched):
                old.close()
            self._names_round = end.round
        if self._touched and self._touched[-1].file is room.file:
            self._touched[-1].round = end.round
        else:
            self._touched.append(_Touched(room.file, end.round))
        self.bytes_written += round_up(end.position.offset) - (0 if room.pieces else room.start)
        self._unsynced.append(end)
        self._end = end

    def sync(self) -> None:
        """Make every group commit written before the call durable. Blocks, and may run in another thread."""
        self.refuse_if_failed()
        try:
            # Iterate over a copy: the event loop may add a file meanwhile, which waits for the next sync.
            for touched in tuple(self._touched):
                touched.file.synchronize()
            if self._names_round:
                self._disk.synchronize_names()
        except OSError as error:
            self._failure = f"A sync of the log failed ({error.strerror}): this node must stop."
            raise SyncFailed(self._failure) from error

    def note_synced(self, round_number: int) -> set[int]:
        """Record that everything through `group_commit` is durable. Return the shards with newly durable records."""
        shards: set[int] = set()
        while self._unsynced and self._unsynced[0].round <= round_number:
            self._synced_end = self._unsynced.popleft()
            shards.update(self._unsynced_shards.popleft())
        for touched in [touched for touched in self._touched if touched.round <= round_number]:
            self._touched.remove(touched)
            if touched.file is not self._file:
                touched.file.close()
        if self._names_round <= round_number:
            self._names_round = 0
        return shards

    def close(self) -> None:
        """Close the files without syncing."""
        for touched in self._touched:
            touched.file.close()
        self._touched.clear()
        self._file.close()


def _followed_stretches(
    drafts: Sequence[Draft], places: Sequence[Position], is_followed: Callable[[int], bool]
) -> list[range]:
    """Return the long byte ranges of a group commit that hold only records of followed shards."""
    stretches: list[range] = []
    for draft, place in zip(drafts, places, strict=True):
        if is_followed(draft.shard):
            is_adjacent = bool(stretches) and stretches[-1].stop == place.offset
            start = stretches.pop().start if is_adjacent else place.offset
            stretches.append(range(start, place.offset + HEADER_BYTES + draft.length))
    return [stretch for stretch in stretches if len(stretch) >= UNCACHED_BYTES_MIN]


def _counts(drafts: Sequence[Draft]) -> dict[int, int]:
    """Count the Raft records of each shard."""
    counts: dict[int, int] = {}
    for draft in drafts:
        if draft.kind in RAFT_KINDS:
            counts[draft.shard] = counts.get(draft.shard, 0) + 1
    return counts
