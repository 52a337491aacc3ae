"""The unapplied entries that a reset drops from a damaged replica's log, although they are still readable.

Raft never sees these entries again, and normally the leader resends them. But if most replicas are damaged, no leader
can be elected, and `tallymqd recover` needs the entries.

- Their locations are durable in the store before the loss record is written. The loss record pins their segments.
- The entries are valid only while the replica has a storage ID that was drawn after a loss, and only if they directly
  follow its applied state. The entry that re-adds the replica is not among them. So they become invalid when that entry
  is applied, which is before their segments can be deleted.
"""

import struct
from collections.abc import Mapping
from typing import NamedTuple

from tallymq.raftlog.storage.keys import dropped_entries_key
from tallymq.raftlog.storage.locations import Location
from tallymq.raftlog.storage.store import Pair, Store, despite_stalls
from tallymq.raftlog.wal.payloads import has_lost
from tallymq.raftlog.wal.shard_log import ShardLog

_BASE = struct.Struct(">QQ")
_LOCATION = struct.Struct(">QQIQ")


class DroppedEntries(NamedTuple):
    """The locations of consecutive entries, which follow the entry with `base_index` and `base_term`."""

    base_index: int
    base_term: int
    locations: list[Location]

    @property
    def position(self) -> tuple[int, int]:
        """The term and index of the last entry."""
        return self.locations[-1].term if self.locations else self.base_term, self.base_index + len(self.locations)

    def location_of(self, index: int) -> Location:
        """Return the location of one of the entries."""
        return self.locations[index - self.base_index - 1]

    def after(self, index: int, term: int) -> DroppedEntries:
        """Return the entries that follow the given entry.

        The result is empty if that entry is not in the same history.
        """
        count = index - self.base_index
        is_held = 0 <= count <= len(self.locations)
        matches = is_held and term == (self.location_of(index).term if count else self.base_term)
        return DroppedEntries(index, term, self.locations[count:] if matches else [])


def entries_after(log: ShardLog, index: int, term: int) -> DroppedEntries:
    """Return the entries of a replayed log that follow the applied entry with this index and term."""
    # A truncation may be among the lost records, so the log may hold entries of another history.
    matches = log.holds(index + 1) and (
        log.term_of(index) == term if log.holds(index) else log.term_of(index + 1) >= term
    )
    locations = map(log.location_of, range(index + 1, log.last_index + 1)) if matches else ()
    return DroppedEntries(index, term, [location for location in locations if location is not None])


def load_dropped(store: Store, shard: int, storage_id: int, index: int, term: int) -> DroppedEntries:
    """Return the dropped entries that follow a replica's applied entry, which has this index and term."""
    value = store.get(dropped_entries_key(shard)) if has_lost(storage_id) else None
    if value is None:
        return DroppedEntries(index, term, [])
    base_index, base_term = _BASE.unpack_from(value)
    locations = [Location(*fields) for fields in _LOCATION.iter_unpack(value[_BASE.size :])]
    return DroppedEntries(base_index, base_term, locations).after(index, term)


def save_dropped(store: Store, shards: Mapping[int, ShardLog], dropped: Mapping[int, DroppedEntries]) -> None:
    """Durably record the entries that the resets of these shards will drop. This blocks.

    If an earlier reset of a shard dropped a more up-to-date log, the record of that reset is kept.
    """
    pairs: list[Pair] = []
    for shard, found in dropped.items():
        earlier = load_dropped(store, shard, shards[shard].storage_id, found.base_index, found.base_term)
        kept = found if found.position > earlier.position else earlier
        parts = [_BASE.pack(kept.base_index, kept.base_term), *(_LOCATION.pack(*each[:4]) for each in kept.locations)]
        key, value = dropped_entries_key(shard), b"".join(parts) if kept.locations else None
        if value != store.get(key):
            pairs.append((key, value))
    if pairs:
        despite_stalls(store, lambda: store.write(pairs))
        store.flush()
