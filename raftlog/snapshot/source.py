"""What a snapshot is made of, read piece by piece from the log and from one consistent view of the store.

First the bodies that the state refers to, by ascending index, then the pairs of the state, by ascending key. The state
after an entry is the same on every node, so a receiver may go on with what it has of it, whoever sends.

Rule 1: one call is a bounded piece of work, however much was deleted or is not needed any more.
Rule 2: which bodies are needed, and where they lie, the present state says: what it does not need who applies the
entries up to now will not need either. So sending them, for days perhaps, holds nothing back but the file of the one
that is being read. Only the pairs need the view.
Rule 3: for a body that cannot be read here the others are asked (`snapshot_awaited`): whoever has it may give its copy
up as soon as the receiver counts.
"""

from __future__ import annotations

import hashlib
from itertools import islice

import google_crc32c

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.maintenance.entry_locations import SPAN, about_bytes, first_place
from tallymq.raftlog.snapshot.awaited import Awaited
from tallymq.raftlog.snapshot.messages import BodyPiece
from tallymq.raftlog.snapshot.repair import Repair
from tallymq.raftlog.snapshot.settings import Parts
from tallymq.raftlog.storage.keys import applied_key, decode_applied, decode_stamped, state_key, state_range_end
from tallymq.raftlog.storage.store import StoreReader
from tallymq.raftlog.wal.bodies import BodyReader
from tallymq.raftlog.wal.flushes import Pin
from tallymq.txn.queries.lookup import is_body_needed, needed_bodies

PAIRS_READ = 8
"""At once: few, so that one read of large values stays small, or of some between which much was deleted."""
PAIRS_MS_MAX = 2
"""No more is read at once when that has taken so long."""
PAIRS_MAX = 192
"""In one message: 0.9 ms of CPU to read and encode, p99 1.2, worst seen 7 of 315 (512 pairs: p99 8.5)."""
BODIES_MAX = 64
"""In one message: opening a body costs a read of the disk."""
INDEXES_READ = 256
RUNS_READ = 16
"""At once, of those that tell how much it is."""
STATE_SHARE = 8
"""The pairs, and what the log writes around bodies, are taken for this part of the bodies."""


class Digest:
    """What all pairs of a state add up to: their number and a SHA-256; each pair counts once, by ascending key."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()
        self.pairs = 0
        self.last_key = b""

    def add(self, key: bytes, value: bytes) -> None:
        """Take the next pair; one that was taken before changes nothing."""
        if key > self.last_key:
            self._hash.update(b"%b%b%b%b" % (len(key).to_bytes(4, "big"), key, len(value).to_bytes(4, "big"), value))
            self.last_key = key
            self.pairs += 1

    def value(self) -> bytes:
        """Return the 32 bytes."""
        return self._hash.digest()


class SnapshotView:
    """The rules' keys of one generation, as they were when the reader was made."""

    def __init__(self, reader: StoreReader, shard: int, generation: int) -> None:
        self._reader = reader
        self._prefix = state_key(shard, generation, b"")
        self._end = state_range_end(shard, generation)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""
        return self._reader.get(self._prefix + key)

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return at most `limit` pairs with start <= key < end, by ascending key."""
        return self._cut(self._reader.range(self._prefix + start, self._prefix + end, limit))

    def after(self, key: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first pairs after `key`."""
        return self._cut(self._reader.range(self._prefix + key + b"\0" * bool(key), self._end, limit))

    def _cut(self, pairs: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        cut = len(self._prefix)
        return [(key[cut:], value) for key, value in pairs]


class Source:
    """One snapshot being read. `index` is the entry after which the state is as it is sent."""

    def __init__(self, parts: Parts, repair: Repair, tombstones_max: int) -> None:
        self._parts = parts
        generation = parts.replica.generation
        # The next shard's state begins with what was deleted there: it is not this one's to pass over.
        self._reader = parts.store.snapshot(state_range_end(parts.shard, generation), tombstones_max)
        applied = self._reader.get(applied_key(parts.shard, generation))
        self.index = decode_applied(applied)
        self.stamped_ms = decode_stamped(applied)
        self.made_ms = parts.now_ms()
        self.has_view = True
        """Whether pairs can be read: a view that was given up is to be had again, by another source."""
        self.damaged_bodies = 0
        self.digest = Digest()
        self._pin: Pin | None = None
        self._awaited = Awaited(repair, parts.now_ms)
        self._view = SnapshotView(self._reader, parts.shard, generation)
        self.seek(0, b"")
        self._runs = about_bytes(parts.store, parts.replica.view, parts.shard, self._bodies_after + 1, self.index)
        self._found_bytes = 0
        self.is_measured = False
        """Whether `size_bytes` says how much all of it is."""

    def seek(self, bodies_after: int, pairs_after: bytes) -> None:
        """Go on after this body and this key: the receiver has what is before them."""
        parts = self._parts
        # Before the first place nothing is needed: the store would pass over all that was deleted there.
        first = first_place(parts.store, parts.shard, parts.log.durable(parts.shard).memory)
        self._bodies_after = max(bodies_after, first - 1)
        self._indexes: list[int] = []
        self._body: BodyReader | None = None
        self._body_index = self._crc = 0
        self._send_after = pairs_after
        # What was not sent by this source must be read all the same: the digest is of everything.
        self._pairs_after = min(pairs_after, self.digest.last_key)
        self.is_done = False

    def measure(self) -> None:
        """Find out more of how much it is."""
        runs = list(islice(self._runs, RUNS_READ))
        self._found_bytes += sum(runs)
        self.is_measured = len(runs) < RUNS_READ

    @property
    def size_bytes(self) -> int:
        """About how much was found so far."""
        needed_bytes = min(self._found_bytes, self._parts.log.segments.size_bytes)
        return needed_bytes + needed_bytes // STATE_SHARE

    @property
    def position(self) -> tuple[int, bytes]:
        """How far it was read: bodies, then pairs."""
        return self._bodies_after, self.digest.last_key

    @property
    def rest(self) -> tuple[bytes, bytes]:
        """From which key of the store the pairs go on, and where they end."""
        shard, generation = self._parts.shard, self._parts.replica.generation
        return state_key(shard, generation, self._pairs_after), state_range_end(shard, generation)

    def give_up_view(self) -> None:
        """Let the store forget what only this snapshot needs."""
        self._reader.close()
        self.has_view = False

    def close(self) -> None:
        """Hold nothing any more."""
        self.give_up_view()
        self._unpin()

    # Bodies

    @property
    def bodies_done(self) -> bool:
        """Whether there are no more bodies."""
        return self._body is None and not self._indexes and self._bodies_after >= self.index

    def bodies(self, bytes_max: int) -> tuple[BodyPiece, ...]:
        """Return the next parts of bodies; none may be among those looked at. `pairs` come after `bodies_done`."""
        if self._body is None and not self._indexes:
            # Enough for one call: there may be a needed one among thousands that are gone.
            self._look()
            return ()
        pieces: list[BodyPiece] = []
        size = 0
        while size < bytes_max and len(pieces) < BODIES_MAX:
            piece = self._body_piece(bytes_max - size)
            if piece is None:
                break
            pieces.append(piece)
            size += len(piece.data)
        if self._body is None:
            self._unpin()
        return tuple(pieces)

    def _unpin(self) -> None:
        if self._pin is not None:
            self._pin.release()
            self._pin = None

    @property
    def is_waiting(self) -> bool:
        """Whether the next body cannot be read here, and may come from another node yet."""
        return bool(self._indexes) and self._awaited.is_coming(self._indexes[-1])

    def _look(self) -> None:
        """Find out which of the next indexes have needed bodies; maybe none, and others behind them."""
        until = min(self._bodies_after + SPAN, self.index)
        self._indexes = needed_bodies(self._parts.replica.view, self._bodies_after, INDEXES_READ, until)[::-1]
        if not self._indexes:
            self._bodies_after = until

    def _body_piece(self, bytes_max: int) -> BodyPiece | None:
        """Read on in the body that is open, or open the next of those found; None where there is none, or not yet."""
        try:
            body = self._body or self._open_next()
            if body is None:
                return None
            offset = body.offset
            data = body.read(bytes_max)
        except BodyDamaged:
            self._body = None
            if self._awaited.ask(self._body_index):
                # Once more from its beginning: what was sent of it may be what was damaged.
                self._indexes.append(self._body_index)
                return self._body_piece(bytes_max)
            # What nobody needs any more since it was looked for may be gone.
            self.damaged_bodies += is_body_needed(self._parts.replica.view, self._body_index)
            return BodyPiece(self._body_index, 1, 0, 0, 0, b"", 0, damaged=True)
        self._crc = google_crc32c.extend(self._crc, data)
        piece = BodyPiece(self._body_index, body.term, body.start, body.length, offset, data, self._crc)
        self._body = None if body.is_done else body
        return piece

    def _open_next(self) -> BodyReader | None:
        if not self._indexes or self.is_waiting:
            return None
        self._body_index = self._bodies_after = self._indexes.pop()
        self._crc = 0
        if self._body_index == self._awaited.index:
            self._awaited.waited()
        # What is not read of it in this call is read later, also if it was copied elsewhere by then.
        self._unpin()
        self._pin = self._parts.log.flushes.pin()
        self._body = self._parts.log.open_body(self._parts.shard, self._body_index)
        return self._body

    # Pairs

    def pairs(self, bytes_max: int) -> tuple[tuple[bytes, bytes], ...]:
        """Return the next pairs; none while `is_done` is False means: what was read the receiver has already.

        Raises TooManyTombstones where the way to the next one is too long for this view.
        """
        pairs: list[tuple[bytes, bytes]] = []
        size = read = 0
        end_ms = self._parts.now_ms() + PAIRS_MS_MAX
        while size < bytes_max and read < PAIRS_MAX and not self.is_done and self._parts.now_ms() < end_ms:
            found = self._view.after(self._pairs_after, PAIRS_READ)
            self.is_done = len(found) < PAIRS_READ
            read += PAIRS_READ
            for key, value in found:
                self.digest.add(key, value)
                self._pairs_after = key
                if key > self._send_after:
                    pairs.append((key, value))
                size += len(key) + len(value)
        return tuple(pairs)
