"""Pages through a shard's entry locations in the store, and finds the bodies that the state still needs.

- The work per page is bounded however many locations were deleted. Each index has one key, so bounding the index range
  bounds the tombstones that the store must skip.
- The deleted prefix is never rescanned. Below `first_location` there is no location and no needed body, now or later,
  because an unneeded body never becomes needed again and later entries have higher indexes.
- `first_location` is valid only for the storage ID it was recorded under. A discarded replica restarts from the first
  entry under a new ID. A new ID after damage invalidates it too: damage keeps all locations, but may have hit a later
  replica than the one it was recorded for.
"""

import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from tallymq.raftlog.storage.keys import (
    INDEX_MAX,
    applied_key,
    decode_applied,
    decode_index,
    encode_index,
    first_location_key,
    location_index,
    location_range,
)
from tallymq.raftlog.storage.locations import Location, decode_location
from tallymq.raftlog.storage.store import Store, StoreReader
from tallymq.raftlog.wal.log import NodeLog
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup

PAGE = 256
"""Most locations in one page, about a millisecond of work."""
SPAN = 2_048
"""Most indexes in one page. The store skips this many tombstones in two milliseconds."""
PART = 8
"""A sample represents its distance from the end divided by this, so samples are sparse for old entries."""
PROBED = 16
"""Indexes per sample. 100 million entries need about 130 samples of 0.1 ms each.

With mixed body sizes, the estimate may be off by 25%.
"""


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


class Switched(Exception):
    """A shard's state generation is being switched, which ends a compaction pass."""


class IndexSpan(NamedTuple):
    """The indexes above `after`, through `until`."""

    after: int
    until: int


@dataclass(frozen=True, slots=True)
class Page:
    """The locations of entries through `until`, and the indexes whose bodies are needed, with or without a location."""

    until: int
    locations: tuple[tuple[int, Location], ...]
    needed: frozenset[int]

    @property
    def is_last(self) -> bool:
        """Whether no locations follow this page."""
        return self.until == INDEX_MAX


def read_page(store: Store, view: View, shard: int, after: int, last: int) -> Page:
    """Return the page after index `after`. `last` is the shard's last log index, beyond which locations are rare."""
    until = min(after + SPAN, last) if after < last else INDEX_MAX
    found = store.range(*location_range(shard, after + 1, until), PAGE)
    if len(found) == PAGE:
        until = location_index(found[-1][0])
    needed = lookup.needed_bodies(view, after, PAGE, until)
    if len(needed) == PAGE:
        # Needed bodies may lack a location (a snapshot's sender could not read them), so they can fill the page first.
        until = needed[-1]
    locations = [(location_index(key), decode_location(value)) for key, value in found]
    return Page(until, tuple(item for item in locations if item[0] <= until), frozenset(needed))


def read_pages(store: Store, log: NodeLog, shard: int, state: State, spans: Iterable[IndexSpan]) -> Iterator[Page]:
    """Yield the pages of a shard that cover `spans`, which may overlap. Each is read once, when it is asked for."""
    after = 0
    for span in sorted(spans):
        after = max(after, span.after)
        while after < span.until:
            page = read_page(store, state.view, shard, after, last_location(store, log, shard, state.generation))
            yield page
            after = page.until


def settle(log: NodeLog, shard: int, state: State, generation: int) -> Iterator[bool]:
    """Yield False until a shard's state is all in the store, so that a crash cannot make a dead body live again.

    Raises Switched unless `generation` is current. It is current until the record that replaces it is durable: on a
    full disk, only compaction may be able to free the space for that record.
    """
    while not state.flush_writes():
        yield False
    if not generation == state.generation == log.durable(shard).base.generation:
        raise Switched


def about_bytes(store: StoreReader, view: View, shard: int, first: int, last: int) -> Iterator[int]:
    """Yield, one sample at a time, terms that sum to the estimated size of the needed bodies in `first` to `last`.

    Most needed bodies are recent, with a few older ones still unconsumed, so sampling thins out further back. The
    newest entries of each stride represent all of it.
    """
    until = last
    while until >= first:
        stride = min(max((last - until) // PART, PROBED), until + 1 - first)
        start = until + 1 - min(stride, PROBED)
        needed = set(lookup.needed_bodies(view, start - 1, PROBED, until))
        locations = store.range(*location_range(shard, start, until), PROBED)
        probed_bytes = sum(decode_location(value).length for key, value in locations if location_index(key) in needed)
        yield probed_bytes * stride // (until + 1 - start)
        until -= stride


def first_location(store: StoreReader, shard: int, storage_id: int) -> int:
    """Return the index below which there are no locations, or 1 if it is unrecorded or unreadable.

    Pass the shard's storage ID according to its log.
    """
    value = store.get(first_location_key(shard))
    try:
        first, noted_for = (1, storage_id) if value is None else decode_index(value)
    except struct.error:
        # The value is only an optimization, and the next pass rewrites it.
        return 1
    return first if noted_for == storage_id else 1


def note_first_location(store: Store, shard: int, storage_id: int, known: int, first: int) -> None:
    """Record that there are no locations below `first`, if that is well beyond `known`.

    This write follows the deletions, so it cannot survive a crash without them. If the store is stalled, a later pass
    retries.
    """
    if first >= known + SPAN:
        store.write([(first_location_key(shard), encode_index(first, storage_id))])


def last_location(store: Store, log: NodeLog, shard: int, generation: int) -> int:
    """Return the shard's last log index, beyond which locations are rare.

    Until a reset record is durable, which a full disk can delay for long, the log reports that it is empty while the
    store still has the old locations. The stored applied index covers that case.
    """
    return max(log.shard_state(shard).last_index, stored_applied(store, shard, generation))


def stored_applied(store: Store, shard: int, generation: int) -> int:
    """Return the shard's applied index in the store. Entries applied later have higher indexes."""
    return decode_applied(store.get(applied_key(shard, generation)))
