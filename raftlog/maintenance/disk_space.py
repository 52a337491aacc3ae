"""Free-space policy: what a node accepts as its disk fills, and a ballast file to release when it is full.

- New messages are rejected first, while there is still space to process the stored ones. Next, only commands that free
  space are accepted. On a full disk every write is rejected. Reads always continue.
- The ballast file is truncated when the store or log runs out of space, so that commands that free space can be
  written. Nothing new is accepted until it is restored, even after a restart, so other writes cannot consume it.
- A node that rejects new messages should not lead, and tells the members of its shards (`raft.transfer`). It does the
  same if the disk hangs without an error, detected by a sync that outlasts an election timeout.
- A node with existing data starts even on a full disk, because only a running node can reclaim space
  (`free_space_for_startup`).
"""

from tallymq.raftlog.errors import Accepts, DiskFull
from tallymq.raftlog.raft.consensus import Space
from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.storage.disk import Disk
from tallymq.raftlog.wal.high_mark import HighMark
from tallymq.raftlog.wal.payloads import decode_group_commit
from tallymq.raftlog.wal.records import BLOCK_BYTES, HEADER_BYTES, Kind, peek_header, plausible, round_up, verify
from tallymq.raftlog.wal.recovery import NO_SPACE
from tallymq.raftlog.wal.segments import Segments

BALLAST = "ballast"
INITIAL_BALLAST_BYTES = 12 << 20
"""The ballast of an almost empty node on a roomy disk: enough to start, flush the store and double the log."""
ALMOST_EMPTY_LOG_BYTES = 4 << 20
ROOMY_BYTES = 2 << 30
"""A disk is roomy if this much would still be free above `free_bytes_min` with the full ballast."""
READ_BYTES = 1 << 20
SCARCE_SHARE = 2
"""Below `free_bytes_min` divided by this, only commands that free space are accepted.

By default the rest is enough for a store compaction (`rocks`). A store that cannot compact soon stalls, and then no
space can be reclaimed.
"""
SETTLE_ELECTIONS = 5
"""Election timeouts for which free space must have recovered before the node may receive a leadership transfer."""


class Ballast:
    """A reserve file of `size_bytes` in the log directory, or none if that is 0. Every method blocks.

    It is smaller while the node is almost empty and the disk is roomy, and shrinks only by being released. A released
    ballast remains as an empty file, so that its state survives a restart.
    """

    def __init__(self, disk: Disk, size_bytes: int, free_bytes_min: int) -> None:
        self._disk = disk
        self._size_bytes = size_bytes
        # Restore it only if as much space again would remain, so that it does not flap.
        self._target_bytes = free_bytes_min + 2 * size_bytes
        self._roomy_bytes = free_bytes_min + size_bytes + ROOMY_BYTES
        self._length = length = _length(disk)
        self.is_there = length > 0
        self.is_released = length == 0 and size_bytes > 0

    def adjust(self, *, is_needed: bool, log_bytes: int = 0) -> int:
        """Release the ballast if `is_needed`, or else restore or grow it if there is space. Return the free bytes."""
        free_bytes = self._disk.free_bytes()
        may_be_small = log_bytes <= ALMOST_EMPTY_LOG_BYTES and free_bytes >= self._roomy_bytes
        size = min(self._size_bytes, INITIAL_BALLAST_BYTES) if may_be_small else self._size_bytes
        if is_needed:
            self.give_up()
        elif size and not self.is_there and free_bytes >= self._target_bytes:
            self._allocate(size, 0)
        elif self.is_there and self._length < size <= free_bytes:
            self._allocate(size, self._length)
        return self._disk.free_bytes()

    def give_up(self) -> None:
        """Release the ballast's space, if it holds any."""
        if self.is_there:
            file = self._disk.open(BALLAST)
            try:
                file.truncate(0)
            finally:
                file.close()
            self.is_there, self.is_released = False, True

    def _allocate(self, size: int, size_before: int) -> None:
        exists = self.is_there or self.is_released
        file = self._disk.open(BALLAST) if exists else self._disk.create(BALLAST)
        try:
            file.allocate(size)
            self.is_there, self.is_released, self._length = True, False, size
        except OSError as error:
            file.truncate(size_before)
            if not exists:
                self._disk.remove(BALLAST)
            if error.errno not in NO_SPACE:
                raise
        finally:
            file.close()


def _length(disk: Disk) -> int:
    """Return the length of the ballast file, or -1 if there is none."""
    if BALLAST not in disk.names():
        return -1
    file = disk.open(BALLAST)
    try:
        return file.length()
    finally:
        file.close()


def free_space_for_startup(disk: Disk, ballast: Ballast, needed_bytes: int) -> None:
    """Try to free `needed_bytes` so that a node with existing data can start, without losing anything. Blocks.

    Releases the ballast first, then the newest segment's preallocated space after its last group commit.
    """
    if disk.free_bytes() < needed_bytes:
        ballast.give_up()
    if disk.free_bytes() < needed_bytes:
        segments, mark = Segments(disk, 1), HighMark(disk)
        try:
            if newest := max(segments.numbers(), default=0):
                mark.shrink_segment(segments, newest, max(_written_end(segments, newest), BLOCK_BYTES))
        finally:
            segments.close()
            mark.close()


def _written_end(segments: Segments, number: int) -> int:
    """Return the offset at which the last group commit of a segment ends.

    If a block after the last readable group commit is unreadable, return the file's length instead. That block may have
    held a synced group commit: recovery must notice the loss, and the remains may help to repair the disk.
    """
    end, unreadable_end, salt, length = 0, 0, segments.salt(number), segments.length(number)
    for start in range(0, length, READ_BYTES):
        chunk, unreadable = segments.read_with_errors(number, start, READ_BYTES)
        if unreadable:
            unreadable_end = unreadable[-1] + BLOCK_BYTES
        for at in range(0, len(chunk), BLOCK_BYTES):
            header = peek_header(chunk, at)
            if header is None or header.kind != Kind.GROUP_COMMIT or not plausible(header, salt, start + at):
                continue
            record = verify(salt, start + at, chunk[at : at + HEADER_BYTES + header.length])
            if record is not None:
                end = max(end, round_up(start + at + decode_group_commit(record.payload).length))
    return length if unreadable_end > end else end


class SpacePolicy:
    """Decides from the free space which commands are accepted."""

    def __init__(self, settings: HostSettings) -> None:
        self._free_bytes_min = settings.free_bytes_min
        needed = f"{settings.free_bytes_min / (1 << 20):,.0f} MiB must be free (free_bytes_min)"
        self._text = f"the disk of {settings.data_directory} is nearly full: {needed}"

    def rejection(self, free_bytes: int, *, has_reserve: bool) -> DiskFull | None:
        """Return the error for new messages, or None to accept them. Pass 0 if the store or log ran out of space."""
        if free_bytes <= 0:
            return DiskFull(self._text)
        if free_bytes < self._free_bytes_min // SCARCE_SHARE or not has_reserve:
            return DiskFull(self._text, Accepts.FREEING)
        if free_bytes < self._free_bytes_min:
            return DiskFull(self._text, Accepts.KNOWN)
        return None


class SpaceStatus:
    """Tracks whether the disk has had free space for long enough that the node may receive leadership transfers."""

    def __init__(self, election_ms_max: int, heartbeat_ms: int) -> None:
        self._slow_ms = election_ms_max
        # Report a hang only after peers have had two heartbeats to report a slow disk, so that leadership does not move
        # when all disks hang at once.
        self._hangs_ms = election_ms_max + max(election_ms_max // 4, 5 * heartbeat_ms // 2)
        self._settle_s = SETTLE_ELECTIONS * election_ms_max / 1000
        self._scarce_s: float | None = None

    def space(self, now_s: float, *, is_refused: bool, sync_ms: int = 0) -> Space:
        """Return the disk status to report to the members of this node's shards.

        `is_refused` says whether new messages are being rejected, and `sync_ms` how long the current sync has taken.
        """
        if is_refused or sync_ms >= self._hangs_ms:
            self._scarce_s = now_s
            return Space.SCARCE
        if sync_ms >= self._slow_ms or (self._scarce_s is not None and now_s - self._scarce_s < self._settle_s):
            return Space.REGAINED
        return Space.ENOUGH
