"""Gives room of the log back: what is still needed of its oldest files is carried forward, then they may go.

Rule 1. Nothing of Raft goes here: only files are touched of which every entry lies at or before its shard's durable
base.
Rule 2. The store's word on where bytes lie is changed only for a copy that is synced; and only deleted for an entry
that lies before the durable base and that nothing refers to in a state the store already has.
Rule 3. A file is given up (`Flushes.release`) only when no word points there any more. It goes with the flush after.
Rule 4. Carrying forward must pay: the oldest files go together while what they still hold is at most `carry_share` of
them. Otherwise nothing is copied: a file of which more is needed stays where it is. The less room there is, the more
may be copied for it.
Rule 5. No pass copies more than half of what is free: its first byte comes back only after its last copy, and what
finds no room until then would never come to that. While files that were given up are still there, all passes together
copy no more than one may: whoever holds the files may do so for hours, and the copies would fill the disk.
Rule 6. Nothing is looked at twice that is gone for good: a pass begins where the last one found the first place.

Everything runs in small slices, driven by `step`; a slice that breaks off has changed nothing that the next cannot take
up, for all that is known is read again from the store.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.maintenance.entry_locations import first_place, last_place, look, note_first_place, stored_applied
from tallymq.raftlog.storage.keys import INDEX_MAX, location_key
from tallymq.raftlog.storage.locations import Location, decode_location
from tallymq.raftlog.storage.store import Pair, Store
from tallymq.raftlog.wal.bodies import BodyCopy
from tallymq.raftlog.wal.log import NodeLog
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup

READ_BYTES = 256 * 1024
"""Of a body read in one slice."""
COPIES_BYTES_MAX = 8 << 20
COPIES_MAX = 1_024
"""Copied before their round is waited for and their places are written, in one slice."""
SEGMENTS_AT_ONCE = 16
SEGMENTS_SHARE = 8
"""So many of the oldest files are looked at in one pass, or this part of all: each pass reads every place there is, and
a log would outgrow passes that always gave back the same."""
ENTRIES_MAX = 65_536
"""Needed entries remembered in one pass beside those of the oldest file, some 20 MB."""
FREE_SHARE = 2
"""At most this part of the free room is taken by the copies of one pass."""
COPIED_BYTES_MAX = 4 << 30
"""Copied in one pass: nothing of it comes back before the last copy."""
CARRY_SHARE_SHORT = 0.5
"""The least `carry_share` while the disk fills up: a byte is written for each that comes back."""
CARRY_SHARE_PRESSED = 0.9
"""The same while something waits for room: nine are written for one."""
DAMAGED_MAX = 64
"""Damaged bodies of which one pass tells, those of the oldest files: few are asked for at once."""
DAMAGED_KNOWN_MAX = 65_536
"""Damaged bodies that are remembered, so that no other pass reads them."""


class State(Protocol):
    """The applied state of one shard (`replica.Replica`)."""

    @property
    def generation(self) -> int:
        """Which generation of the state is shown."""

    @property
    def view(self) -> View:
        """The state."""

    def flush_writes(self) -> bool:
        """Bring all of it into the store; False while that is stalled."""


@dataclass(slots=True)
class _Survey:
    """What the store says of all files: needed bytes, the needed entries of the oldest, and what Raft still needs."""

    window: frozenset[int]
    oldest: int
    start_segment: int
    live_bytes: dict[int, int] = field(default_factory=dict)
    entries: dict[int, list[tuple[int, int, Location]]] = field(default_factory=dict)
    later: int = 0
    raft_first: int = INDEX_MAX
    raft_last: dict[tuple[int, int], int] = field(default_factory=dict)

    def keep(self, shard: int, index: int, location: Location) -> None:
        """An entry before the base whose bytes are needed."""
        segment = location.segment
        self.live_bytes[segment] = self.live_bytes.get(segment, 0) + location.length
        if segment not in self.window:
            return
        self.entries.setdefault(segment, []).append((shard, index, location))
        # However much the oldest has, the dead ones behind it are to go with it.
        self.later += segment != self.oldest
        if self.later > ENTRIES_MAX:
            self._narrow()

    def _narrow(self) -> None:
        """Look at fewer files: without the newest ones that have a quarter of what is remembered, and those behind."""
        newest = max(self.window)
        while self.later > ENTRIES_MAX * 3 // 4:
            newest = max(self.entries)
            self.later -= len(self.entries.pop(newest))
        self.window = frozenset(each for each in self.window if each < newest)

    def entries_until(self, last: int) -> list[tuple[int, int, Location]]:
        """Return what is needed of the files up to this one, oldest file first."""
        return [entry for segment in sorted(self.entries) if segment <= last for entry in self.entries[segment]]

    def keep_for_raft(self, shard: int, index: int, location: Location) -> None:
        """An entry behind the base."""
        self.raft_first = min(self.raft_first, location.segment)
        self.raft_last[shard, location.segment] = index


class _Switched(Exception):
    """The state of a shard is being switched: this pass ends."""


class Reclaiming:
    """One node's. `carry_share`: how much of the oldest files may be copied to give them up, 0 to 1.

    `on_prefix(shard, index)` lets Raft forget a prefix; the log's base has moved when it returns.
    """

    def __init__(
        self,
        log: NodeLog,
        store: Store,
        states: Mapping[int, State],
        carry_share: float,
        on_prefix: Callable[[int, int], None],
    ) -> None:
        self._log = log
        self._store = store
        self._states = states
        self._carry_share = carry_share
        self._on_prefix = on_prefix
        self._pass: Iterator[bool] | None = None
        self.kept_bytes = 0
        """So much of the log's end is kept whole for followers that are behind; it changes where they come or go."""
        self.on_damaged: Callable[[int, int], None] = lambda shard, index: None
        """Told of needed entries whose damage keeps a file, of the same in each pass until they are repaired: shard and
        index. Whoever is told may forget it, or find nobody to ask; a repair is followed by a flush, and that by a
        pass."""
        self.is_short = False
        """Whether the disk fills up."""
        self.is_pressed = False
        """Whether something waits for room."""
        self.free_bytes = 1 << 62
        """Of the disk, as last looked at, without what was copied since."""
        self.carried_bytes = 0
        # Files that were given up and may still be there, each with what had been copied until then.
        self._given_up: deque[tuple[int, int]] = deque()
        self._carried_before = 0
        self.damaged_segment = 0
        """A file that cannot go because needed bytes in it are damaged; 0 if there is none."""
        # Where bodies lay that could not be read, by shard and index; a repair has them elsewhere.
        self._damaged: dict[tuple[int, int], Location] = {}

    def step(self) -> bool | None:
        """Do one slice. True: more at once; False: more after a round; None: this pass is over."""
        if self._pass is None:
            self._pass = self._run()
        try:
            return next(self._pass)
        except (_Switched, StopIteration):
            self._pass = None
            return None

    def _run(self) -> Iterator[bool]:
        # The scan's start as it is now: what is applied after this look at the store may lie before a later one.
        numbers = self._numbers()
        window = frozenset(numbers[: max(SEGMENTS_AT_ONCE, len(numbers) // SEGMENTS_SHARE)])
        survey = _Survey(window, numbers[0], self._log.flushes.start_segment)
        for shard in sorted(self._states):
            yield from self._look_at(shard, survey)
        # The log may have grown meanwhile.
        numbers = self._numbers()
        self._drop_prefixes(numbers, survey)
        chosen = self._choose(numbers, survey)
        if chosen == 0:
            return
        yield from self._carry(survey.entries_until(chosen))
        if self.damaged_segment:
            chosen = self.damaged_segment - 1
        self._log.flushes.release(chosen)
        self._given_up.append((chosen, self.carried_bytes))

    # What is there

    def _numbers(self) -> list[int]:
        """Return the files that were not given up, oldest first. Others may be there for long: somebody pins them."""
        return [number for number in self._log.segments.numbers() if number > self._log.flushes.released]

    def _look_at(self, shard: int, survey: _Survey) -> Iterator[bool]:
        """Sort a shard's locations: needed by Raft, needed by the state, or by nobody, then they go."""
        generation = (yield from self._state(shard)).generation
        memory = self._log.durable(shard).memory
        applied = stored_applied(self._store, shard, generation)
        known = first_place(self._store, shard, memory)
        after, first = known - 1, INDEX_MAX
        is_last = False
        while not is_last:
            state = yield from self._state(shard)
            base_index = self._log.durable(shard).base.index
            # The log grows meanwhile, and each page is to be bounded.
            page = look(self._store, state.view, shard, after, last_place(self._store, self._log, shard, generation))
            gone = [index for index, _ in page.places if index <= base_index and index not in page.needed]
            if gone and not self._store.write([(location_key(shard, index), None) for index in gone]):
                # The same page again, as it is then: to begin anew may cost hours.
                yield True
                continue
            for index, location in page.places:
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
        note_first_place(self._store, shard, memory, known, min(first, applied + 1))

    def _state(self, shard: int) -> Generator[bool, None, State]:
        """Return a shard's state once the store has all of it: what it does not need then it will not after a crash.

        The present one counts until the record that begins another is durable: on a full disk only what goes here may
        make room for that.
        """
        while not (state := self._states[shard]).flush_writes():
            yield False
        if state.generation != self._log.durable(shard).base.generation:
            raise _Switched
        return state

    # What may go

    def _drop_prefixes(self, numbers: list[int], survey: _Survey) -> None:
        """Let Raft forget what lies in files that neither a start nor a follower within bounds will read again."""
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
        """Return the oldest file that is kept whole for Raft."""
        kept, until = 0, self._log.flushes.start_segment
        for number in reversed(numbers):
            if kept >= self.kept_bytes:
                return min(until, number + 1)
            kept += self._log.segments.room(number)
        return min(until, numbers[0] if numbers else until)

    def _choose(self, numbers: list[int], survey: _Survey) -> int:
        """Return up to which file all may go, 0 if none."""
        limit = min(survey.start_segment, survey.raft_first)
        least_share = CARRY_SHARE_PRESSED if self.is_pressed else CARRY_SHARE_SHORT if self.is_short else 0
        share = max(self._carry_share, least_share)
        # Copies go into the newest file first, whose room the disk counts as taken.
        free_bytes = max(self.free_bytes + self._log.flushes.reserved_bytes, 0)
        live_max = max(min(free_bytes // FREE_SHARE, COPIED_BYTES_MAX) - self._held_bytes(), 0)
        chosen = size = live = 0
        for number in numbers:
            if number >= limit or number not in survey.window:
                break
            size += self._log.segments.room(number)
            live += survey.live_bytes.get(number, 0)
            if live <= min(share * size, live_max):
                chosen = number
        return chosen

    def _held_bytes(self) -> int:
        """Return how much was copied out of files that were given up and are still there."""
        first = self._log.segments.numbers()[0]
        while self._given_up and self._given_up[0][0] < first:
            self._carried_before = self._given_up.popleft()[1]
        return self.carried_bytes - self._carried_before if self._given_up else 0

    # Carrying forward

    def _carry(self, entries: list[tuple[int, int, Location]]) -> Iterator[bool]:
        """Copy what is needed; each batch of copies is synced before the store is told."""
        self.damaged_segment = 0
        damaged = 0
        copies: list[tuple[BodyCopy, Location]] = []
        copied_bytes = 0
        for shard, index, location in entries:
            state = yield from self._state(shard)
            if not lookup.is_body_needed(state.view, index):
                # Since the look at it; the store has the state that says so.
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
            self.carried_bytes += len(body)
            self.free_bytes -= len(body)
            copied_bytes += len(body)
            if copied_bytes >= COPIES_BYTES_MAX or len(copies) >= COPIES_MAX:
                yield from self._point_at(copies)
                copies, copied_bytes = [], 0
        yield from self._point_at(copies)

    def doubt_damage(self) -> None:
        """Read one damaged body again in the next pass: the disk may only have had a bad moment."""
        if self._damaged:
            del self._damaged[next(iter(self._damaged))]

    def _body(self, shard: int, index: int, location: Location) -> Generator[bool, None, tuple[int, bytes] | None]:
        """Return where in the entry's payload the bytes held begin, and these; None: they are damaged.

        That is found out once, until `doubt_damage`: a disk that goes bad may hold the loop for half a minute.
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

    def _point_at(self, copies: list[tuple[BodyCopy, Location]]) -> Iterator[bool]:
        """Wait for the copies to be durable, then tell the store where the bytes are now."""
        while any(copy.round > self._log.round_synced for copy, _ in copies):
            yield False
        pairs: list[Pair] = [copy.pair() for copy, location in copies if self._is_at(copy.shard, copy.index, location)]
        while pairs and not self._store.write(pairs):
            yield False

    def _is_at(self, shard: int, index: int, location: Location) -> bool:
        """Whether the store still says that an entry's bytes are there: a repair, or another snapshot, may differ."""
        value = self._store.get(location_key(shard, index))
        return value is not None and decode_location(value) == location
