"""Rebuilds each shard's log at startup from the checkpoint and the records after it.

- The checkpoint may be newer than a replayed record, so a base or term never moves backwards. Only a discarded replica
  restarts from the first entry, and it does so in a later state generation.
- Once a record of a shard is missing, its later records are ignored until a `LOSS` record resets it. That reset
  discards everything before it.
"""

from collections.abc import Iterable

from tallymq.raftlog.errors import DirectoryFormatUnknown, LogDamaged
from tallymq.raftlog.storage.keys import (
    GENERATION_MAX,
    applied_key,
    applied_range,
    applied_shard,
    configuration_key,
    decode_applied,
    location_key,
)
from tallymq.raftlog.storage.locations import Location, decode_location
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.checkpoint import Checkpoint
from tallymq.raftlog.wal.dropped_entries import DroppedEntries, entries_after
from tallymq.raftlog.wal.group_commits import GroupCommitIndex, GroupCommitStart
from tallymq.raftlog.wal.payloads import Base, Position, decode_base, decode_loss
from tallymq.raftlog.wal.reader import ScannedRecord
from tallymq.raftlog.wal.records import RAFT_KINDS, Kind, Record
from tallymq.raftlog.wal.shard_log import ShardLog


class Replay:
    """Builds the shards' logs from the checkpoint and the records after it."""

    def __init__(self, checkpoint: Checkpoint, store: Store) -> None:
        self._checkpoint = checkpoint
        self._store = store
        self._shards: dict[int, ShardLog] = {}
        self.entries = 0
        self.frozen: set[int] = set()
        self.lost: dict[int, Base] = {}
        self.dropped: dict[int, DroppedEntries] = {}
        # Error messages for shards with non-contiguous entries. A later `LOSS` record clears the error: the checkpoint
        # may have been taken after that reset, and then it need not agree with the records from before the reset.
        self._contradictions: dict[int, str] = {}
        self.group_commits = GroupCommitIndex(checkpoint.start_group_commit)
        for number, saved in checkpoint.shards.items():
            log = self._shard(number)
            log.set_hard_state(saved.term, saved.voted_for, 0)
            log.storage_id = saved.storage_id
            log.set_base(saved.base, 0)

    def _shard(self, number: int) -> ShardLog:
        log = self._shards.get(number)
        if log is None:
            log = self._shards[number] = ShardLog()
        return log

    def take(self, found: ScannedRecord) -> None:
        """Replay the next record."""
        record = found.record
        self.lose(found.lost)
        if record.shard in self.frozen and record.kind in RAFT_KINDS - {Kind.LOSS}:
            return
        match record.kind:
            case Kind.GROUP_COMMIT:
                start = GroupCommitStart(Position(found.segment, record.offset), record.previous)
                # Wholly lost group commits get the start position of this group commit. Nothing in them is ever looked
                # up.
                for _ in range(self.group_commits.next, record.index + 1):
                    self.group_commits.add(start)
            case Kind.ENTRY | Kind.REPEAT:
                self._take_entry(found.segment, found.group_commit, record)
            case Kind.TRUNCATE:
                self._take_truncate(record)
            case Kind.HARD_STATE:
                self._take_hard_state(record)
            case Kind.BASE:
                self._take_base(record)
            case Kind.LOSS:
                self._take_loss(record)
            case Kind.SEGMENT | Kind.SEAL | Kind.BODY_COPY:
                pass
            case _:
                raise DirectoryFormatUnknown(
                    f"The log holds a record of kind {record.kind}, which this version of TallyMQ does not know."
                )

    def _take_entry(self, segment: int, group_commit: int, record: Record) -> None:
        self.entries += 1
        log = self._shard(record.shard)
        if record.index <= log.base.index:
            return
        if record.kind == Kind.REPEAT:
            if record.index <= self._checkpoint.applied(record.shard, log.base.generation):
                # The checkpoint may be newer than this group commit, and recovery then does not depend on the group
                # commit being complete.
                return
            if log.holds(record.index) and log.term_of(record.index) == record.term:
                return
            if record.index < log.first:
                # The scan started too late to see the originals of the first entries that were unapplied at that time.
                # This group commit repeats all of them, so start over from here.
                log.start_after(record.index - 1, 0)
        if log.last_index < log.first:
            # The first entry seen for this shard. Entries from before the scan start that were truncated later may
            # leave a temporary gap. `finish` checks that none remains.
            log.start_after(record.index - 1, 0)
        elif record.index != log.last_index + 1:
            self._contradictions.setdefault(
                record.shard,
                f"The log is inconsistent: shard {record.shard} has entry {record.index} after {log.last_index}.",
            )
            log.start_after(record.index - 1, 0)
        length = len(record.payload)
        log.append(record.term, Location(segment, record.offset, length, record.term), group_commit, length)

    def _take_truncate(self, record: Record) -> None:
        log = self._shard(record.shard)
        if record.index <= log.first:
            log.start_after(max(record.index - 1, log.base.index), 0)
        elif record.index <= log.last_index:
            log.truncate(record.index)

    def _take_base(self, record: Record) -> None:
        log = self._shard(record.shard)
        base = decode_base(record.index, record.term, record.payload)
        # The checkpoint may be newer than this record, and a base never moves backwards.
        if not _is_later(base, log.base):
            return
        if base.generation == log.base.generation and log.first <= log.last_index and base.index < log.first:
            # The dropped prefix precedes the scan start. Keep the entries that the scan saw.
            log.raise_base(base, 0)
        else:
            log.set_base(base, 0)

    def lose(self, shards: Iterable[int]) -> None:
        """Ignore further records of these shards, because some of their records are missing here."""
        for shard in shards:
            # Create the shard even if none of its records has been read.
            self._shard(shard)
            self.frozen.add(shard)

    def lose_end(self, shard_count: int, *, salvages: bool) -> None:
        """Note that the log lost its end, which may have held records of any shard below `shard_count`.

        With `salvages` a shard keeps its readable entries, unless the store has applied more than those.
        """
        for number in range(shard_count):
            log = self._shard(number)
            applied = decode_applied(self._store.get(applied_key(number, log.base.generation)))
            if not salvages or applied > max(log.last_index, self._checkpoint.applied(number, log.base.generation)):
                self.frozen.add(number)

    def _take_loss(self, record: Record) -> None:
        """Replay a reset, written when an earlier recovery found damage or the replica was discarded."""
        log = self._shard(record.shard)
        storage_id, base = decode_loss(record.index, record.term, record.payload)
        # The checkpoint's base may be newer. Either way, the entries read so far are discarded.
        log.reset(log.base if _is_later(log.base, base) else base, storage_id, 0)
        self._contradictions.pop(record.shard, None)
        # Reset the term and vote too; the next record sets them. If they were taken from records before the reset,
        # later damage to those records could roll them back while the storage ID stays the same.
        log.set_hard_state(0, "", 0)
        self.frozen.discard(record.shard)

    def _take_hard_state(self, record: Record) -> None:
        log = self._shard(record.shard)
        # The checkpoint may be newer than this record, and a term never decreases.
        if record.term >= log.term:
            log.set_hard_state(record.term, record.payload.decode(), 0)

    def finish(self) -> dict[int, ShardLog]:
        """Reconcile the log with the applied state in the store. Raises LogDamaged if they do not line up."""
        for key, _ in self._store.range(*applied_range(), 1 << 20):
            self._shard(applied_shard(key))
        for number, log in self._shards.items():
            if number in self.frozen:
                self._reset(number, log)
            elif number in self._contradictions:
                raise LogDamaged(self._contradictions[number])
            else:
                self._join(number, log)
        return self._shards

    def _reset(self, number: int, log: ShardLog) -> None:
        """Keep the shard's applied state, all of which is committed, and drop its unapplied entries."""
        generation = log.base.generation
        applied = decode_applied(self._store.get(applied_key(number, generation)))
        later = applied_key(number, generation + 1), applied_key(number, GENERATION_MAX)
        if applied < max(self._checkpoint.applied(number, generation), log.base.index) or self._store.range(*later, 1):
            # The store holds a snapshot, and the base record that installed the snapshot may be among the lost records.
            raise self._mismatch(number, applied)
        term = log.base.term if applied == log.base.index else self._applied_term(number, applied)
        base = Base(applied, term, generation, self._configuration(number, log.base, applied))
        self.dropped[number] = entries_after(log, applied, term)
        log.set_base(base, 0)
        log.start_after(applied, term)
        self.lost[number] = base

    def _configuration(self, number: int, base: Base, applied: int) -> bytes:
        """Return the membership at the applied index: the latest in the store, or else the membership of the base."""
        found = base.configuration
        start, end = (configuration_key(number, base.generation, index) for index in (base.index, applied + 1))
        while page := self._store.range(start, end, 100):
            found, start = page[-1][1], page[-1][0] + b"\0"
        return found

    def _join(self, number: int, log: ShardLog) -> None:
        """Make a shard's replayed entries continue from its applied index. Raises LogDamaged if there is a gap."""
        applied = decode_applied(self._store.get(applied_key(number, log.base.generation)))
        last_applied = max(applied, log.base.index)
        empty = log.last_index < log.first
        if empty and applied > max(self._checkpoint.applied(number, log.base.generation), log.base.index):
            raise self._mismatch(number, applied)
        if not empty and not log.first - 1 <= last_applied <= log.last_index:
            raise self._mismatch(number, applied)
        term = log.base.term if last_applied == log.base.index else self._applied_term(number, last_applied)
        if empty or last_applied == log.last_index:
            log.start_after(last_applied, term)
        elif log.holds(last_applied):
            log.drop_through(last_applied)
        else:
            log.set_term_before(term)
        log.note_applied(last_applied)

    def _applied_term(self, number: int, index: int) -> int:
        value = self._store.get(location_key(number, index))
        if value is None:
            raise self._mismatch(number, index)
        return decode_location(value).term

    def _mismatch(self, number: int, applied: int) -> LogDamaged:
        return LogDamaged(
            f"The log and the store do not match: shard {number} was applied up to entry {applied}, which the log does "
            "not have; nothing was changed."
        )


def _is_later(base: Base, other: Base) -> bool:
    return (base.generation, base.index) > (other.generation, other.index)
