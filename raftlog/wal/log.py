"""The node's log: one sequence of records for all shards, written and synced a round at a time.

Rule 1. What is appended counts for nothing until its round is synced; callers ask by round, never by index.
Rule 2. The log is never rewritten: a truncation is a record.
Rule 3. A failed sync is final.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

from tallymq.raftlog.errors import BodyDamaged, LogFull
from tallymq.raftlog.storage.disk import Disk
from tallymq.raftlog.storage.keys import location_key
from tallymq.raftlog.storage.locations import Location, decode_location, encode_location
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.bodies import BodyCopy, BodyReader, copy_pieces
from tallymq.raftlog.wal.checkpoint import ShardMark
from tallymq.raftlog.wal.flushes import Flushes, Pin
from tallymq.raftlog.wal.payloads import Base, encode_base, encode_loss, has_lost
from tallymq.raftlog.wal.records import HEADER_BYTES, PAYLOAD_BYTES_MAX, Kind
from tallymq.raftlog.wal.recovery import recover
from tallymq.raftlog.wal.scan_start import ScanStart
from tallymq.raftlog.wal.segments import Segments
from tallymq.raftlog.wal.settings import LogSettings
from tallymq.raftlog.wal.shard_log import Known, ShardLog, ShardLogState
from tallymq.raftlog.wal.writer import Draft, RoundWriter

__all__ = ["LogSettings", "NodeLog"]


class NodeLog:
    """One log per node. Everything but `sync` is called on one thread and returns quickly."""

    def __init__(
        self, segments: Segments, store: Store, writer: RoundWriter, flushes: Flushes, shards: dict[int, ShardLog]
    ) -> None:
        """Use `open`."""
        self._segments = segments
        self._store = store
        self._writer = writer
        # A shard that was never heard of has an empty log.
        self._shards = defaultdict(ShardLog, shards)
        self.round_open = writer.round_open
        """The round in which what is appended now will be."""
        self.round_synced = writer.round_open - 1
        """The greatest round known to be durable."""
        self._recovered_round = self.round_synced
        self._drafts: list[Draft] = []
        self._copies: dict[int, BodyCopy] = {}  # In the open round, by their place among its drafts.
        self._sealed = True
        self._flushes = flushes
        self.scan_start = ScanStart(self._shards, self.read_entry)
        # Of shards that began anew: what is left of what they had said, until others are known to do without it.
        self._left: dict[int, Pin] = {shard: flushes.pin() for shard, log in shards.items() if has_lost(log.memory)}

    @classmethod
    def open(cls, disk: Disk, store: Store, settings: LogSettings) -> NodeLog:
        """Recover the log and open it for appending; all that it then holds is durable.

        Raises LogDamaged if something that had been synced is missing, LogFull if there is no room for a segment,
        DirectoryFormatUnknown if a later version wrote it.
        """
        segments = Segments(disk, settings.open_files_max)
        recovered = recover(disk, segments, store, settings.segment_bytes, settings.draw_salt, settings.may_lose)
        writer = RoundWriter(disk, segments, recovered, settings.segment_bytes, settings.draw_salt)
        flushes = Flushes(disk, segments, writer, recovered.rounds, recovered)
        log = cls(segments, store, writer, flushes, recovered.shards)
        # Durable before anybody is told anything, and stated to be: what was forgotten must stay so.
        for shard, base in recovered.lost.items():
            log.append_loss(shard, base, settings.draw_salt() >> 1 or 1)
        for _ in range(2 if recovered.lost else 0):
            log._finish_round()
            log.seal()
        return log

    # --- Appending -----------------------------------------------------------------------------------------------

    def append_entry(self, shard: int, index: int, term: int, payload: Sequence[bytes | memoryview]) -> None:
        """Append the next entry of a shard to the open round; `index` must be its last index + 1, else ValueError.

        `payload` is joined here, once for the disk, each follower and the rules.
        """
        self._writer.refuse_if_failed()
        log = self._shards[shard]
        if index != log.last_index + 1:
            raise ValueError(f"shard {shard} is at entry {log.last_index}, {index} cannot follow")
        joined = b"".join(payload)
        length = len(joined)
        if length > PAYLOAD_BYTES_MAX:
            raise ValueError(f"an entry of {length} bytes is too large")
        log.append(term, None, self.round_open, length)
        log.hold_payload(index, joined)
        self._drafts.append(Draft(Kind.ENTRY, shard, term, index, (joined,), length))
        self._flushes.note_entry()

    def append_truncate(self, shard: int, from_index: int) -> None:
        """Withdraw the entries of a shard from an index on; ValueError if one of them was applied or none is there."""
        self._writer.refuse_if_failed()
        log = self._shards[shard]
        if not log.applied < from_index <= log.last_index:
            raise ValueError(f"shard {shard} holds {log.applied + 1} to {log.last_index}, not {from_index}")
        self.scan_start.note_withdrawn(log, from_index, self.round_open)
        log.truncate(from_index)
        self._drafts.append(Draft(Kind.TRUNCATE, shard, 0, from_index, (), 0))

    def append_hard_state(self, shard: int, term: int, voted_for: str) -> None:
        """Set term and vote ("" for none) of a shard; ValueError if the term goes back."""
        self._writer.refuse_if_failed()
        log = self._shards[shard]
        if term < log.term:
            raise ValueError(f"shard {shard} is in term {log.term}, which cannot become {term}")
        log.set_hard_state(term, voted_for, self.round_open)
        voter = voted_for.encode()
        self._drafts.append(Draft(Kind.HARD_STATE, shard, term, 0, (voter,), len(voter)))

    def append_base(self, shard: int, base: Base) -> None:
        """Begin the shard's log after `base`: a snapshot of that generation, already in the store, holds what was.

        Entries after the base stay if the entry at the base has its term. ValueError if the base goes back.
        """
        self._writer.refuse_if_failed()
        log = self._shards[shard]
        if base.index <= log.applied:
            raise ValueError(f"shard {shard} was applied up to {log.applied}, its log cannot begin after {base.index}")
        if log.last_index > log.applied:
            self.scan_start.note_withdrawn(log, log.applied + 1, self.round_open)
        if log.holds(base.index) and log.term_of(base.index) != base.term:
            # It needs a record: a scan whose mark states the base already passes the base's over.
            self.append_truncate(shard, base.index)
        log.set_base(base, self.round_open)
        payload = encode_base(base)
        self._drafts.append(Draft(Kind.BASE, shard, base.term, base.index, (payload,), len(payload)))

    def drop_prefix(self, shard: int, index: int, term: int, configuration: bytes) -> None:
        """Let Raft forget the entries of a shard up to `index`, of `term`; their bytes stay as long as they are needed.

        `configuration` is the membership at that index. ValueError unless a completed flush of the store has all of
        them, or if the entry is another.
        """
        self._writer.refuse_if_failed()
        log = self._shards[shard]
        if not log.base.index < index <= min(log.applied, self.flushed(shard)):
            raise ValueError(f"shard {shard} begins after {log.base.index}, it cannot begin after {index}")
        if self.term_at(shard, index) != term:
            raise ValueError(f"entry {index} of shard {shard} is not of term {term}")
        base = Base(index, term, log.base.generation, configuration)
        log.raise_base(base, self.round_open)
        payload = encode_base(base)
        self._drafts.append(Draft(Kind.BASE, shard, term, index, (payload,), len(payload)))

    def append_loss(self, shard: int, base: Base, memory: int) -> None:
        """Begin a shard anew behind `base`: not all it had said is known, or none of that matters any more."""
        log = self._shards[shard]
        if log.last_index > log.applied:
            self.scan_start.note_withdrawn(log, log.applied + 1, self.round_open)
        log.lose(base, memory, self.round_open)
        payload = encode_loss(memory, base)
        self._drafts.append(Draft(Kind.LOSS, shard, base.term, base.index, (payload,), len(payload)))
        # Said again: what it says under the new memory rests on nothing that lies before. The store may have an entry
        # of a later term than is left of them.
        term = max(log.term, base.term)
        self.append_hard_state(shard, term, log.voted_for if term == log.term else "")
        if has_lost(memory) and shard not in self._left:
            self._left[shard] = self._flushes.pin()

    def let_go(self, shard: int) -> None:
        """What a shard had said before it began anew is on a majority that does without it: its files may go."""
        if shard in self._left:
            self._left.pop(shard).release()

    def append_body_copy(self, shard: int, index: int, term: int, start: int, body: bytes) -> BodyCopy:
        """Write the bytes that lie at `start` of an entry's payload again, or as another node has them.

        Raft never sees them. They may be referred to under the entry's `location_key` once the copy's round is synced.
        """
        self._writer.refuse_if_failed()
        copy = BodyCopy(shard, index, term, start, len(body), self.round_open)
        pieces = copy_pieces(start, body)
        self._copies[len(self._drafts)] = copy
        self._drafts.append(Draft(Kind.BODY_COPY, shard, term, index, pieces, sum(map(len, pieces))))
        return copy

    def seal(self) -> None:
        """Append a seal if the last round is durable and no record says so yet; write and sync it like any round."""
        if not self._sealed and not self._drafts and self._writer.all_synced:
            self._drafts.append(Draft(Kind.SEAL, 0, 0, 0, (), 0))

    def repeat_waiting(self, logged_bytes: int, bytes_max: int) -> frozenset[int]:
        """Write waiting entries again that keep much of the log; return the stuck shards. See `ScanStart.repeat`."""
        end = self._writer.synced_end.position
        drafts, stuck = self.scan_start.repeat(self._segments, end, logged_bytes, bytes_max)
        self._drafts += drafts
        return stuck

    @property
    def open_bytes(self) -> int:
        """Payload bytes of the open round so far."""
        return sum([draft.length for draft in self._drafts])

    @property
    def is_full(self) -> bool:
        """Whether the last attempt to write a round found no room."""
        return self._writer.is_full

    def write_round(self, is_followed: Callable[[int], bool] | None = None) -> int | None:
        """Hand the open round to the disk and open the next; returns its number, None if nothing was appended.

        Of a shard that `is_followed` this node serves no bodies: they need not stay in the system's cache.
        Raises LogFull where there is no room: the round stays open, and this may be called again. Raises
        LogWriteFailed for any other fault, after which the log refuses everything.
        """
        self._writer.refuse_if_failed()
        if not self._drafts:
            return None
        places = self._writer.write(self._drafts, is_followed)
        written, self.round_open = self.round_open, self.round_open + 1
        for draft, place in zip(self._drafts, places, strict=True):
            if draft.kind == Kind.ENTRY:
                # Of two with one index the first was withdrawn within this round: the other is placed last.
                self._shards[draft.shard].place(draft.index, place)
            elif draft.kind == Kind.REPEAT:
                self.scan_start.note_written(draft, place, written)
        for number, copy in self._copies.items():
            copy.placed(places[number])
        self._sealed = self._drafts[-1].kind == Kind.SEAL
        self._drafts, self._copies = [], {}
        return written

    def sync(self) -> None:
        """Make every written round durable. Blocking: the host calls it in a thread, and `note_synced` after it.

        Raises SyncFailed, after which the log refuses everything: the node must stop.
        """
        self._writer.sync()

    def note_synced(self, round: int) -> set[int]:  # noqa: A002 - the field's own word
        """Take note that `sync` returned, called after `round` was written; it is news to the shards returned alone."""
        self.round_synced = max(self.round_synced, round)
        if self.scan_start.is_awaiting:
            self.scan_start.note_synced(round)
        shards = self._writer.note_synced(round)
        for shard in shards:
            self._shards[shard].note_synced(round)
        return shards

    def shard_state(self, shard: int) -> ShardLogState:
        """Return term, vote, base and last entry of a shard, what is not yet synced included."""
        return self._shards[shard].state()

    def base_index(self, shard: int) -> int:
        """Return after which entry a shard's log begins, making nothing for the answer."""
        return self._shards[shard].base.index

    def term_at(self, shard: int, index: int) -> int | None:
        """Return the term of an entry, or of the base; None where the log has neither."""
        log = self._shards[shard]
        if index == log.base.index:
            return log.base.term
        if not log.base.index < index <= log.last_index:
            return None
        return log.term_of(index) if log.holds(index) else self._stored_location(shard, index).term

    def round_of(self, shard: int, index: int) -> int:
        """Return the round an entry was appended in; 0 if it was durable before this start or long ago."""
        log = self._shards[shard]
        if not log.base.index < index <= log.last_index:
            raise IndexError(f"shard {shard} has no entry {index}")
        found = log.round_of(index) if log.holds(index) else 0
        return found if found > self._recovered_round else 0

    def read_entry(self, shard: int, index: int) -> bytes:
        """Return the payload of an entry, its checksum verified; IndexError if there is none, else BodyDamaged."""
        payload = self._shards[shard].payload_of(index)
        if payload is not None:
            return payload
        body = self.open_body(shard, index, self._location(shard, index))
        return body.read(body.length)

    def read_slice(self, shard: int, index: int, start: int, length: int) -> bytes:
        """Return part of a payload without reading the rest, so without its checksum: the caller has the batch's own.

        Also of entries that Raft has no more, as long as their bytes are needed. BodyDamaged if the payload does not
        reach so far or cannot be read.
        """
        payload = self._shards[shard].payload_of(index)
        if payload is not None:
            found = payload[start : start + length]
        else:
            location = self._body_location(shard, index)
            begin = start - location.start
            inside = 0 <= begin <= begin + length <= location.length and location.segment in self._segments
            place = location.offset + HEADER_BYTES + location.prefix_bytes + begin
            found = self._segments.read(location.segment, place, length) if inside else b""
        if start < 0 or length < 0 or len(found) != length:
            raise BodyDamaged(f"bytes {start} to {start + length} of entry {index} of shard {shard} are not there")
        return found

    def open_body(self, shard: int, index: int, location: Location | None = None) -> BodyReader:
        """Read what is held of an entry's payload bit by bit, verified once all of it was; see `BodyReader`.

        `location` is given where an older state of the store is read. BodyDamaged, IndexError as `read_slice`.
        """
        found = self._body_location(shard, index) if location is None else location
        return BodyReader(self._segments, shard, index, found)

    def location_pair(self, shard: int, index: int) -> tuple[bytes, bytes]:
        """Return the store's key and value for an entry that is written; belongs into one batch with its effects."""
        return location_key(shard, index), encode_location(self._location(shard, index))

    @property
    def tail_bytes(self) -> int:
        """Payload bytes held in memory because they are not applied yet."""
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
        """Return where the bytes of an entry are, also of one that came to the state by a snapshot."""
        if index <= self._shards[shard].base.index:
            return self._stored_location(shard, index)
        return self._location(shard, index)

    def _stored_location(self, shard: int, index: int) -> Location:
        value = self._store.get(location_key(shard, index))
        if value is None:
            raise BodyDamaged(f"the store does not know where entry {index} of shard {shard} is")
        return decode_location(value)

    def repaired(self, shard: int, index: int) -> None:
        """The store has another place for the bytes of an applied entry: look there from now on."""
        log = self._shards[shard]
        if log.holds(index) and index <= log.applied:
            log.drop_through(index)

    # --- Applied, flushed, closed --------------------------------------------------------------------------------

    def applied(self, shard: int, index: int) -> None:
        """Take note that the store accepted the batches of all entries up to `index`: payloads leave memory."""
        self._shards[shard].note_applied(index)

    @property
    def flushes(self) -> Flushes:
        """What flushes of the store let the log forget."""
        return self._flushes

    def flushed(self, shard: int) -> int:
        """Return up to which entry of a shard's present state the store is certain to have been flushed."""
        return self._flushes.applied(shard, self._shards[shard].base.generation)

    def flush_mark(self, applied: Mapping[int, int]) -> list[tuple[bytes, bytes]]:
        """Return the pairs to write right before `store.flush()`; after it, call `flushes.completed()`.

        `applied` says for each shard up to which index its batches were accepted by the store; a shard left out counts
        as told by `applied()`.
        """
        start_round = self.scan_start.round(applied, self._writer.synced_end.round + 1)
        marks = {shard: ShardMark(applied.get(shard, log.applied), *log.durable) for shard, log in self._shards.items()}
        return self._flushes.ask(start_round, marks)

    @property
    def segments(self) -> Segments:
        """The files there are."""
        return self._segments

    def durable(self, shard: int) -> Known:
        """Return a shard's term, vote, base and memory as far as they are durable: no crash brings back older ones."""
        return self._shards[shard].durable

    def close(self) -> None:
        """Write and sync what is open, and a seal, then close; after a failure, or on a full disk, only close."""
        try:
            if not self._writer.failed:
                self._finish_round()
                self.seal()
                self._finish_round()
        except LogFull:
            # Nothing of the open round was promised to anyone; all older rounds are durable already.
            pass
        finally:
            self._writer.close()
            self._segments.close()

    def _finish_round(self) -> None:
        self.write_round()
        self.sync()
        self.note_synced(self.round_open - 1)
