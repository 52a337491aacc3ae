"""How much room a node's disk has, what it therefore takes, and a reserve to be given up when there is none.

Rule 1. New messages are refused first, while there is room for all that goes on about those that are stored; then all
but what frees room; with none left, everything. Reads go on.
Rule 2. The reserve is a file that is emptied when store or log found no room: what frees room can then be written.
Until it is full again nothing new is taken, also after a restart, so it cannot be eaten up by what it was not kept for.
Rule 3. Who takes no new messages should not lead: the members of its shards are told (`raft.transfer`). So are
they where the disk hangs, which gives no error: a sync has then been under way for an election time-out.
Rule 4. A node that has data starts on a full disk, for only then can it give room back (`make_way`).
"""

from __future__ import annotations

from tallymq.raftlog.errors import DiskFull, Taken
from tallymq.raftlog.raft.consensus import Space
from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.storage.disk import Disk
from tallymq.raftlog.wal.payloads import decode_round
from tallymq.raftlog.wal.records import BLOCK_BYTES, HEADER_BYTES, Kind, peek_header, plausible, round_up, verify
from tallymq.raftlog.wal.recovery import NO_ROOM
from tallymq.raftlog.wal.segments import Segments

BALLAST = "ballast"
READ_BYTES = 1 << 20
SCARCE_SHARE = 2
"""Below this part of `free_bytes_min` only what frees room is taken. By default what is left then lets the store merge
its files (`rocks`): one that cannot soon takes nothing, and nothing could be given back."""
SETTLE_ELECTIONS = 5
"""Election time-outs for which a node must have had room again before it is handed a leadership."""


class Ballast:
    """A file of `size_bytes` beside the log's; of no size it is never there. Every method blocks, for a thread.

    Given up, it is left empty: so a restart knows.
    """

    def __init__(self, disk: Disk, size_bytes: int, free_bytes_min: int) -> None:
        self._disk = disk
        self._size_bytes = size_bytes
        # It is made again only where that leaves as much as it takes, so that it does not come and go.
        self._wanted_bytes = free_bytes_min + 2 * size_bytes
        length = _length(disk)
        self.is_there = length > 0
        self.is_given_up = length == 0 and size_bytes > 0

    def look(self, *, is_needed: bool) -> int:
        """Return the free bytes of the disk, after the reserve was given up if `is_needed`, else made if it may be."""
        if is_needed:
            self.give_up()
        elif self._size_bytes and not self.is_there and self._disk.free_bytes() >= self._wanted_bytes:
            self._make()
        return self._disk.free_bytes()

    def give_up(self) -> None:
        """Let its room go, if it is there."""
        if self.is_there:
            file = self._disk.open(BALLAST)
            try:
                file.truncate(0)
            finally:
                file.close()
            self.is_there, self.is_given_up = False, True

    def _make(self) -> None:
        file = self._disk.open(BALLAST) if self.is_given_up else self._disk.create(BALLAST)
        try:
            file.allocate(self._size_bytes)
            self.is_there, self.is_given_up = True, False
        except OSError as error:
            file.truncate(0)
            if not self.is_given_up:
                self._disk.remove(BALLAST)
            if error.errno not in NO_ROOM:
                raise
        finally:
            file.close()


def _length(disk: Disk) -> int:
    """Return how long the reserve's file is, -1 if there is none."""
    if BALLAST not in disk.names():
        return -1
    file = disk.open(BALLAST)
    try:
        return file.length()
    finally:
        file.close()


def make_way(disk: Disk, ballast: Ballast, needed_bytes: int) -> None:
    """See that a node with data finds so much room to start, as far as it can be had without losing anything. Blocks.

    First the reserve goes; then what the newest file of the log reserved behind its last round.
    """
    if disk.free_bytes() < needed_bytes:
        ballast.give_up()
    if disk.free_bytes() < needed_bytes:
        segments = Segments(disk, 1)
        try:
            _cut_newest(segments)
        finally:
            segments.close()


def _cut_newest(segments: Segments) -> None:
    number = max(segments.numbers(), default=0)
    if number == 0:
        return
    end = max(_rounds_end(segments, number), BLOCK_BYTES)
    if segments.length(number) > end:
        file = segments.writable(number)
        try:
            file.truncate(end)
        finally:
            file.close()


def _rounds_end(segments: Segments, number: int) -> int:
    """Return behind which byte of a file no round begins.

    That is the file's end where the disk gives an error behind the last round that can be read: there may have been a
    synced one, whose loss a start must notice, and what is left of it may help whoever mends the disk.
    """
    end, unreadable_end, salt, length = 0, 0, segments.salt(number), segments.length(number)
    for start in range(0, length, READ_BYTES):
        chunk, unreadable = segments.read_or_tell(number, start, READ_BYTES)
        if unreadable:
            unreadable_end = unreadable[-1] + BLOCK_BYTES
        for at in range(0, len(chunk), BLOCK_BYTES):
            header = peek_header(chunk, at)
            if header is None or header.kind != Kind.ROUND or not plausible(header, salt, start + at):
                continue
            record = verify(salt, start + at, chunk[at : at + HEADER_BYTES + header.length])
            if record is not None:
                end = max(end, round_up(start + at + decode_round(record.payload).length))
    return length if unreadable_end > end else end


class Room:
    """What may be taken, by what is free."""

    def __init__(self, settings: HostSettings) -> None:
        self._free_bytes_min = settings.free_bytes_min
        needed = f"{settings.free_bytes_min / (1 << 20):,.0f} MiB must be free (free_bytes_min)"
        self._text = f"the disk of {settings.data_directory} is nearly full: {needed}"

    def refusal(self, free_bytes: int, *, has_reserve: bool) -> DiskFull | None:
        """Return why new messages are refused, None if they are not. 0 free: store or log found no room."""
        if free_bytes <= 0:
            return DiskFull(self._text)
        if free_bytes < self._free_bytes_min // SCARCE_SHARE or not has_reserve:
            return DiskFull(self._text, Taken.FREEING)
        if free_bytes < self._free_bytes_min:
            return DiskFull(self._text, Taken.KNOWN)
        return None


class Settling:
    """Whether a node's disk has room, and has had it for long enough that the node may be handed leaderships."""

    def __init__(self, election_ms_max: int, heartbeat_ms: int) -> None:
        self._slow_ms = election_ms_max
        # Later than the others say so of theirs, which takes two heartbeats: where all disks hang at once, nothing is
        # handed over.
        self._hangs_ms = election_ms_max + max(election_ms_max // 4, 5 * heartbeat_ms // 2)
        self._settle_s = SETTLE_ELECTIONS * election_ms_max / 1000
        self._scarce_s: float | None = None

    def space(self, now_s: float, *, is_refused: bool, sync_ms: int = 0) -> Space:
        """Return what the members of its shards are told.

        `is_refused`: whether new messages are, at this time; `sync_ms`: how long a sync has been under way.
        """
        if is_refused or sync_ms >= self._hangs_ms:
            self._scarce_s = now_s
            return Space.SCARCE
        if sync_ms >= self._slow_ms or (self._scarce_s is not None and now_s - self._scarce_s < self._settle_s):
            return Space.REGAINED
        return Space.ENOUGH
