"""Segment compaction: copies the live bodies of mostly dead segments to the log's tail, then releases those segments.

- Raft state is never removed here. A segment is eligible only if all its entries are at or below their shards' durable
  bases.
- A location in the store is deleted only if its entry is at or below the durable base and a state already in the store
  no longer refers to it.
- A segment is released (`Flushes.release`) only when no location points to it. It is deleted after the next flush.
- Copying must be worthwhile. A segment is compacted if its live bytes are at most `live_share_max` of its size. The
  threshold rises as free space falls. An erasure compacts every segment.
- Older versions cannot read a log with gaps or sparse copies. Until the store's format keeps them out, only the oldest
  segments are compacted, and entries are copied whole.
- A pass copies at most half of the free space. It frees nothing until its last copy, so a pass that ran out of space
  would never finish. While released segments remain on disk, all passes share that one budget: a pin may last for
  hours, and the copies would fill the disk.
- A pass starts at the first location found by the previous pass, so the deleted prefix is never rescanned.
- A pass reads every other location once. Marking and copying then read only where it has found their segments.

`step` runs the work in small slices. An interrupted pass is harmless, because the next one rereads everything from the
store.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import takewhile

from tallymq.raftlog.apply.state_format import SPARSE_LOG_FORMAT, format_of
from tallymq.raftlog.maintenance.copying import Copier
from tallymq.raftlog.maintenance.entry_locations import (
    IndexSpan,
    State,
    Switched,
    first_location,
    last_location,
    note_first_location,
    read_page,
    settle,
    stored_applied,
)
from tallymq.raftlog.maintenance.mark_schedule import MarkSchedule
from tallymq.raftlog.maintenance.marking import Marker
from tallymq.raftlog.maintenance.segment_choice import Usage, emptiest, oldest
from tallymq.raftlog.storage.keys import INDEX_MAX, location_key
from tallymq.raftlog.storage.locations import Location
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.records import HEADER_BYTES
from tallymq.raftlog.wal.recovery import FIRST_ALLOCATION_BYTES

FREE_SHARE = 2
"""The copies of one pass use at most the free space divided by this."""
COPIED_BYTES_MAX = 4 << 30
"""Most bytes copied in one pass. No space is freed until the last copy."""
LIVE_SHARE_SHORT = 0.5
"""Minimum `live_share_max` while the disk is filling up: one byte is written per byte freed."""
LIVE_SHARE_BLOCKED = 0.9
"""Minimum `live_share_max` while work is blocked on space: nine bytes are written per byte freed."""
MARKED_ENTRY_BYTES_MIN = 512
"""Sparse copies gain little in a segment whose live entries are smaller than this on average."""


@dataclass(slots=True)
class _Survey:
    """The result of scanning the locations: the usage of the old segments, oldest first, and what Raft needs."""

    segments: dict[int, Usage]
    pages: int = 0
    raft_first: int = INDEX_MAX
    raft_last: dict[tuple[int, int], int] = field(default_factory=dict)

    def keep(self, location: Location) -> None:
        """Record an entry at or below the base whose body is needed."""
        if (usage := self.segments.get(location.segment)) is not None:
            usage.live_bytes += HEADER_BYTES + location.length
            usage.entries += 1

    def note_page(self, shard: int, span: IndexSpan, numbers: set[int]) -> None:
        """Record the segments to which a page's remaining locations point."""
        for number in numbers & self.segments.keys():
            self.segments[number].add_span(shard, span)

    def keep_for_raft(self, shard: int, index: int, location: Location) -> None:
        """Record an entry above the base."""
        self.raft_first = min(self.raft_first, location.segment)
        self.raft_last[shard, location.segment] = index


class Reclaiming:
    """Segment compaction for one node.

    Args:
        live_share_max: The largest live fraction, from 0 to 1, at which a segment is compacted.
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
        self.copier = Copier(log, store, states)
        self._marking = MarkSchedule()
        self.is_short = False
        """Whether the disk is filling up."""
        self.is_blocked = False
        """Whether work is blocked on free space."""
        self.is_nearly_full = False
        """Whether health and the alerts ask the operator to free space."""
        self.is_full = False
        """Whether the node rejects messages for lack of space."""
        self.free_bytes = 1 << 62
        """Free space at the last measurement."""
        # The bytes that were copied out of each released segment that may still exist.
        self._held_bytes: dict[int, int] = {}
        self._is_erasure_due = False
        self.erase_before = 0
        """The last erasure covers the segments before this one."""
        self._lacks_space = False

    @property
    def is_urgent(self) -> bool:
        """Whether producers or an operator are waiting for compaction."""
        is_erasing = self._is_erasure_due or self._log.flushes.first_segment < self.erase_before
        return self.is_full or self.is_nearly_full or is_erasing

    @property
    def _is_thorough(self) -> bool:
        """Whether marking skips no pass, and drops the bodies that only decided transactions refer to."""
        return self.is_short or self.is_urgent

    @property
    def has_work(self) -> bool:
        """Whether the next pass should follow at once, even if the last one has released nothing."""
        return self._marking.has_work(is_urgent=self._is_thorough)

    def step(self) -> bool | None:
        """Run one slice. Return True to continue at once, False to continue after a group commit, None when done."""
        if self._pass is None:
            self._pass = self._run()
        try:
            return next(self._pass)
        except Switched, StopIteration:
            self._pass = None
            return None

    def _run(self) -> Iterator[bool]:
        may_be_sparse = format_of(self._store) >= SPARSE_LOG_FORMAT
        if self._is_erasure_due and may_be_sparse:
            yield from self._begin_erasure()
        survey = _Survey(self._old_segments())
        for shard in sorted(self._states):
            yield from self._scan_shard(shard, survey)
        self._drop_prefixes(self._log.flushes.unreleased(), survey)
        eligible = {number: usage for number, usage in survey.segments.items() if number < survey.raft_first}
        if may_be_sparse:
            yield from self._compact_anywhere(eligible, survey.pages)
        else:
            yield from self._compact_prefix(eligible)

    # Erasure

    def erase(self) -> None:
        """Have the next passes remove every batch that is dead by now from the log."""
        self._is_erasure_due = True

    @property
    def unerased_bytes(self) -> int:
        """The size of the segments that the last erasure has yet to delete. It is 0 only if there are none."""
        segments = self._log.segments
        old = [number for number in segments.numbers() if self._is_erasure_due or number < self.erase_before]
        return sum([max(segments.length_or_zero(number), 1) for number in old])

    @property
    def obstacle(self) -> str:
        """What keeps an erasure from deleting segments, or ""."""
        if self.copier.damaged_segments:
            return "the repair of a damaged message"
        if self._log.flushes.pins:
            return "a backup, or the rebuilding of a replica"
        cannot_begin = self._is_erasure_due and not self._may_roll()
        return "free disk space" if cannot_begin or self._lacks_space or self._log.is_full else ""

    def _may_roll(self) -> bool:
        """Return whether the disk can replace the newest segment's preallocated space, which a roll abandons."""
        return self._log.segments.free_bytes() >= self._log.flushes.reserved_bytes + FIRST_ALLOCATION_BYTES

    def _begin_erasure(self) -> Iterator[bool]:
        """Start a new segment. Everything that is copied there from the earlier ones is marked after this point."""
        # The open group commit may have whole copies, and a stalled store may lack deletions.
        group_commit = self._log.open_group_commit
        while (self._log.open_bytes and self._log.open_group_commit == group_commit) or not self._is_stored():
            if self._log.is_full:
                # Only this pass can free space.
                return
            yield False
        if not self._may_roll():
            return
        self._is_erasure_due = False
        self._marking.reset()
        self.copier.unerased_records.clear()
        self.erase_before = self._log.roll()
        while self.erase_before not in self._log.segments and not self._log.is_full:
            self._log.seal()
            yield False

    def _is_stored(self) -> bool:
        return all(state.flush_writes() for state in self._states.values())

    # Scanning locations

    def _old_segments(self) -> dict[int, Usage]:
        """Return the segments to which no new location can point, so that a scan finds all that they hold."""
        log = self._log
        copied_into = self.copier.copied_into
        limit = min([log.flushes.start_segment, *log.segments_with_pending_copies()])
        numbers = [number for number in log.flushes.unreleased() if number < limit]
        return {number: Usage(log.segments.length_or_zero(number), copied_into[number]) for number in numbers}

    def _scan_shard(self, shard: int, survey: _Survey) -> Iterator[bool]:
        """Classify a shard's locations as needed by Raft or by the state, and delete the rest."""
        state = self._states[shard]
        generation = state.generation
        yield from settle(self._log, shard, state, generation)
        storage_id = self._log.durable(shard).storage_id
        applied = stored_applied(self._store, shard, generation)
        known = first_location(self._store, shard, storage_id)
        after, first = known - 1, INDEX_MAX
        is_last = False
        while not is_last:
            yield from settle(self._log, shard, state, generation)
            survey.pages += 1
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
            numbers = set()
            for index, location in page.locations:
                if index > base_index:
                    survey.keep_for_raft(shard, index, location)
                elif index in page.needed:
                    survey.keep(location)
                else:
                    continue
                first = min(first, index)
                numbers.add(location.segment)
            survey.note_page(shard, IndexSpan(after, page.until), numbers)
            first = min(first, min(page.needed, default=INDEX_MAX))
            after, is_last = page.until, page.is_last
            yield True
        note_first_location(self._store, shard, storage_id, known, min(first, applied + 1))

    # Compacting the Raft logs

    def _drop_prefixes(self, numbers: list[int], survey: _Survey) -> None:
        """Compact the Raft logs past segments that neither recovery nor a follower within the lag limit will read."""
        until = max(self._kept_from(numbers), min(self.erase_before, self._log.flushes.start_segment))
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

    # Compacting segments

    def _compact_prefix(self, eligible: Mapping[int, Usage]) -> Iterator[bool]:
        chosen = oldest(eligible, self._share(), self._budget())
        used = {number: eligible[number] for number in chosen if eligible[number].entries}
        kept = yield from self.copier.empty(used, self._marking.marks, 0)
        self._release({number: eligible[number] for number in takewhile(lambda number: number not in kept, chosen)})

    def _compact_anywhere(self, eligible: Mapping[int, Usage], slices: int) -> Iterator[bool]:
        dead = {number: usage for number, usage in eligible.items() if not usage.entries}
        self._release(dead)
        if dead and self.is_full:
            # That may be enough, and copies would take the last space that the flush needs.
            return
        used = {number: usage for number, usage in eligible.items() if usage.entries}
        marker = Marker(self._log, self._store, self._states, keeps_decided=not self._is_thorough)
        candidates = {number: usage for number, usage in used.items() if self._needs_marks(number, usage)}
        yield from self._marking.advance(candidates, marker, slices, is_urgent=self._is_thorough)
        marks = self._marking.marks
        for number in marks.live_bytes.keys() & used.keys():
            used[number].live_bytes = min(used[number].live_bytes, marks.live_bytes[number])
        chosen = self._choose(used)
        kept = yield from self.copier.empty({number: used[number] for number in chosen}, marks, self.erase_before)
        self._marking.note_chosen(chosen)
        self._release({number: used[number] for number in chosen if number not in kept})

    def _needs_marks(self, number: int, usage: Usage) -> bool:
        needs_space = self.is_full or self.is_nearly_full
        return number < self.erase_before or needs_space or usage.entry_bytes >= MARKED_ENTRY_BYTES_MIN

    def _choose(self, used: Mapping[int, Usage]) -> list[int]:
        """Return the segments to copy in this pass."""
        share = self._share()
        budget = self._budget()
        marked = self._marking.marks.live_bytes
        later = {each: usage for each, usage in used.items() if each >= self.erase_before}
        chosen = emptiest({each: usage for each, usage in later.items() if usage.is_worthwhile(share)}, budget)
        budget -= sum([used[number].live_bytes for number in chosen])
        to_erase = {each: usage for each, usage in used.items() if each < self.erase_before and each in marked}
        erased = emptiest(to_erase, budget)
        self._lacks_space = bool(to_erase) and not erased and not self._held_bytes
        return chosen + erased

    def _share(self) -> float:
        least_share = LIVE_SHARE_BLOCKED if self.is_blocked else LIVE_SHARE_SHORT if self.is_short else 0
        return max(self._live_share_max, least_share)

    def _budget(self) -> int:
        """Return the most bytes that this pass may copy."""
        if self._log.is_full:
            # The pass would wait for its copies for ever, and never find the segments that die meanwhile.
            return 0
        segments = self._log.segments
        self._held_bytes = {number: size for number, size in self._held_bytes.items() if number in segments}
        # Copies first fill the newest segment's preallocated space, which the disk counts as used.
        free_bytes = self.free_bytes + self._log.flushes.reserved_bytes
        return max(min(free_bytes // FREE_SHARE, COPIED_BYTES_MAX) - sum(self._held_bytes.values()), 0)

    def _release(self, segments: Mapping[int, Usage]) -> None:
        self._log.flushes.release(segments)
        for number, usage in segments.items():
            self._held_bytes[number] = usage.live_bytes
            del self.copier.copied_into[number]
