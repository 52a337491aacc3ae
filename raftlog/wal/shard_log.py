"""The in-memory log state of one shard: term, vote, base and the newest entries.

Unapplied and recently applied entries are indexed in arrays at about 50 bytes each, so a long tail after a restart
stays small. Payloads are cached only for entries appended since startup, and only until they are applied.
"""

from array import array
from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from tallymq.raftlog.storage.locations import Location
from tallymq.raftlog.wal.payloads import Base, Position

# Applied entries whose location stays cached. Consumers mostly read recent entries, which saves store lookups.
_APPLIED_KEPT = 1024


@dataclass(frozen=True, slots=True)
class ShardLogState:
    """A shard's hard state, base (the index and term before `first_index`) and last entry."""

    term: int
    voted_for: str
    base_index: int
    base_term: int
    first_index: int
    last_index: int
    last_term: int
    generation: int
    configuration: bytes
    storage_id: int = 0


class ShardMetadata(NamedTuple):
    """A shard's term, vote, base and storage ID."""

    term: int
    voted_for: str
    base: Base
    storage_id: int


class ShardLog:
    """One shard's log in memory. Appends must be contiguous, and an index that is not held raises IndexError."""

    def __init__(self) -> None:
        self.term = 0
        self.voted_for = ""
        self.base = Base()
        # The storage ID: 0 until the shard first loses durable state on this node, then random after each loss.
        self.storage_id = 0
        self.applied = 0
        self.payload_bytes = 0
        # The last entry's index or, if no entry is held, the base or applied index. This is a plain attribute because
        # it is read many times per message.
        self.last_index = 0
        self._first = 1
        self._term_before = 0
        self._terms = array("Q")
        self._segments = array("Q")
        self._offsets = array("Q")
        self._lengths = array("Q")
        self._group_commits = array("Q")
        self._payloads: dict[int, bytes] = {}
        self._durable = ShardMetadata(0, "", Base(), 0)
        # The metadata after each change that is not durable yet, with the group commit of that change.
        self._unsynced: list[tuple[int, ShardMetadata]] = []

    @property
    def first(self) -> int:
        """The first index held in memory. Older entries are located through the store."""
        return self._first

    @property
    def last_term(self) -> int:
        """The last entry's term."""
        return self._terms[-1] if self._terms else self._term_before

    def state(self) -> ShardLogState:
        """Return the state that Raft needs."""
        return ShardLogState(
            term=self.term,
            voted_for=self.voted_for,
            base_index=self.base.index,
            base_term=self.base.term,
            first_index=self.base.index + 1,
            last_index=self.last_index,
            last_term=self.last_term,
            generation=self.base.generation,
            configuration=self.base.configuration,
            storage_id=self.storage_id,
        )

    def holds(self, index: int) -> bool:
        """Return whether the entry is indexed in memory."""
        return self._first <= index <= self.last_index

    def start_after(self, index: int, term: int) -> None:
        """Drop all entries. The next entry will be `index` + 1."""
        self._first, self._term_before, self.last_index = index + 1, term, index
        for column in self._columns():
            del column[:]
        self._payloads.clear()
        self.payload_bytes = 0

    def set_term_before(self, term: int) -> None:
        """Set the term of the entry that precedes the first one held."""
        self._term_before = term

    def append(self, term: int, location: Location | None, group_commit: int, length: int) -> int:
        """Add an entry and return its index. `location` is None until the entry is written."""
        self._terms.append(term)
        self._segments.append(location.segment if location else 0)
        self._offsets.append(location.offset if location else 0)
        self._lengths.append(length)
        self._group_commits.append(group_commit)
        self.last_index += 1
        return self.last_index

    def hold_payload(self, index: int, payload: bytes) -> None:
        """Keep the payload of an entry until it is applied."""
        self._payloads[index] = payload
        self.payload_bytes += len(payload)

    def set_position(self, index: int, position: Position) -> None:
        """Record where an entry was written. Ignored if the entry has since been truncated."""
        if self.holds(index):
            at = index - self._first
            self._segments[at], self._offsets[at] = position

    def move(self, index: int, position: Position, group_commit: int) -> None:
        """Point a held entry to its copy in a later group commit."""
        self.set_position(index, position)
        self._group_commits[index - self._first] = group_commit

    def truncate(self, from_index: int) -> None:
        """Drop all entries from `from_index` on."""
        at = self._at(from_index)
        for index in range(from_index, self.last_index + 1):
            self._drop_payload(index)
        for column in self._columns():
            del column[at:]
        self.last_index = from_index - 1

    def note_applied(self, index: int) -> None:
        """Free the payloads through `index`. The effects and locations of these entries must be in the store."""
        # Skip the loop at startup: no payload is cached, and the base may be millions of entries back.
        for done in range(self.applied + 1, index + 1) if self._payloads else ():
            self._drop_payload(done)
        self.applied = max(self.applied, index)
        surplus = self.applied - self._first + 1 - _APPLIED_KEPT
        if surplus > _APPLIED_KEPT:
            self._drop_first(surplus)

    def drop_through(self, index: int) -> None:
        """Drop the entries through `index`, which must be held."""
        self._drop_first(self._at(index) + 1)

    def _drop_first(self, count: int) -> None:
        self._term_before = self._terms[count - 1]
        self._first += count
        for column in self._columns():
            del column[:count]

    def _drop_payload(self, index: int) -> None:
        self.payload_bytes -= len(self._payloads.pop(index, b""))

    def _columns(self) -> tuple[array[int], ...]:
        return (self._terms, self._segments, self._offsets, self._lengths, self._group_commits)

    def term_of(self, index: int) -> int:
        """Return the term of a held entry."""
        return self._terms[self._at(index)]

    def group_commit_of(self, index: int) -> int:
        """Return the group commit of a held entry."""
        return self._group_commits[self._at(index)]

    def length_of(self, index: int) -> int:
        """Return the payload size of a held entry."""
        return self._lengths[self._at(index)]

    @property
    def waiting_bytes(self) -> int:
        """Total payload size of the unapplied entries."""
        return sum(self._lengths[max(self.applied + 1 - self._first, 0) :])

    def location_of(self, index: int) -> Location | None:
        """Return the location of a held entry, or None if it is not written yet."""
        at = self._at(index)
        if not self._segments[at]:
            return None
        return Location(self._segments[at], self._offsets[at], self._lengths[at], self._terms[at])

    def payload_of(self, index: int) -> bytes | None:
        """Return a cached payload, or None."""
        return self._payloads.get(index)

    def _at(self, index: int) -> int:
        if not self._first <= index <= self.last_index:
            raise IndexError(f"entry {index} is outside {self._first} to {self.last_index}")
        return index - self._first

    def set_hard_state(self, term: int, voted_for: str, group_commit: int) -> None:
        """Set the term and vote. They are durable once `group_commit` is synced, or at once if it is 0."""
        self.term, self.voted_for = term, voted_for
        self._note_metadata(group_commit)

    def set_base(self, base: Base, group_commit: int) -> None:
        """Start the log after `base`. This is durable once `group_commit` is synced, or at once if it is 0.

        Later entries are kept only if the entry at the base has the base's term.
        """
        if self.holds(base.index) and self.term_of(base.index) == base.term:
            for index in range(self._first, base.index + 1):
                self._drop_payload(index)
            self.drop_through(base.index)
        else:
            self.start_after(base.index, base.term)
        self.base = base
        self.applied = base.index
        self._note_metadata(group_commit)

    def reset(self, base: Base, storage_id: int, group_commit: int) -> None:
        """Discard all entries and restart after `base`, which is applied, under a new storage ID."""
        self.start_after(base.index, base.term)
        self.base, self.storage_id = base, storage_id
        self.applied = base.index
        self._note_metadata(group_commit)

    def raise_base(self, base: Base, group_commit: int) -> None:
        """Advance the base to an entry of this log and keep later entries. `group_commit` is as in `set_base`."""
        if self.holds(base.index):
            self.drop_through(base.index)
        self.base = base
        self._note_metadata(group_commit)

    def _note_metadata(self, group_commit: int) -> None:
        metadata = ShardMetadata(self.term, self.voted_for, self.base, self.storage_id)
        if group_commit:
            self._unsynced.append((group_commit, metadata))
        else:
            self._durable = metadata

    def note_synced(self, group_commit: int) -> None:
        """Record that everything through `group_commit` is durable."""
        while self._unsynced and self._unsynced[0][0] <= group_commit:
            self._durable = self._unsynced.pop(0)[1]

    @property
    def durable(self) -> ShardMetadata:
        """The term, vote, base and storage ID known to be durable."""
        return self._durable


def count_shards(shards: Mapping[int, ShardLog]) -> int:
    """Return one more than the highest shard that has ever written to the log."""
    return max([shard for shard, log in shards.items() if log.last_index or log.term or log.storage_id], default=-1) + 1
