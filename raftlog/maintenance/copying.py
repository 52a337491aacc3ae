"""The copy phase of compaction: moves the live bodies of some segments to the log's tail.

- A location in the store is redirected only to a synced copy, and only if nothing else has changed it meanwhile.
- Every location in the segments is read again. A segment counts as emptied only if each of them was redirected or
  deleted.
"""

from collections import Counter
from collections.abc import Callable, Generator, Iterator, Mapping

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.maintenance.entry_locations import State, read_pages, settle
from tallymq.raftlog.maintenance.marking import LiveBatches, Marks
from tallymq.raftlog.maintenance.segment_choice import Usage, spans_of
from tallymq.raftlog.storage.keys import location_key
from tallymq.raftlog.storage.locations import Location, decode_location
from tallymq.raftlog.storage.store import Pair, Store
from tallymq.raftlog.wal.bodies import BodyCopy
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.records import HEADER_BYTES
from tallymq.raftlog.wal.sparse import SPARSE_START, make_sparse
from tallymq.txn.queries import lookup

READ_BYTES = 256 * 1024
"""Most bytes of a body read in one slice."""
COPIES_BYTES_MAX = 1 << 20
COPIES_MAX = 1_024
"""Limits of one batch of copies. A batch must fit in one segment, and segments are small on a full disk."""
DAMAGED_MAX = 64
"""Most damaged bodies reported per pass. Repair requests only a few at a time."""
DAMAGED_KNOWN_MAX = 65_536
"""Most damaged bodies remembered so that later passes do not reread them."""


class Copier:
    """Copies the live bodies of one node's log."""

    def __init__(self, log: NodeLog, store: Store, states: Mapping[int, State]) -> None:
        self._log = log
        self._store = store
        self._states = states
        self.on_damaged: Callable[[int, int], None] = lambda shard, index: None
        """Called with the shard and index of a damaged live body that blocks a segment, in every pass until it is
        repaired.

        The callee may drop the request or find no peer. A repair triggers a flush, which triggers a pass.
        """
        self.copied_bytes = 0
        self.copied_into = Counter[int]()
        """The bytes of the copies in each segment, with their headers."""
        self.unerased_records = Counter[str]()
        """Dead records that an erasure had to copy, because their batches have live records, by topic."""
        self.damaged_segments = Counter[int]()
        """The damaged live bodies that the last pass found in each segment."""
        # Locations of unreadable bodies, by shard and index. A repair changes the location.
        self._damaged: dict[tuple[int, int], Location] = {}
        self._batch: list[tuple[BodyCopy, Location]] = []
        self._batch_bytes = 0

    def retry_damaged(self) -> None:
        """Retry one damaged body in the next pass, in case the read error was transient."""
        if self._damaged:
            del self._damaged[next(iter(self._damaged))]

    def empty(self, segments: Mapping[int, Usage], marks: Marks, erase_before: int) -> Generator[bool, None, set[int]]:
        """Copy the live bodies of these segments, and return the segments that could not be emptied.

        A marked entry gets a sparse copy. No other copy is made from a segment before `erase_before`.
        """
        self.damaged_segments.clear()
        kept: set[int] = set()
        try:
            for shard, state in sorted(self._states.items()) if segments else ():
                generation = state.generation
                for page in read_pages(self._store, self._log, shard, state, spans_of(segments.values(), shard)):
                    for index, location in page.locations:
                        if location.segment in segments:
                            yield from settle(self._log, shard, state, generation)
                            live = marks.entries.get((shard, generation, index))
                            if not (yield from self._move(shard, index, location, live, erase_before)):
                                kept.add(location.segment)
                            yield True
                    yield True
            yield from self._update_locations()
        finally:
            self._batch = []
        return kept

    def _move(
        self, shard: int, index: int, location: Location, live: LiveBatches | None, erase_before: int
    ) -> Generator[bool, None, bool]:
        """Copy one body, or delete its location if it is dead. Return False if it must stay where it is."""
        if index > self._log.durable(shard).base.index:
            return False
        if not lookup.is_body_needed(self._states[shard].view, index):
            # The body became dead after the scan, and the store already has the state that says so.
            while self._is_at(shard, index, location) and not self._store.write([(location_key(shard, index), None)]):
                yield False
            return True
        if location.segment < erase_before and live is None:
            return False
        body = yield from self._read(shard, index, location, live)
        if body is None:
            self.damaged_segments[location.segment] += 1
            if self.damaged_segments.total() <= DAMAGED_MAX:
                self.on_damaged(shard, index)
            return False
        if location.segment < erase_before and live is not None:
            self.unerased_records.update(live.dead_records)
        start = location.start if live is None else SPARSE_START
        self._batch.append((self._log.append_body_copy(shard, index, location.term, start, body), location))
        self._batch_bytes += len(body)
        self.copied_bytes += len(body)
        if self._batch_bytes >= COPIES_BYTES_MAX or len(self._batch) >= COPIES_MAX:
            yield from self._update_locations()
        return True

    def _read(
        self, shard: int, index: int, location: Location, live: LiveBatches | None
    ) -> Generator[bool, None, bytes | None]:
        """Return the bytes of an entry's copy, or None if the entry is damaged.

        Damage is remembered until `retry_damaged`, because a read from a failing disk can block the loop for 30 s.
        """
        if self._damaged.get((shard, index)) == location:
            return None
        try:
            reader = self._log.open_body(shard, index, location)
            parts = [reader.read(READ_BYTES)]
            while not reader.is_done:
                yield True
                parts.append(reader.read(READ_BYTES))
            body = b"".join(parts)
            return body if live is None else make_sparse(location.start, body, live.spans)
        except BodyDamaged:
            if len(self._damaged) >= DAMAGED_KNOWN_MAX:
                del self._damaged[next(iter(self._damaged))]
            self._damaged[shard, index] = location
            return None

    def _update_locations(self) -> Iterator[bool]:
        """Wait until the batch of copies is durable, then point the store's locations to them."""
        while any(copy.group_commit > self._log.synced_group_commit for copy, _ in self._batch):
            yield False
        while (pairs := self._redirections()) and not self._store.write(pairs):
            yield False
        for copy, _ in self._batch:
            assert copy.location is not None
            self.copied_into[copy.location.segment] += HEADER_BYTES + copy.length
        self._batch = []
        self._batch_bytes = 0

    def _redirections(self) -> list[Pair]:
        return [copy.pair() for copy, location in self._batch if self._is_at(copy.shard, copy.index, location)]

    def _is_at(self, shard: int, index: int, location: Location) -> bool:
        """Return whether the store still has this location for the entry. A repair or snapshot may have changed it."""
        value = self._store.get(location_key(shard, index))
        return value is not None and decode_location(value) == location
