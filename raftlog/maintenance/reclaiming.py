"""Segment compaction: copies the live bodies of the oldest segments to the log's tail, then releases those segments.

- Raft state is never removed here. A segment is eligible only if all its entries are at or below their shards' durable
  bases.
- A location in the store is redirected only to a synced copy. It is deleted only if its entry is at or below the
  durable base and a state already in the store no longer refers to it.
- A segment is released (`Flushes.release`) only when no location points to it. It is deleted after the next flush.
- Copying must be worthwhile. The oldest segments are compacted together if live bytes are at most `live_share_max`
  of their size; otherwise nothing is copied. The threshold rises as free space falls.
- A pass copies at most half of the free space. It frees nothing until its last copy, so a pass that ran out of space
  would never finish. While released segments remain on disk, all passes share that one budget: a pin may last for
  hours, and the copies would fill the disk.
- A pass starts at the first location found by the previous pass, so the deleted prefix is never rescanned.

`step` runs the work in small slices. An interrupted pass is harmless, because the next one rereads everything from the
store.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.maintenance.entry_locations import (
    first_location,
    last_location,
    note_first_location,
    read_page,
    stored_applied,
)
from tallymq.raftlog.storage.keys import INDEX_MAX, location_key
from tallymq.raftlog.storage.locations import Location, decode_location
from tallymq.raftlog.storage.store import Pair, Store
from tallymq.raftlog.wal.bodies import BodyCopy
from tallymq.raftlog.wal.log import NodeLog
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup

READ_BYTES = 256 * 1024
"""Most bytes of a body read in one slice."""
COPIES_BYTES_MAX = 8 << 20
COPIES_MAX = 1_024
"""Limits of one batch of copies. The batch is synced, and then its locations are written in one slice."""
SEGMENTS_AT_ONCE = 16
SEGMENTS_SHARE = 8
"""A pass considers `SEGMENTS_AT_ONCE` of the oldest segments, or this fraction of all if that is more.

Every pass reads all locations, so a log could outgrow passes that freed a fixed amount.
"""
ENTRIES_MAX = 65_536
"""Most live entries that a pass tracks beyond those of the oldest segment, about 20 MB."""
FREE_SHARE = 2
"""The copies of one pass use at most the free space divided by this."""
COPIED_BYTES_MAX = 4 << 30
"""Most bytes copied in one pass. No space is freed until the last copy."""
LIVE_SHARE_SHORT = 0.5
"""Minimum `live_share_max` while the disk is filling up: one byte is written per byte freed."""
LIVE_SHARE_BLOCKED = 0.9
"""Minimum `live_share_max` while work is blocked on space: nine bytes are written per byte freed."""
DAMAGED_MAX = 64
"""Most damaged bodies reported per pass, oldest segments first. Repair requests only a few at a time."""
DAMAGED_KNOWN_MAX = 65_536
"""Most damaged bodies remembered so that later passes do not reread them."""


class State(Protocol):
    """The applied state of one shard (`replica.Replica`)."""

    @property
    def generation(self) -> int:
        """The current state generation."""

    @property
    def view(self) -> View:
        """A read view of the state."""

    def flush_writes(self) -> bool:
        """Write all buffered changes to the store. Returns False while the store is stalled."""


@dataclass(slots=True)
class _Survey:
    """The result of scanning the locations: live bytes per segment, the oldest live entries, and what Raft needs."""

    window: frozenset[int]
    oldest: int
    start_segment: int
    live_bytes: dict[int, int] = field(default_factory=dict)
    entries: dict[int, list[tuple[int, int, Location]]] = field(default_factory=dict)
    later: int = 0
    raft_first: int = INDEX_MAX
    raft_last: dict[tuple[int, int], int] = field(default_factory=dict)

    def keep(self, shard: int, index: int, location: Location) -> None:
        """Record an entry at or below the base whose body is needed."""
        segment = location.segment
        self.live_bytes[segment] = self.live_bytes.get(segment, 0) + location.length
        if segment not in self.window:
            return
        self.entries.setdefault(segment, []).append((shard, index, location))
        # The oldest segment is exempt from the limit, so that dead segments after it can be released with it.
        self.later += segment != self.oldest
        if self.later > ENTRIES_MAX:
            self._narrow()

    def _narrow(self) -> None:
        """Shrink the window to exclude the newest segments that hold a quarter of the tracked entries."""
        newest = max(self.window)
        while self.later > ENTRIES_MAX * 3 // 4:
            newest = max(self.entries)
            self.later -= len(self.entries.pop(newest))
        self.window = frozenset(each for each in self.window if each < newest)

    def entries_until(self, last: int) -> list[tuple[int, int, Location]]:
        """Return the live entries of the segments through `last`, oldest segment first."""
        return [entry for segment in sorted(self.entries) if segment <= last for entry in self.entries[segment]]

    def keep_for_raft(self, shard: int, index: int, location: Location) -> None:
        """Record an entry above the base."""
        self.raft_first = min(self.raft_first, location.segment)
        self.raft_last[shard, location.segment] = index


class _Switched(Exception):
    """A shard's state generation is being switched, which ends the pass."""


class Reclaiming:
    """Segment compaction for one node.

    Args:
        live_share_max: The largest live fraction, from 0 to 1, at which the oldest segments are compacted.
        on_prefix: Called with a shard and index to compact the Raft log. The base has moved when it returns.
    """

    def __init__(
        self,
        log: NodeLog,
        store: Store,
        states: Mapping[int, State],
        live_share_max: float,
        on_prefix: Callable[[int, int], None],
    ) -> None:
        self._log = log
        self._store = store
        self._states = states
        self._live_share_max = live_share_max
        self._on_prefix = on_prefix
        self._pass: Iterator[bool] | None = None
        self.kept_bytes = 0
        """Bytes at the log's tail kept intact for lagging followers. Changes as followers come and go."""
        self.on_damaged: Callable[[int, int], None] = lambda shard, index: None
        """Called with the shard and index of a damaged live body that blocks a segment, in every pass until it is
        repaired.

        The callee may drop the request or find no peer. A repair triggers a flush, which triggers a pass.
        """
        self.is_short = False
        """Whether the disk is filling up."""
        self.is_blocked = False
        """Whether work is blocked on free space."""
        self.free_bytes = 1 << 62
        """Free space at the last measurement, minus the bytes copied since."""
        self.compacted_bytes = 0
        # Released segments that may still exist, each with the total bytes copied up to its release.
        self._released: deque[tuple[int, int]] = deque()
        self._copied_before = 0
        self.damaged_segment = 0
        """A segment that cannot be released because a live body in it is damaged, or 0."""
        # Locations of unreadable bodies, by shard and index. A repair changes the location.
        self._damaged: dict[tuple[int, int], Location] = {}

    def step(self) -> bool | None:
        """Run one slice. Return True to continue at once, False to continue after a group commit, None when done."""
        if self._pass is None:
            self._pass = self._run()
        try:
            return next(self._pass)
        except (_Switched, StopIteration):
            self._pass = None
            return None

    def _run(self) -> Iterator[bool]:
        # Capture the recovery start now: entries applied after this scan of the store may precede a later one.
        numbers = self._numbers()
        window = frozenset(numbers[: max(SEGMENTS_AT_ONCE, len(numbers) // SEGMENTS_SHARE)])
        survey = _Survey(window, numbers[0], self._log.flushes.start_segment)
        for shard in sorted(self._states):
            yield from self._scan_shard(shard, survey)
        # The log may have grown meanwhile.
        numbers = self._numbers()
        self._drop_prefixes(numbers, survey)
        chosen = self._choose(numbers, survey)
        if chosen == 0:
            return
        yield from self._copy_live(survey.entries_until(chosen))
        if self.damaged_segment:
            chosen = self.damaged_segment - 1
        self._log.flushes.release(chosen)
        self._released.append((chosen, self.compacted_bytes))

    # Scanning locations

    def _numbers(self) -> list[int]:
        """Return the unreleased segments, oldest first. Released ones may remain for long if they are pinned."""
        return [number for number in self._log.segments.numbers() if number > self._log.flushes.released]

    def _scan_shard(self, shard: int, survey: _Survey) -> Iterator[bool]:
        """Classify a shard's locations as needed by Raft or by the state, and delete the rest."""
        generation = (yield from self._state(shard)).generation
        storage_id = self._log.durable(shard).storage_id
        applied = stored_applied(self._store, shard, generation)
        known = first_location(self._store, shard, storage_id)
        after, first = known - 1, INDEX_MAX
        is_last = False
        while not is_last:
            state = yield from self._state(shard)
            base_index = self._log.durable(shard).base.index
            # Reread the last index, because the log grows meanwhile and each page must stay bounded.
            page = read_page(
                self._store, state.view, shard, after, last_location(self._store, self._log, shard, generation)
            )
            gone = [index for index, _ in page.locations if index <= base_index and index not in page.needed]
            if gone and not self._store.write([(location_key(shard, index), None) for index in gone]):
                # Reread this page and retry. Restarting the pass could cost hours.
                yield True
                continue
            for index, location in page.locations:
                if index > base_index:
                    survey.keep_for_raft(shard, index, location)
                elif index in page.needed:
                    survey.keep(shard, index, location)
                else:
                    continue
                first = min(first, index)
            first = min(first, min(page.needed, default=INDEX_MAX))
            after, is_last = page.until, page.is_last
            yield True
        note_first_location(self._store, shard, storage_id, known, min(first, applied + 1))

    def _state(self, shard: int) -> Generator[bool, None, State]:
        """Return a shard's state once it is all in the store, so that a crash cannot make a dead body live again.

        The current generation counts until the record that replaces it is durable. On a full disk, only compaction may
        be able to free the space for that record.
        """
        while not (state := self._states[shard]).flush_writes():
            yield False
        if state.generation != self._log.durable(shard).base.generation:
            raise _Switched
        return state

    # Choosing segments

    def _drop_prefixes(self, numbers: list[int], survey: _Survey) -> None:
        """Compact the Raft logs past segments that neither recovery nor a follower within the lag limit will read."""
        until = self._kept_from(numbers)
        ends: dict[int, int] = {}
        for (shard, segment), last in survey.raft_last.items():
            if segment < until:
                ends[shard] = max(ends.get(shard, 0), last)
        for shard in sorted(ends.keys() & self._states.keys()):
            index = min(ends[shard], self._log.flushed(shard))
            if index > self._log.shard_state(shard).base_index:
                self._on_prefix(shard, index)

    def _kept_from(self, numbers: list[int]) -> int:
        """Return the oldest segment that is kept intact for Raft."""
        kept, until = 0, self._log.flushes.start_segment
        for number in reversed(numbers):
            if kept >= self.kept_bytes:
                return min(until, number + 1)
            kept += self._log.segments.length_or_zero(number)
        return min(until, numbers[0] if numbers else until)

    def _choose(self, numbers: list[int], survey: _Survey) -> int:
        """Return the last segment to compact in this pass, or 0 for none."""
        limit = min(survey.start_segment, survey.raft_first)
        least_share = LIVE_SHARE_BLOCKED if self.is_blocked else LIVE_SHARE_SHORT if self.is_short else 0
        share = max(self._live_share_max, least_share)
        # Copies first fill the newest segment's preallocated space, which the disk counts as used.
        free_bytes = max(self.free_bytes + self._log.flushes.reserved_bytes, 0)
        live_max = max(min(free_bytes // FREE_SHARE, COPIED_BYTES_MAX) - self._held_bytes(), 0)
        chosen = size = live = 0
        for number in numbers:
            if number >= limit or number not in survey.window:
                break
            size += self._log.segments.length_or_zero(number)
            live += survey.live_bytes.get(number, 0)
            if live <= min(share * size, live_max):
                chosen = number
        return chosen

    def _held_bytes(self) -> int:
        """Return the bytes copied out of segments that are released but not yet deleted."""
        first = self._log.segments.numbers()[0]
        while self._released and self._released[0][0] < first:
            self._copied_before = self._released.popleft()[1]
        return self.compacted_bytes - self._copied_before if self._released else 0

    # Copying live bodies

    def _copy_live(self, entries: list[tuple[int, int, Location]]) -> Iterator[bool]:
        """Copy the live bodies. Each batch is synced before its locations are updated."""
        self.damaged_segment = 0
        damaged = 0
        copies: list[tuple[BodyCopy, Location]] = []
        copied_bytes = 0
        for shard, index, location in entries:
            state = yield from self._state(shard)
            if not lookup.is_body_needed(state.view, index):
                # The body became dead after the scan, and the store already has the state that says so.
                gone = [(location_key(shard, index), None)]
                while self._is_at(shard, index, location) and not self._store.write(gone):
                    yield False
                yield True
                continue
            if not self._is_at(shard, index, location):
                continue
            found = yield from self._body(shard, index, location)
            if found is None:
                self.damaged_segment = min(self.damaged_segment or location.segment, location.segment)
                damaged += 1
                if damaged <= DAMAGED_MAX:
                    self.on_damaged(shard, index)
                yield True
                continue
            start, body = found
            copies.append((self._log.append_body_copy(shard, index, location.term, start, body), location))
            self.compacted_bytes += len(body)
            self.free_bytes -= len(body)
            copied_bytes += len(body)
            if copied_bytes >= COPIES_BYTES_MAX or len(copies) >= COPIES_MAX:
                yield from self._update_locations(copies)
                copies, copied_bytes = [], 0
        yield from self._update_locations(copies)

    def retry_damaged(self) -> None:
        """Retry one damaged body in the next pass, in case the read error was transient."""
        if self._damaged:
            del self._damaged[next(iter(self._damaged))]

    def _body(self, shard: int, index: int, location: Location) -> Generator[bool, None, tuple[int, bytes] | None]:
        """Return the stored bytes of an entry and their offset in its payload, or None if they are damaged.

        Damage is remembered until `retry_damaged`, because a read from a failing disk can block the loop for 30 s.
        """
        if self._damaged.get((shard, index)) == location:
            return None
        body = bytearray()
        try:
            reader = self._log.open_body(shard, index, location)
            while not reader.is_done:
                body += reader.read(READ_BYTES)
                yield True
        except BodyDamaged:
            if len(self._damaged) >= DAMAGED_KNOWN_MAX:
                del self._damaged[next(iter(self._damaged))]
            self._damaged[shard, index] = location
            return None
        return reader.start, bytes(body)

    def _update_locations(self, copies: list[tuple[BodyCopy, Location]]) -> Iterator[bool]:
        """Wait until the copies are durable, then point the store's locations to them."""
        while any(copy.group_commit > self._log.synced_group_commit for copy, _ in copies):
            yield False
        pairs: list[Pair] = [copy.pair() for copy, location in copies if self._is_at(copy.shard, copy.index, location)]
        while pairs and not self._store.write(pairs):
            yield False

    def _is_at(self, shard: int, index: int, location: Location) -> bool:
        """Return whether the store still has this location for the entry. A repair or snapshot may have changed it."""
        value = self._store.get(location_key(shard, index))
        return value is not None and decode_location(value) == location
