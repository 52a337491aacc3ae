"""Reads a snapshot's content incrementally, from the log and from one consistent view of the store.

It yields the bodies that the state refers to by ascending index, then the state's pairs by ascending key. The state at
an index is the same on every node, so a receiver can resume with any sender.

- Each call does bounded work, however much data is deleted or dead.
- The current state, not the view, says which bodies are needed and where they are. A body that is dead now is also dead
  for a follower that applies the entries up to now. Sending bodies may take days, and thus pins segments only while one
  body is being read. Only the pairs need the view.
- An unreadable body is requested from peers (`RepairWait`), because a peer that has it may discard its replica as soon
  as the receiver counts toward the quorum.
"""

import hashlib
from collections.abc import Callable
from itertools import islice

import google_crc32c

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.maintenance.entry_locations import SPAN, about_bytes, first_location
from tallymq.raftlog.snapshot.messages import BodyChunk
from tallymq.raftlog.snapshot.repair import Repair
from tallymq.raftlog.snapshot.settings import Parts
from tallymq.raftlog.storage.keys import applied_key, decode_applied, decode_stamped, state_key, state_range_end
from tallymq.raftlog.storage.snapshot_view import SnapshotView
from tallymq.raftlog.wal.bodies import BodyReader
from tallymq.raftlog.wal.flushes import Pin
from tallymq.txn.queries.lookup import is_body_needed, needed_bodies

PAIRS_READ = 8
"""Pairs per read. Kept low so that a read stays short with large values or many tombstones between keys."""
PAIRS_MS_MAX = 2
"""Time limit for reading pairs in one call."""
PAIRS_MAX = 192
"""Most pairs per message.

Reading and encoding take 0.9 ms of CPU (p99 1.2, worst of 315: 7; with 512 pairs, p99 8.5).
"""
BODIES_MAX = 64
"""Most bodies per message. Opening a body costs a disk read."""
INDEXES_READ = 256
SAMPLES_READ = 16
"""Size samples read per call."""
STATE_SHARE = 8
"""The pairs and the log's record overhead are estimated as the size of the bodies divided by this."""
WAIT_MS_MAX = 5_000
"""Total wait per view of the state, however many bodies are damaged, because other followers are queued."""


class Digest:
    """The count and SHA-256 of a state's pairs. Each pair is added once, by ascending key."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()
        self.pairs = 0
        self.last_key = b""

    def add(self, key: bytes, value: bytes) -> None:
        """Add the next pair. A pair that was already added is ignored."""
        if key > self.last_key:
            self._hash.update(b"%b%b%b%b" % (len(key).to_bytes(4, "big"), key, len(value).to_bytes(4, "big"), value))
            self.last_key = key
            self.pairs += 1

    def value(self) -> bytes:
        """Return the 32-byte digest."""
        return self._hash.digest()


class RepairWait:
    """Waits for the repair of one unreadable body at a time, for a few seconds in total.

    A body that is not repaired in time is omitted, and the receiver requests it after installing the state. `index` is
    the last body requested, whose original location is unreadable.
    """

    def __init__(self, repair: Repair, now_ms: Callable[[], int]) -> None:
        self.index = 0
        self._repair = repair
        self._now_ms = now_ms
        self._since_ms: int | None = None
        self._left_ms = WAIT_MS_MAX

    def ask(self, index: int) -> bool:
        """Request the repair of a body. Return False if it was already requested or the wait budget is spent."""
        if index == self.index or self._left_ms <= 0:
            return False
        self.index, self._since_ms = index, self._now_ms()
        self._repair.unreadable(index)
        return True

    def is_coming(self, index: int) -> bool:
        """Return whether to keep waiting for this body: a request is in flight and time remains."""
        if index != self.index or self._since_ms is None:
            return False
        return self._repair.is_asked(index) and self._now_ms() - self._since_ms < self._left_ms

    def waited(self) -> None:
        """End the current wait and charge it to the budget."""
        if self._since_ms is not None:
            self._left_ms -= self._now_ms() - self._since_ms
            self._since_ms = None


class Source:
    """Reads one snapshot, the state after entry `index`."""

    def __init__(self, parts: Parts, repair: Repair, tombstones_max: int) -> None:
        self._parts = parts
        generation = parts.replica.generation
        # Bound the view, so that it does not scan the tombstones at the start of the next shard's state.
        self._reader = parts.store.snapshot(state_range_end(parts.shard, generation), tombstones_max)
        applied = self._reader.get(applied_key(parts.shard, generation))
        self.index = decode_applied(applied)
        self.stamped_ms = decode_stamped(applied)
        self.made_ms = parts.now_ms()
        self.has_view = True
        """Whether pairs can be read. Once the view is dropped, a new source is needed."""
        self.damaged_bodies = 0
        self.digest = Digest()
        self._pin: Pin | None = None
        self._awaited = RepairWait(repair, parts.now_ms)
        self._view = SnapshotView(self._reader, parts.shard, generation)
        self.seek(0, b"")
        self._samples = about_bytes(parts.store, parts.replica.view, parts.shard, self._bodies_after + 1, self.index)
        self._found_bytes = 0
        self.is_measured = False
        """Whether the `size_bytes` estimate is complete."""

    def seek(self, bodies_after: int, pairs_after: bytes) -> None:
        """Resume after this body index and this key. The receiver has everything up to them."""
        parts = self._parts
        # No body is needed below the first location, and the store would scan all the tombstones there.
        first = first_location(parts.store, parts.shard, parts.log.durable(parts.shard).storage_id)
        self._bodies_after = max(bodies_after, first - 1)
        self._indexes: list[int] = []
        self._body: BodyReader | None = None
        self._body_index = self._crc = 0
        self._send_after = pairs_after
        # Pairs that this source has not read must still be read, because the digest covers all of them.
        self._pairs_after = min(pairs_after, self.digest.last_key)
        self.is_done = False

    def measure(self) -> None:
        """Continue estimating the snapshot's size."""
        samples = list(islice(self._samples, SAMPLES_READ))
        self._found_bytes += sum(samples)
        self.is_measured = len(samples) < SAMPLES_READ

    @property
    def size_bytes(self) -> int:
        """The size estimate so far."""
        needed_bytes = min(self._found_bytes, self._parts.log.segments.size_bytes)
        return needed_bytes + needed_bytes // STATE_SHARE

    @property
    def position(self) -> tuple[int, bytes]:
        """The read position in the bodies, then in the pairs."""
        return self._bodies_after, self.digest.last_key

    @property
    def rest(self) -> tuple[bytes, bytes]:
        """The store key range of the pairs not yet read."""
        shard, generation = self._parts.shard, self._parts.replica.generation
        return state_key(shard, generation, self._pairs_after), state_range_end(shard, generation)

    def drop_view(self) -> None:
        """Close the view, so that the store can drop data that only this snapshot needs."""
        self._reader.close()
        self.has_view = False

    def close(self) -> None:
        """Release the view and the pin."""
        self.drop_view()
        self._unpin()

    # Bodies

    @property
    def bodies_done(self) -> bool:
        """Whether all bodies have been read."""
        return self._body is None and not self._indexes and self._bodies_after >= self.index

    def bodies(self, bytes_max: int) -> tuple[BodyChunk, ...]:
        """Return the next body chunks, possibly none in this call. Call `pairs` once `bodies_done` is true."""
        if self._body is None and not self._indexes:
            # This is enough for one call: there may be only one needed body among thousands of dead ones.
            self._find_needed()
            return ()
        chunks: list[BodyChunk] = []
        size = 0
        while size < bytes_max and len(chunks) < BODIES_MAX:
            chunk = self._body_chunk(bytes_max - size)
            if chunk is None:
                break
            chunks.append(chunk)
            size += len(chunk.data)
        if self._body is None:
            self._unpin()
        return tuple(chunks)

    def _unpin(self) -> None:
        if self._pin is not None:
            self._pin.release()
            self._pin = None

    @property
    def is_waiting(self) -> bool:
        """Whether the next body is unreadable here and its repair is still awaited."""
        return bool(self._indexes) and self._awaited.is_coming(self._indexes[-1])

    def _find_needed(self) -> None:
        """Find the needed bodies among the next indexes. There may be none here and more later."""
        until = min(self._bodies_after + SPAN, self.index)
        self._indexes = needed_bodies(self._parts.replica.view, self._bodies_after, INDEXES_READ, until)[::-1]
        if not self._indexes:
            self._bodies_after = until

    def _body_chunk(self, bytes_max: int) -> BodyChunk | None:
        """Return the next chunk of the open or next body, or None if none is available now."""
        try:
            body = self._body or self._open_next()
            if body is None:
                return None
            offset = body.offset
            data = body.read(bytes_max)
        except BodyDamaged:
            self._body = None
            if self._awaited.ask(self._body_index):
                # Restart the body, because the chunks already sent may be the damaged part.
                self._indexes.append(self._body_index)
                return self._body_chunk(bytes_max)
            # A body that became dead since the lookup may simply be deleted, which is not damage.
            self.damaged_bodies += is_body_needed(self._parts.replica.view, self._body_index)
            return BodyChunk(self._body_index, 1, 0, 0, 0, b"", 0, damaged=True)
        self._crc = google_crc32c.extend(self._crc, data)
        chunk = BodyChunk(self._body_index, body.term, body.start, body.length, offset, data, self._crc)
        self._body = None if body.is_done else body
        return chunk

    def _open_next(self) -> BodyReader | None:
        if not self._indexes or self.is_waiting:
            return None
        self._body_index = self._bodies_after = self._indexes.pop()
        self._crc = 0
        if self._body_index == self._awaited.index:
            self._awaited.waited()
        # Pin the segment: later calls read the rest from here, even if compaction has moved the body.
        self._unpin()
        self._pin = self._parts.log.flushes.pin()
        self._body = self._parts.log.open_body(self._parts.shard, self._body_index)
        return self._body

    # Pairs

    def pairs(self, bytes_max: int) -> tuple[tuple[bytes, bytes], ...]:
        """Return the next pairs. An empty result before `is_done` means that the receiver already has those read.

        Raises TooManyTombstones if the next pair lies beyond more tombstones than this view allows.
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
