"""The mark phase of compaction: finds the live batches of the entries in some segments.

The state counts references per entry, so only a scan of the whole state can tell which batches they refer to.

- A shard is scanned in one snapshot of the store. The result stays valid for that generation of its state, because a
  batch without a reference never gets one again. The store recovers to a prefix of its writes, so a location that rests
  on the result cannot survive a crash without the state that was scanned.
- An entry gets a result only if the scan has found exactly as many references as the state has counted. So a kind of
  reference that the scan does not know keeps its entry whole.
"""

from array import array
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field

from tallymq.raftlog.errors import TooManyTombstones
from tallymq.raftlog.maintenance.entry_locations import State, read_pages
from tallymq.raftlog.maintenance.segment_choice import Usage, spans_of
from tallymq.raftlog.storage.keys import state_range_end
from tallymq.raftlog.storage.locations import Location
from tallymq.raftlog.storage.snapshot_view import SnapshotView
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.records import HEADER_BYTES
from tallymq.raftlog.wal.sparse import Span, sparse_bytes
from tallymq.txn.model import bits
from tallymq.txn.model.types import Reference
from tallymq.txn.queries.references import PAGE, reference_count, reference_pages

REFERENCES_MAX = 1 << 20
"""Most references that one scan tracks, unless a single segment has more. Most take 8 bytes."""
TOMBSTONES_MAX = 500_000
"""Most consecutive tombstones skipped at once, which blocks the event loop for about 80 ms."""

_SPAN_BASE = 1 << 32
"""A span is packed as `start * _SPAN_BASE + length`, so packed spans sort by their start."""


@dataclass(slots=True)
class LiveBatches:
    """The live batches of one entry. A span is packed into one number, because there may be a million."""

    references: int = 0
    """How many references to the entry the scan has found, including those that keep no batch."""
    _whole: array[int] = field(default_factory=lambda: array("Q"))
    """The spans of the batches of which one reference needs every record. A span may occur several times."""
    _dead_bits: dict[int, int] = field(default_factory=dict)
    """By span, the records that no partial reference needs. They are live anyway if the span is in `_whole` too."""
    _topics: dict[int, str] = field(default_factory=dict)
    """The topic of each span in `_dead_bits`, so that an erasure can name the topics in which it leaves messages."""

    def add(self, reference: Reference, records: int, topic: str) -> None:
        """Mark a batch as live, because of the records with these bits."""
        span = reference.start * _SPAN_BASE + reference.length
        if dead := bits.full(reference.count) & ~records:
            # Several references may share a batch. A record is dead only if none of them needs it.
            self._dead_bits[span] = self._dead_bits.get(span, dead) & dead
            self._topics[span] = topic
        else:
            self._whole.append(span)

    @property
    def spans(self) -> list[Span]:
        """The live batches, in order."""
        return [divmod(span, _SPAN_BASE) for span in sorted({*self._whole, *self._dead_bits})]

    @property
    def dead_records(self) -> Counter[str]:
        """The number of dead records in the live batches, for each topic that has any."""
        dead = Counter[str]()
        for span in self._dead_bits.keys() - self._whole:
            if self._dead_bits[span]:
                dead[self._topics[span]] += self._dead_bits[span].bit_count()
        return dead


@dataclass(slots=True)
class Marks:
    """The result of a scan.

    Attributes:
        live_bytes: For each scanned segment, the size that the copies of its entries would have.
        entries: By shard, state generation and index.
    """

    live_bytes: dict[int, int] = field(default_factory=dict)
    entries: dict[tuple[int, int, int], LiveBatches] = field(default_factory=dict)


class Marker:
    """Runs one scan. Unless `keeps_decided`, a decided half batch does not keep its body, which only lookups read."""

    def __init__(self, log: NodeLog, store: Store, states: Mapping[int, State], *, keeps_decided: bool) -> None:
        self._log = log
        self._store = store
        self._states = states
        self._keeps_decided = keeps_decided
        self._marks = Marks()

    def run(self, segments: Mapping[int, Usage]) -> Generator[bool, None, Marks]:
        """Mark as many of the first segments as the limit allows. Yield wherever the caller may pause."""
        # The entries in these segments, by shard and index.
        locations = defaultdict[int, dict[int, Location]](dict)
        # Both count by segment. An entry counts whole until `_mark_shard` has found what a copy can leave out.
        references = Counter(dict.fromkeys(segments, 0))
        live_bytes = Counter[int]()
        for shard, state in sorted(self._states.items()):
            for page in read_pages(self._store, self._log, shard, state, spans_of(segments.values(), shard)):
                for index, location in page.locations:
                    if location.segment in references:
                        locations[shard][index] = location
                        references[location.segment] += reference_count(state.view, index)
                        live_bytes[location.segment] += HEADER_BYTES + location.length
                yield True
        # Drop the last segments until the marks fit into memory. One always stays, or it could never be compacted.
        while len(references) > 1 and references.total() > REFERENCES_MAX:
            references.popitem()
        self._marks.live_bytes = {number: live_bytes[number] for number in references}
        for shard, found in locations.items():
            # If the scan gives up, the shard's entries stay whole. The store soon compacts so many tombstones, and a
            # later scan then succeeds.
            with suppress(TooManyTombstones):
                yield from self._mark_shard(shard, found)
        return self._marks

    def _mark_shard(self, shard: int, locations: Mapping[int, Location]) -> Iterator[bool]:
        """Add the live batches of a shard's entries to the marks, and deduct the dead ones from `live_bytes`."""
        generation = self._states[shard].generation
        live_bytes = self._marks.live_bytes
        entries = defaultdict[int, LiveBatches](LiveBatches)
        with closing(self._store.snapshot(state_range_end(shard, generation), TOMBSTONES_MAX)) as reader:
            view = SnapshotView(reader, shard, generation)
            for page in reference_pages(view):
                for reference, records, topic in page:
                    location = locations.get(reference.index)
                    # `locations` still has the entries of the segments that `run` has dropped.
                    if location is None or location.segment not in live_bytes:
                        continue
                    entry = entries[reference.index]
                    entry.references += 1
                    if records:
                        entry.add(reference, records, topic)
                    elif self._keeps_decided:
                        # Only a decided half batch needs no record.
                        entry.add(reference, bits.full(reference.count), topic)
                yield True
            work = 0
            for index, entry in entries.items():
                if entry.references == reference_count(view, index):
                    self._marks.entries[shard, generation, index] = entry
                    location = locations[index]
                    # A sparse copy also stores the list of its spans, so it may save nothing.
                    saved_bytes = max(location.length - sparse_bytes(entry.spans), 0)
                    live_bytes[location.segment] -= saved_bytes
                # Sorting an entry's spans takes time for each reference, so those are what a slice counts.
                work += entry.references
                if work >= PAGE:
                    work = 0
                    yield True
