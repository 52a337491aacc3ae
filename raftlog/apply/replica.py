"""A shard's local state: applies committed entries, writes their effects to the store and serves reads.

It replaces pysyncobj's apply step.

- An entry's effects, the applied index and the entry's log location are written atomically, so a restart neither
  repeats nor loses an effect.
- A write stall in the store blocks no caller. Effects go to an in-memory overlay, where readers see them, and are
  written entry by entry when the stall ends. Applying pauses while the overlay is full. A stall lasts as long as the
  disk is slow, so the overlay can grow large, and the cost of an operation must not grow with it.
"""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Sequence

from tallymq.raftlog.apply.state_format import MORE_NODES_FORMAT, format_for, raised_to
from tallymq.raftlog.membership import is_configuration
from tallymq.raftlog.raft.messages import Payload
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.raftlog.storage.empty_ranges import EmptyRanges
from tallymq.raftlog.storage.keys import (
    INDEX_MAX,
    applied_key,
    configuration_index,
    configuration_key,
    decode_applied,
    decode_stamped,
    encode_applied,
    state_key,
)
from tallymq.raftlog.storage.store import Pair, Store
from tallymq.raftlog.transport.codec import decode_entry
from tallymq.raftlog.wal.log import NodeLog
from tallymq.txn import machine
from tallymq.txn.model.commands import RaiseVersion, StepTime
from tallymq.txn.model.keys import SEARCHED
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import Delete, Effect, Put
from tallymq.txn.model.versions import needs_more_nodes

PENDING_BYTES_MAX = 32 << 20
"""Maximum size of the overlay. It holds several group commits, enough to hide a stall of a few seconds."""

CONFIGURATIONS_PAGE = 100

FIRST_SEEKS_MAX = 1_024
"""Maximum store seeks when searching for a single key: about 10 ms of loop time."""
SEEKS_MAX = 32
"""Maximum store seeks for one page, after which the rest is read in a single scan.

A seek costs as much as skipping dozens of tombstones, and there may be thousands of cached empty ranges. A search for
the first key merges all the empty ranges before it.
"""

_ROUGH_PAIR_BYTES = 200
"""Approximate memory overhead of a key-value pair."""


class Overlay:
    """Writes not yet in the store, layered over it: each key's latest value, or None if it was deleted."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._values: dict[bytes, bytes | None] = {}
        self._keys: list[bytes] = []
        self._batches: deque[Sequence[Pair]] = deque()
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._values)

    def put(self, pairs: Sequence[Pair]) -> None:
        """Add a batch of writes. Later writes override earlier ones."""
        for key, value in pairs:
            if key not in self._values:
                insort(self._keys, key)
            self.size_bytes += len(key) + len(value or b"") + _ROUGH_PAIR_BYTES
            self._values[key] = value
        self._batches.append(pairs)

    def write(self) -> bool:
        """Write the batches to the store in order. Return False, keeping the rest, if the store stalls.

        A rejected write is cheap, so this is retried after every entry.
        """
        while self._batches:
            if not self._store.write(self._batches[0]):
                return False
            self._batches.popleft()
        self._values.clear()
        self._keys.clear()
        self.size_bytes = 0
        return True

    def get(self, key: bytes) -> bytes | None:
        """Return the latest value of `key`, or None."""
        if key in self._values:
            return self._values[key]
        return self._store.get(key)

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return at most `limit` pairs with start <= key < end, by ascending key."""
        if start >= end or limit <= 0:
            return []
        low, high = bisect_left(self._keys, start), bisect_left(self._keys, end)
        if low == high:
            return self._store.range(start, end, limit)
        changed, deleted = dict[bytes, bytes | None](), 0
        for place in range(low, high):
            key = self._keys[place]
            changed[key] = value = self._values[key]
            deleted += value is None
            if len(changed) - deleted == limit:
                # The overlay alone fills the limit, so no later key can be in the result.
                end = key + b"\0"
                break
        merged: dict[bytes, bytes | None] = dict(self._store.range(start, end, limit + deleted))
        merged.update(changed)
        pairs = [(key, value) for key, value in sorted(merged.items()) if value is not None]
        return pairs[:limit]


class ShardView:
    """A read view of one shard's state. Keys omit the shard's prefix."""

    def __init__(self, overlay: Overlay, shard: int, generation: int, empty_ranges: EmptyRanges) -> None:
        self._overlay = overlay
        self._shard = shard
        self._prefix = state_key(shard, generation, b"")
        self._empty_ranges = empty_ranges

    def switch(self, generation: int) -> None:
        """Switch to a later generation. Existing holders of this view see the change."""
        self._prefix = state_key(self._shard, generation, b"")

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""
        return self._overlay.get(self._prefix + key)

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return at most `limit` pairs with start <= key < end, by ascending key."""
        prefix, cut = self._prefix, len(self._prefix)
        is_searched = limit > 0 and start[:1] == end[:1] and start[0] in SEARCHED
        read = self._search if is_searched else self._overlay.range
        return [(key[cut:], value) for key, value in read(prefix + start, prefix + end, limit)]

    def _search(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Read a range of store keys, skipping ranges that are cached as empty."""
        known, until = self._empty_ranges.between(start, end)
        pairs, seeks = self._overlay.range(known, until, limit), 1
        seeks_max = FIRST_SEEKS_MAX if limit == 1 else SEEKS_MAX
        while until < end and len(pairs) < limit:
            seeks += 1
            begin, until = self._empty_ranges.between(until, end) if seeks < seeks_max else (until, end)
            pairs += self._overlay.range(begin, until, limit - len(pairs))
        first = pairs[0][0] if pairs else end
        if known < first:
            self._empty_ranges.note_empty(start, first)
        return pairs


class Replica:
    """Applies one shard's entries. `on_notices` receives an entry's notices, which are the effects other than writes,
    once the entry's writes are readable.

    `applied_index` and `stamped_ms` (the latest applied timestamp, or 0) are restored from the store rather than the
    log, so that a leader whose last entry is damaged still keeps time monotonic. `empty_ranges` is the store's cache,
    shared by all shards.
    """

    def __init__(
        self,
        shard: int,
        store: Store,
        log: NodeLog,
        on_notices: Callable[[Sequence[Effect]], None] = lambda notices: None,
        *,
        generation: int = 0,
        empty_ranges: EmptyRanges | None = None,
        pending_bytes_max: int = PENDING_BYTES_MAX,
    ) -> None:
        self.shard = shard
        self.generation = generation
        self._store = store
        self._log = log
        self._on_notices = on_notices
        self._pending_bytes_max = pending_bytes_max
        self._overlay = Overlay(store)
        self._empty_ranges = EmptyRanges() if empty_ranges is None else empty_ranges
        self.view = ShardView(self._overlay, shard, generation, self._empty_ranges)
        self.applied_index = self.stamped_ms = 0
        self._restore()

    def _restore(self) -> None:
        self._applied_key = applied_key(self.shard, self.generation)
        applied = self._store.get(self._applied_key)
        self.applied_index = decode_applied(applied)
        self.stamped_ms = decode_stamped(applied) or self.stamped_ms

    def switch(self, generation: int) -> None:
        """Switch to the generation that a snapshot installed and the log's base names. The overlay must be empty."""
        if len(self._overlay):
            raise ValueError(f"shard {self.shard} has effects that are not in the store yet")
        self.generation = generation
        self._restore()
        self.view.switch(generation)

    def apply(self, index: int, term: int, payload: Payload) -> tuple[Result, ...]:
        """Apply the next entry and return one result per command. Any exception stops the shard.

        `term` is unused: an entry's meaning does not depend on it.
        """
        if index != self.applied_index + 1:
            raise ValueError(f"entry {index} after {self.applied_index}")
        results: tuple[Result, ...] = ()
        effects: tuple[Effect, ...] = ()
        more: list[Pair] = []
        if is_configuration(payload):
            # Store configurations outside the state machine, so that a restart need not scan the log for them.
            more = [(configuration_key(self.shard, self.generation, index), bytes(payload))]
        elif len(payload):
            entry = decode_entry(index, payload)
            results, effects = machine.apply(self.view, entry, metadata_shard=self.shard == METADATA_SHARD)
            self.stamped_ms = max(self.stamped_ms, entry.stamped_ms)
            needed = 0
            if self.shard == METADATA_SHARD and any(map(needs_more_nodes, entry.commands)):
                needed = MORE_NODES_FORMAT
            for command in entry.commands:
                if type(command) is RaiseVersion:
                    needed = max(needed, format_for(command.version))
                elif type(command) is StepTime:
                    self.stamped_ms = entry.stamped_ms
            if needed:
                more = raised_to(self._store, needed)
        pairs, notices = self._pairs(index, effects, more)
        self._write(pairs, index)
        if notices:
            self._on_notices(notices)
        return results

    def configurations(self) -> list[tuple[int, bytes]]:
        """Return the index and payload of each applied configuration entry of this generation, in order."""
        start = configuration_key(self.shard, self.generation, 0)
        end = configuration_key(self.shard, self.generation, INDEX_MAX)
        found: list[tuple[int, bytes]] = []
        while page := self._overlay.range(start, end, CONFIGURATIONS_PAGE):
            found += [(configuration_index(key), value) for key, value in page]
            start = page[-1][0] + b"\x00"
        return found

    def _pairs(self, index: int, effects: Sequence[Effect], more: list[Pair]) -> tuple[list[Pair], list[Effect]]:
        """Return an entry's store writes, including its log location and the applied index, and its notices."""
        pairs: list[Pair] = more
        notices: list[Effect] = []
        prefix = state_key(self.shard, self.generation, b"")
        for effect in effects:
            if type(effect) is Put:
                if effect.key[0] in SEARCHED:
                    self._empty_ranges.written(prefix, effect.key)
                pairs.append((prefix + effect.key, effect.value))
            elif type(effect) is Delete:
                pairs.append((prefix + effect.key, None))
            else:
                notices.append(effect)
        pairs.append(self._log.location_pair(self.shard, index))
        pairs.append((self._applied_key, encode_applied(index, self.stamped_ms)))
        return pairs, notices

    def _write(self, pairs: list[Pair], index: int) -> None:
        """Write one atomic batch to the store, or to the overlay if the store is stalled or has a backlog."""
        was_stalled = len(self._overlay) > 0
        if not was_stalled and self._store.write(pairs):
            self.applied_index = index
            self._log.applied(self.shard, index)
            return
        self._overlay.put(pairs)
        self.applied_index = index
        if was_stalled:
            self.flush_writes()

    def flush_writes(self) -> bool:
        """Write the overlay to the store. Return whether the overlay is now empty."""
        if len(self._overlay) == 0:
            return True
        if not self._overlay.write():
            return False
        # The store now has the entries' locations, so the log can drop them from memory.
        self._log.applied(self.shard, self.applied_index)
        return True

    def may_apply(self) -> bool:
        """Return whether the next entry may be applied. Applying pauses while the overlay is full."""
        return self._overlay.size_bytes < self._pending_bytes_max or self.flush_writes()
