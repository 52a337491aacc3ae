"""The node's log: one sequence of records for all shards, written and synced in numbered group commits.

- An appended record counts only once its group commit is synced. Callers track durability by group commit number, never
  by entry index.
- The log is append-only. A truncation is itself a record.
- A failed sync is fatal and is never retried. The kernel may have dropped the unwritten pages, so a second sync could
  succeed although the data is lost.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from weakref import WeakSet

from tallymq.raftlog.errors import BodyDamaged, LogFull
from tallymq.raftlog.storage.disk import Disk
from tallymq.raftlog.storage.keys import location_key
from tallymq.raftlog.storage.locations import Location, decode_location, encode_location
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.bodies import BodyCopy, BodyReader, encode_copy
from tallymq.raftlog.wal.checkpoint import ShardCheckpoint
from tallymq.raftlog.wal.flushes import Flushes, Pin
from tallymq.raftlog.wal.payloads import Base, encode_base, encode_loss, has_lost
from tallymq.raftlog.wal.records import BLOCK_BYTES, HEADER_BYTES, PAYLOAD_BYTES_MAX, Kind
from tallymq.raftlog.wal.recovery import recover
from tallymq.raftlog.wal.scan_start import ScanStart
from tallymq.raftlog.wal.segments import Segments
from tallymq.raftlog.wal.shard_log import ShardLog, ShardLogState, ShardMetadata, count_shards
from tallymq.raftlog.wal.sparse import SPARSE_START, read_span, reader_of
from tallymq.raftlog.wal.writer import Draft, LogWriter


@dataclass(frozen=True, kw_only=True)
class LogSettings:
    """Settings of the write-ahead log.

    Attributes:
        draw_salt: Returns 64 random bits.
        segment_bytes: The size of a segment. Only a single larger group commit exceeds it.
        open_files_max: The most segments kept open for reading.
        may_lose: Whether a shard's damaged log may be discarded because other replicas have it.
        salvages: Keep the readable entries of a log that lost its end, for a tool that begins an epoch with them. The
            high mark keeps recording the loss until that tool clears it.
    """

    draw_salt: Callable[[], int]
    segment_bytes: int = 64 << 20
    open_files_max: int = 64
    may_lose: Callable[[int], bool] = lambda shard: False
    salvages: bool = False

    def __post_init__(self) -> None:
        if self.segment_bytes < 2 * BLOCK_BYTES or self.open_files_max < 1:
            raise ValueError("segment_bytes must be at least 8192, open_files_max at least 1")


class NodeLog:
    """The log of one node. All methods except `sync` run on one thread and return quickly."""

    def __init__(
        self, segments: Segments, store: Store, writer: LogWriter, flushes: Flushes, shards: dict[int, ShardLog]
    ) -> None:
        """Use `open`."""
        self._segments = segments
        self._store = store
        self._writer = writer
        self.high_mark = writer.high_mark
        # An unknown shard has an empty log.
        self._shards = defaultdict(ShardLog, shards)
        self.open_group_commit = writer.open_group_commit
        """The group commit that new records join."""
        self.synced_group_commit = writer.open_group_commit - 1
        """The latest group commit known to be durable."""
        self._recovered_group_commit = self.synced_group_commit
        self._drafts: list[Draft] = []
        self._copies: dict[int, BodyCopy] = {}  # Body copies in the open group commit, by position in `_drafts`.
        self._pending_copies = WeakSet[BodyCopy]()
        self._sealed = True
        self._flushes = flushes
        self.scan_start = ScanStart(self._shards, self.read_entry)
        # After a loss, pin the segments with the remains of the shard's old records, until no quorum depends on those
        # records.
        self._loss_pins: dict[int, Pin] = {
            shard: flushes.pin() for shard, log in shards.items() if has_lost(log.storage_id)
        }

    @classmethod
    def open(cls, disk: Disk, store: Store, settings: LogSettings) -> NodeLog:
        """Recover the log and open it for appending. Everything it holds on return is durable.

        Raises:
            LogDamaged: Synced data is missing.
            LogFull: There is no space for a new segment.
            DirectoryFormatUnknown: A later version wrote the log.
        """
        segments = Segments(disk, settings.open_files_max)
        recovered = recover(
            disk,
            segments,
            store,
            settings.segment_bytes,
            settings.draw_salt,
            settings.may_lose,
            salvages=settings.salvages,
        )
        writer = LogWriter(disk, segments, recovered, settings.segment_bytes, settings.draw_salt)
        flushes = Flushes(disk, segments, writer, recovered.group_commits, recovered)
        log = cls(segments, store, writer, flushes, recovered.shards)
        # Sync the loss records, and then a seal that covers them, before any peer is contacted. A later recovery must
        # not mistake them for a torn tail and bring the discarded state back.
        for shard, base in recovered.lost.items():
            # The ID of a loss is not 0 and lacks the highest bit: see `has_lost`.
            storage_id = (settings.draw_salt() >> 1) or 1
            log.append_loss(shard, base, storage_id)
        if recovered.lost:
            log._write_and_sync()
            log.seal()
            log._write_and_sync()
        if not settings.salvages:
            log.high_mark.set_end_lost(is_lost=False)
        return log

    # Appending

    def append_entry(self, shard: int, index: int, term: int, payload: Sequence[bytes | memoryview]) -> None:
        """Append a shard's next entry to the open group commit. Raises ValueError unless `index` is its last index + 1.

        `payload` is joined here once, and the result is shared by the disk write, replication and the state machine.
        """
        self._writer.raise_if_failed()
        log = self._shards[shard]
        if index != log.last_index + 1:
            raise ValueError(f"entry {index} cannot follow entry {log.last_index} of shard {shard}")
        joined = b"".join(payload)
        length = len(joined)
        if length > PAYLOAD_BYTES_MAX:
            raise ValueError(f"an entry of {length} bytes is too large")
        log.append(term, None, self.open_group_commit, length)
        log.hold_payload(index, joined)
        self._drafts.append(Draft(Kind.ENTRY, shard, term, index, (joined,), length))
        self._flushes.note_entry()

    def append_truncate(self, shard: int, from_index: int) -> None:
        """Truncate a shard's log from `from_index` on. Raises ValueError if that entry is applied or missing."""
        self._writer.raise_if_failed()
        log = self._shards[shard]
        if not log.applied < from_index <= log.last_index:
            raise ValueError(
                f"cannot truncate shard {shard} at {from_index}: outside {log.applied + 1} to {log.last_index}"
            )
        self.scan_start.note_truncated(log, from_index, self.open_group_commit)
        log.truncate(from_index)
        self._drafts.append(Draft(Kind.TRUNCATE, shard, term=0, index=from_index, buffers=(), length=0))

    def append_hard_state(self, shard: int, term: int, voted_for: str) -> None:
        """Set a shard's term and vote ("" for none). Raises ValueError if the term decreases."""
        self._writer.raise_if_failed()
        log = self._shards[shard]
        if term < log.term:
            raise ValueError(f"the term of shard {shard} cannot decrease from {log.term} to {term}")
        log.set_hard_state(term, voted_for, self.open_group_commit)
        voter = voted_for.encode()
        self._drafts.append(Draft(Kind.HARD_STATE, shard, term, index=0, buffers=(voter,), length=len(voter)))

    def append_base(self, shard: int, base: Base) -> None:
        """Start the shard's log after `base`. The snapshot of that generation must already be in the store.

        Later entries are kept if the entry at the base has the base's term. Raises ValueError unless the base is above
        the applied index.
        """
        self._writer.raise_if_failed()
        log = self._shards[shard]
        if base.index <= log.applied:
            raise ValueError(f"base {base.index} of shard {shard} is not above its applied index {log.applied}")
        if log.last_index > log.applied:
            self.scan_start.note_truncated(log, log.applied + 1, self.open_group_commit)
        if log.holds(base.index) and log.term_of(base.index) != base.term:
            # The truncation needs its own record, because replay skips a base record that its checkpoint already
            # contains.
            self.append_truncate(shard, base.index)
        log.set_base(base, self.open_group_commit)
        payload = encode_base(base)
        self._drafts.append(Draft(Kind.BASE, shard, base.term, base.index, (payload,), len(payload)))

    def drop_prefix(self, shard: int, index: int, term: int, configuration: bytes) -> None:
        """Compact a shard's Raft log through `index`, whose term is `term`.

        The bodies of the dropped entries stay on disk for as long as they are needed. `configuration` is the membership
        at that index. Raises ValueError if a completed store flush does not cover `index`, or if the entry has a
        different term.
        """
        self._writer.raise_if_failed()
        log = self._shards[shard]
        if not log.base.index < index <= min(log.applied, self.flushed(shard)):
            raise ValueError(f"cannot move the base of shard {shard} from {log.base.index} to {index}")
        if self.term_at(shard, index) != term:
            raise ValueError(f"entry {index} of shard {shard} does not have term {term}")
        base = Base(index, term, log.base.generation, configuration)
        log.raise_base(base, self.open_group_commit)
        payload = encode_base(base)
        self._drafts.append(Draft(Kind.BASE, shard, term, index, (payload,), len(payload)))

    def append_loss(self, shard: int, base: Base, storage_id: int) -> None:
        """Reset a shard's log to `base` under a new storage ID, because its earlier records are lost or obsolete."""
        log = self._shards[shard]
        if log.last_index > log.applied:
            self.scan_start.note_truncated(log, log.applied + 1, self.open_group_commit)
        log.reset(base, storage_id, self.open_group_commit)
        payload = encode_loss(storage_id, base)
        self._drafts.append(Draft(Kind.LOSS, shard, base.term, base.index, (payload,), len(payload)))
        # Rewrite the hard state so that nothing under the new storage ID depends on earlier records. The store may hold
        # an entry with a later term than any surviving record.
        term = max(log.term, base.term)
        self.append_hard_state(shard, term, log.voted_for if term == log.term else "")
        if has_lost(storage_id) and shard not in self._loss_pins:
            self._loss_pins[shard] = self._flushes.pin()

    def unpin_pre_reset(self, shard: int) -> None:
        """Allow the segments from before the shard's reset to be deleted.

        Call this once no quorum depends on the state that this replica lost.
        """
        if shard in self._loss_pins:
            self._loss_pins.pop(shard).release()

    def append_body_copy(self, shard: int, index: int, term: int, start: int, body: bytes) -> BodyCopy:
        """Append a copy of the bytes at `start` of an entry's payload, read locally or received from a peer.

        Raft never sees the copy. The entry's `location_key` may point to it only after its group commit is synced.
        """
        self._writer.raise_if_failed()
        copy = BodyCopy(shard, index, term, start, len(body), self.open_group_commit)
        buffers = encode_copy(start, body)
        self._copies[len(self._drafts)] = copy
        self._drafts.append(Draft(Kind.BODY_COPY, shard, term, index, buffers, sum(map(len, buffers))))
        self._pending_copies.add(copy)
        return copy

    def segments_with_pending_copies(self) -> set[int]:
        """Return the segments with a body copy whose location may yet be stored."""
        return {copy.location.segment for copy in self._pending_copies if copy.location is not None}

    def roll(self) -> int:
        """Make the next group commit begin a new segment, and return its number. In an idle log, `seal` makes one."""
        self._sealed = False
        return self._writer.roll()

    def seal(self) -> None:
        """Append a seal if the last group commit is durable but no later record says so.

        Without the seal, damage to that group commit could look like a torn tail. The seal is written and synced like
        any other record.
        """
        if not self._sealed and not self._drafts and self._writer.all_synced:
            self._drafts.append(Draft(Kind.SEAL, shard=0, term=0, index=0, buffers=(), length=0))

    def repeat_waiting(self, logged_bytes: int, bytes_max: int) -> frozenset[int]:
        """Rewrite unapplied entries that keep too much of the log from being deleted.

        Return the shards whose entries cannot be rewritten. See `ScanStart.repeat`.
        """
        end = self._writer.synced_end.position
        drafts, stuck = self.scan_start.repeat(self._segments, end, logged_bytes, bytes_max)
        self._drafts += drafts
        return stuck

    @property
    def open_bytes(self) -> int:
        """Payload bytes in the open group commit."""
        return sum([draft.length for draft in self._drafts])

    @property
    def is_full(self) -> bool:
        """Whether the last write failed for lack of space."""
        return self._writer.is_full

    def write_group_commit(self, is_followed: Callable[[int], bool] | None = None) -> int | None:
        """Write the open group commit and open the next. Return its number, or None if it is empty.

        `is_followed` says whether this node is only a follower of a shard. A follower serves no bodies, so that shard's
        records need not stay in the page cache.

        Raises:
            LogFull: The disk is full. The group commit stays open and the call may be retried.
            LogWriteFailed: Any other write error. The log then rejects every operation.
        """
        self._writer.raise_if_failed()
        if not self._drafts:
            return None
        positions = self._writer.write(self._drafts, is_followed)
        written = self.open_group_commit
        self.open_group_commit += 1
        for draft, position in zip(self._drafts, positions, strict=True):
            if draft.kind == Kind.ENTRY:
                # If an index occurs twice, the first entry was truncated in this group commit and the last wins.
                self._shards[draft.shard].set_position(draft.index, position)
            elif draft.kind == Kind.REPEAT:
                self.scan_start.note_written(draft, position, written)
        for number, copy in self._copies.items():
            copy.set_position(positions[number])
        self._sealed = self._drafts[-1].kind == Kind.SEAL
        self._drafts = []
        self._copies = {}
        return written

    def sync(self) -> None:
        """Make all written group commits durable. Blocks: the host calls it in a thread, then calls `note_synced`.

        Raises SyncFailed, after which the log rejects every operation and the node must stop.
        """
        self._writer.sync()

    def note_synced(self, group_commit: int) -> set[int]:
        """Record that `group_commit` is durable, and return the shards that have newly durable records.

        Call this only after a `sync` has returned that started after `group_commit` was written.
        """
        self.synced_group_commit = max(self.synced_group_commit, group_commit)
        if self.scan_start.is_awaiting:
            self.scan_start.note_synced(group_commit)
        shards = self._writer.note_synced(group_commit)
        for shard in shards:
            self._shards[shard].note_synced(group_commit)
        return shards

    @property
    def shard_count(self) -> int:
        """One more than the highest shard that has ever written to this log."""
        return count_shards(self._shards)

    def shard_state(self, shard: int) -> ShardLogState:
        """Return a shard's term, vote, base and last entry, including unsynced changes."""
        return self._shards[shard].state()

    def base_index(self, shard: int) -> int:
        """Return the index after which a shard's log starts. Unlike `shard_state`, this allocates nothing."""
        return self._shards[shard].base.index

    def term_at(self, shard: int, index: int) -> int | None:
        """Return the term of an entry or of the base, or None if the index is outside the log."""
        log = self._shards[shard]
        if index == log.base.index:
            return log.base.term
        if not log.base.index < index <= log.last_index:
            return None
        return log.term_of(index) if log.holds(index) else self._stored_location(shard, index).term

    def group_commit_of(self, shard: int, index: int) -> int:
        """Return the group commit of an entry, or 0 if the entry was recovered at startup or applied long ago."""
        log = self._shards[shard]
        if not log.base.index < index <= log.last_index:
            raise IndexError(f"shard {shard} has no entry {index}")
        found = log.group_commit_of(index) if log.holds(index) else 0
        return found if found > self._recovered_group_commit else 0

    def read_entry(self, shard: int, index: int) -> bytes:
        """Return an entry's verified payload. Raises IndexError if there is no such entry, BodyDamaged if damaged."""
        payload = self._shards[shard].payload_of(index)
        if payload is not None:
            return payload
        body = self.open_body(shard, index, self._location(shard, index))
        if body.start == SPARSE_START:
            raise BodyDamaged(f"only the live batches of entry {index} of shard {shard} could be repaired")
        return body.read(body.length)

    def read_slice(self, shard: int, index: int, start: int, length: int) -> bytes:
        """Read part of a payload without verifying the record's checksum. The caller verifies the batch's checksum.

        Also works for entries before the base while their bodies are needed. Raises BodyDamaged if the range is outside
        the stored bytes or unreadable, and BodyRemoved if a sparse copy lacks it.
        """
        payload = self._shards[shard].payload_of(index)
        if payload is not None:
            return reader_of(payload)(start, length)
        location = self._body_location(shard, index)
        if location.copied_from == SPARSE_START:
            return read_span(SPARSE_START, partial(self._read_stored, shard, index, location), (start, length))
        return self._read_stored(shard, index, location, start - location.start, length)

    def _read_stored(self, shard: int, index: int, location: Location, offset: int, length: int) -> bytes:
        inside = 0 <= offset <= offset + length <= location.length and location.segment in self._segments
        position = location.offset + HEADER_BYTES + location.prefix_bytes + offset
        found = self._segments.read(location.segment, position, length) if inside else b""
        if len(found) != length:
            raise BodyDamaged(f"bytes {offset} to {offset + length} of entry {index} of shard {shard} are missing")
        return found

    def open_body(self, shard: int, index: int, location: Location | None = None) -> BodyReader:
        """Open an entry's stored bytes for incremental reading, verified at the end. See `BodyReader`.

        Pass `location` when reading from an older state of the store. Raises BodyDamaged or IndexError, like
        `read_slice`.
        """
        found = self._body_location(shard, index) if location is None else location
        return BodyReader(self._segments, shard, index, found)

    def location_pair(self, shard: int, index: int) -> tuple[bytes, bytes]:
        """Return the store key and value that locate a written entry.

        Write them in one batch with the entry's effects.
        """
        return location_key(shard, index), encode_location(self._location(shard, index))

    @property
    def tail_bytes(self) -> int:
        """Bytes of unapplied payloads held in memory."""
        return sum([log.payload_bytes for log in self._shards.values()])

    def _location(self, shard: int, index: int) -> Location:
        log = self._shards[shard]
        if not log.base.index < index <= log.last_index:
            raise IndexError(f"shard {shard} has no entry {index}")
        if not log.holds(index):
            return self._stored_location(shard, index)
        location = log.location_of(index)
        if location is None:
            raise ValueError(f"entry {index} of shard {shard} is not written yet")
        return location

    def _body_location(self, shard: int, index: int) -> Location:
        """Return the location of an entry's bytes, including an entry that arrived in a snapshot."""
        if index <= self._shards[shard].base.index:
            return self._stored_location(shard, index)
        return self._location(shard, index)

    def _stored_location(self, shard: int, index: int) -> Location:
        value = self._store.get(location_key(shard, index))
        if value is None:
            raise BodyDamaged(f"the store has no location for entry {index} of shard {shard}")
        return decode_location(value)

    def repaired(self, shard: int, index: int) -> None:
        """Drop the cached location of an applied entry after a repair has stored a new location."""
        log = self._shards[shard]
        if log.holds(index) and index <= log.applied:
            log.drop_through(index)

    # Applying, checkpoints and closing

    def applied(self, shard: int, index: int) -> None:
        """Record that the store accepted the effects of all entries through `index`, and free their payloads."""
        self._shards[shard].note_applied(index)

    @property
    def flushes(self) -> Flushes:
        """The tracker of checkpoints, pins and deletable segments."""
        return self._flushes

    def flushed(self, shard: int) -> int:
        """Return the last index of the shard's current generation that a completed store flush covers."""
        return self._flushes.applied(shard, self._shards[shard].base.generation)

    def checkpoint_pairs(self, applied: Mapping[int, int]) -> list[tuple[bytes, bytes]]:
        """Return the checkpoint to write immediately before `store.flush()`. Call `flushes.completed()` afterwards.

        `applied` maps each shard to the last index whose effects the store accepted. An omitted shard uses the index
        last passed to `applied()`.
        """
        start_group_commit = self.scan_start.group_commit(applied, self._writer.synced_end.group_commit + 1)
        shards = {
            shard: ShardCheckpoint(applied.get(shard, log.applied), *log.durable) for shard, log in self._shards.items()
        }
        return self._flushes.create_checkpoint(start_group_commit, shards)

    @property
    def segments(self) -> Segments:
        """The segment files."""
        return self._segments

    def durable(self, shard: int) -> ShardMetadata:
        """Return a shard's durable term, vote, base and storage ID. No crash can restore older values."""
        return self._shards[shard].durable

    def close(self) -> None:
        """Write and sync the open group commit and a seal, if they fit, and the high mark. Then close.

        After a failure, only close.
        """
        try:
            if not self._writer.failed:
                # A full disk loses nothing here: nothing in the open group commit was acknowledged, and all earlier
                # group commits are already durable.
                with suppress(LogFull):
                    self._write_and_sync()
                    self.seal()
                    self._write_and_sync()
                # The mark's position is now final, so the mark need not state a length. A file that loses only its
                # preallocated space has lost no data.
                self.high_mark.store(self.high_mark.extent._replace(length=0))
        finally:
            self._writer.close()
            self._segments.close()

    def _write_and_sync(self) -> None:
        self.write_group_commit()
        self.sync()
        self.note_synced(self.open_group_commit - 1)
