"""Where the bytes of a shard's entries lie, page by page: what the store's keys say, and which of them the state needs.

Rule 1: a page is a bounded piece of work, however many places were deleted: an index has one key, so a bound of indexes
bounds the deleted keys that the store has to pass over.
Rule 2: what was deleted for good at the beginning is not passed over again: before `first_place` there is neither a
place nor a needed body, now or later. For what is not needed is never needed again, and what is applied later comes
later. Only a copy that was given up begins at the first entry again, and under another memory: what was noted for an
earlier one does not hold. Nor does it after damage: that leaves all places, but may have come to a later copy.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass

from tallymq.raftlog.storage.keys import (
    INDEX_MAX,
    applied_key,
    decode_applied,
    decode_index,
    encode_index,
    first_place_key,
    location_index,
    location_range,
)
from tallymq.raftlog.storage.locations import Location, decode_location
from tallymq.raftlog.storage.store import Store, StoreReader
from tallymq.raftlog.wal.log import NodeLog
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup

PAGE = 256
"""Places in one page at most: about a millisecond."""
SPAN = 2_048
"""Indexes in one page at most: to pass over so many deleted keys takes the store two milliseconds."""
PART = 8
"""A run of indexes that is looked at stands for this part of the way from it to the end: far back they are few."""
PROBED = 16
"""Indexes in such a run. There are some 130 runs for a hundred million entries, each read in a tenth of a millisecond.
With mixed lengths what they tell may be a quarter wrong."""


@dataclass(frozen=True, slots=True)
class Page:
    """All places of entries up to `until`, and which entries up to there are needed, with or without a place."""

    until: int
    places: tuple[tuple[int, Location], ...]
    needed: frozenset[int]

    @property
    def is_last(self) -> bool:
        """Whether there are no places behind it."""
        return self.until == INDEX_MAX


def look(store: Store, view: View, shard: int, after: int, last: int) -> Page:
    """Return the places after an entry. `last` is the last entry of the shard's log, behind which few have a place."""
    until = min(after + SPAN, last) if after < last else INDEX_MAX
    found = store.range(*location_range(shard, after + 1, until), PAGE)
    if len(found) == PAGE:
        until = location_index(found[-1][0])
    needed = lookup.needed_bodies(view, after, PAGE, until)
    if len(needed) == PAGE:
        # A needed body may have no place here (a snapshot whose sender could not read it): then these reach less far.
        until = needed[-1]
    places = [(location_index(key), decode_location(value)) for key, value in found]
    return Page(until, tuple(item for item in places if item[0] <= until), frozenset(needed))


def about_bytes(store: StoreReader, view: View, shard: int, first: int, last: int) -> Iterator[int]:
    """Yield what adds up to about how many bytes the needed entries from `first` to `last` have, a run at a time.

    Mostly the last ones are needed, and of those before them a few that somebody has not done with: the further back,
    the less is looked at. Of each part the newest entries stand for all.
    """
    until = last
    while until >= first:
        stride = min(max((last - until) // PART, PROBED), until + 1 - first)
        start = until + 1 - min(stride, PROBED)
        needed = set(lookup.needed_bodies(view, start - 1, PROBED, until))
        places = store.range(*location_range(shard, start, until), PROBED)
        probed_bytes = sum(decode_location(value).length for key, value in places if location_index(key) in needed)
        yield probed_bytes * stride // (until + 1 - start)
        until -= stride


def first_place(store: StoreReader, shard: int, memory: int) -> int:
    """Return the entry before which there are no places; 1 where that was never noted, or cannot be read.

    `memory`: the shard's, by its log.
    """
    value = store.get(first_place_key(shard))
    try:
        first, noted_for = (1, memory) if value is None else decode_index(value)
    except struct.error:
        # It saves work, and nothing else: the next pass notes it again.
        return 1
    return first if noted_for == memory else 1


def note_first_place(store: Store, shard: int, memory: int, known: int, first: int) -> None:
    """Note that there are none before `first`, if that is much further than `known`.

    In the store this comes after what deleted them, also in a crash. A stalled one refuses it: then another time.
    """
    if first >= known + SPAN:
        store.write([(first_place_key(shard), encode_index(first, memory))])


def last_place(store: Store, log: NodeLog, shard: int, generation: int) -> int:
    """Return the last entry of a shard's log, behind which few have a place.

    While the record that begins a log anew is not durable, which a full disk may put off for long, that log says that
    it is empty; the places are still those of the former one.
    """
    return max(log.shard_state(shard).last_index, stored_applied(store, shard, generation))


def stored_applied(store: Store, shard: int, generation: int) -> int:
    """Return up to which entry the store has a shard's state: none that is applied later lies before that."""
    return decode_applied(store.get(applied_key(shard, generation)))
