"""The write buffer for one entry. Reads through it see what the entry's earlier commands wrote."""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from tallymq.txn.model import keys
from tallymq.txn.model.state import MARK, BodyState, Counts, Source, VersionState
from tallymq.txn.model.types import (
    ChecksDue,
    CrossShardDue,
    Delete,
    Effect,
    GroupChanged,
    MetadataChanged,
    Put,
    QueueGrew,
    Struct,
    TimersDue,
    View,
)

_encoder = msgspec.msgpack.Encoder()


class _Decoders(dict[type[Struct], msgspec.msgpack.Decoder[Any]]):
    """A decoder per struct type, created on first use."""

    def __missing__(self, kind: type[Struct]) -> msgspec.msgpack.Decoder[Any]:
        decoder = self[kind] = msgspec.msgpack.Decoder(cast("type[Any]", kind))
        return decoder


_decoders = _Decoders()

_UNREAD: Any = object()
_INSERTED_MAX = 64
_SCANNED_AT_ONCE = 64


def decode[S: Struct](stored: bytes, kind: type[S]) -> S:
    """Decode a stored value. Raise if it is not a `kind`, which means that the store is damaged or not TallyMQ's."""
    value: S = _decoders[kind].decode(stored)
    return value


def encode(value: Struct) -> bytes:
    """Encode a value for storage."""
    return _encoder.encode(value)


@dataclass(frozen=True, slots=True)
class Freed:
    """Records of one batch that reached the front of their hold queues, each with its key hash."""

    topic: str
    queue: int
    source: Source
    key_hashes: dict[int, int]


class Draft:
    """A view with buffered writes on top. `get` decodes a value at most once, and `effects` encodes it once.

    `visible` collects newly committed records by half batch key, until each batch is appended as one queue entry.
    `freed` does the same for key-ordered queues, by index and batch. `freed_count` is limited by
    `hold_queue.FREED_MAX`.
    """

    def __init__(self, view: View, index: int, stamped_ms: int, *, metadata_shard: bool) -> None:
        self.index = index
        self.stamped_ms = stamped_ms
        self.metadata_shard = metadata_shard
        self.visible: dict[bytes, int] = {}
        self.freed: dict[tuple[int, int], Freed] = {}
        self.freed_count = 0
        self._view = view
        self._values: dict[bytes, Any] = {}
        # Written keys, each with whether it now exists. Keys written since the last range read are still in `_fresh`.
        self._written: dict[bytes, bool] = {}
        self._fresh: dict[bytes, None] = {}
        # The keys of `_written` that exist, sorted.
        self._present: list[bytes] = []
        # Maps the start of a range to the first key of the view in that range that this entry has not written, so that
        # later reads skip the overwritten keys.
        self._passed: dict[bytes, bytes] = {}
        self._in_doubt: int | None = None
        self._bodies: dict[int, int] = {}
        self._grown: dict[QueueGrew | GroupChanged, None] = {}
        self._metadata_changed = False
        self._checks_ms: dict[tuple[str, str], int] = {}
        self._cross_shard_ms = 0
        self._timer_ms = 0

    def get[S: Struct](self, key: bytes, kind: type[S]) -> S | None:
        """Return the value of `key`, or None."""
        value: S | None = self._values.get(key, _UNREAD)
        if value is _UNREAD:
            stored = self._view.get(key)
            value = self._values[key] = None if stored is None else decode(stored, kind)
        return value

    def counts(self) -> Counts:
        """Return the shard-wide counters, or their initial values if none are stored."""
        return self.get(keys.COUNTS, Counts) or Counts()

    def machine_version(self) -> int:
        """Return the state machine version that the shard has recorded, or 0."""
        state = self.get(keys.MACHINE_VERSION, VersionState)
        return 0 if state is None else state.version

    def put_counts(self, counts: Counts) -> None:
        """Set the shard-wide counters."""
        self.put(keys.COUNTS, counts)

    def count_in_doubt(self, change: int) -> None:
        """Adjust the number of transactions in doubt. `counts` reflects the change only after this entry."""
        self._in_doubt = (self._in_doubt or 0) + change

    def put(self, key: bytes, value: Struct) -> None:
        """Set the value of `key`."""
        self._values[key] = value
        self._fresh[key] = None

    def delete(self, key: bytes) -> None:
        """Delete `key` if it exists."""
        self._values[key] = None
        self._fresh[key] = None

    def _order(self) -> None:
        """Merge the keys in `_fresh` into `_written` and `_present`."""
        values, written, present = self._values, self._written, self._present
        come: list[bytes] = []
        for key in self._fresh:
            is_there, was_there = values[key] is not None, key in written and written[key]
            written[key] = is_there
            if was_there and not is_there:
                del present[bisect_left(present, key)]
            elif is_there and not was_there:
                come.append(key)
        self._fresh = {}
        if len(come) > _INSERTED_MAX:
            # Sort once, because each single insertion would shift every key after it.
            present.extend(come)
            present.sort()
        else:
            for key in come:
                insort(present, key)

    def range[S: Struct](self, start: bytes, end: bytes, limit: int, kind: type[S]) -> list[tuple[bytes, S]]:
        """Return at most `limit` pairs with start <= key < end, in ascending key order.

        The cost is proportional to the result, however much of the range this entry has written or deleted.
        """
        if self._fresh:
            self._order()
        if not self._written:
            return [(key, decode(value, kind)) for key, value in self._view.range(start, end, limit)]
        present = self._present
        low, high = bisect_left(present, start), bisect_left(present, end)
        ours = present[low : min(high, low + limit)]
        theirs = self._unwritten(start, ours[-1] if ours and len(ours) == limit else end, limit)
        values = self._values
        if not theirs:
            return [(key, values[key]) for key in ours]
        found = sorted([*ours, *theirs])[:limit]
        return [(key, decode(theirs[key], kind) if key in theirs else values[key]) for key in found]

    def scan[S: Struct](self, start: bytes, end: bytes, kind: type[S]) -> Iterator[tuple[bytes, S]]:
        """Yield all pairs with start <= key < end, in ascending key order. They are read a chunk at a time."""
        while True:
            pairs = self.range(start, end, _SCANNED_AT_ONCE, kind)
            yield from pairs
            if len(pairs) < _SCANNED_AT_ONCE:
                return
            start = pairs[-1][0] + b"\0"

    def _unwritten(self, start: bytes, end: bytes, limit: int) -> dict[bytes, bytes]:
        """Return the view's pairs that this entry did not write and that may be among the first `limit`."""
        written = self._written
        found: dict[bytes, bytes] = {}
        left = chunk = limit
        begin = self._passed.get(start, start)
        while left > 0 and begin < end:
            pairs = self._view.range(begin, end, chunk)
            for key, value in pairs:
                if key not in written:
                    found[key] = value
                    left -= 1
                elif written[key]:
                    left -= 1
            begin = end if len(pairs) < chunk else pairs[-1][0] + b"\0"
            chunk *= 2
        self._passed[start] = next(iter(found), begin)
        return found

    def need_body(self, index: int) -> None:
        """Add a reference to the bodies of Raft entry `index`."""
        self._bodies[index] = self._bodies.get(index, 0) + 1

    def release_body(self, index: int) -> None:
        """Drop a reference to the bodies of Raft entry `index`."""
        self._bodies[index] = self._bodies.get(index, 0) - 1

    def _count_bodies(self) -> None:
        """Write the net change of each reference count, once per applied entry."""
        changes, self._bodies = self._bodies, {}
        for index, change in changes.items():
            if change == 0:
                continue
            key = keys.body_key(index)
            # The entry being applied cannot have a stored count yet.
            known = None if index == self.index else self.get(key, BodyState)
            count = change + (known.count if known is not None else 0)
            assert count >= 0, "negative body reference count"
            if count:
                self.put(key, BodyState(count))
            else:
                self.delete(key)

    def grew(self, topic: str, queue: int, group: str = "") -> None:
        """Note that a queue has something new to deliver (to `group` only, if given)."""
        self._grown[QueueGrew(topic, queue, group)] = None

    def group_changed(self, group: str) -> None:
        """Note that a group's options changed."""
        self._grown[GroupChanged(group)] = None

    def metadata_changed(self) -> None:
        """Note that topics, groups, nodes or operations changed."""
        self._metadata_changed = self._metadata_changed or self.metadata_shard

    def check_set(self, due_ms: int, producer_group: str, principal: str) -> None:
        """Note that a check for this producer group was scheduled for `due_ms`."""
        who = (producer_group, principal)
        self._checks_ms[who] = min(self._checks_ms.get(who, due_ms), due_ms)

    def cross_shard_due(self, due_ms: int) -> None:
        """Note that a resolve or inquire RPC to another shard is due at `due_ms`."""
        self._cross_shard_ms = min(self._cross_shard_ms or due_ms, due_ms)

    def put_timer(self, due_ms: int, timer: keys.Timer, rest: bytes) -> None:
        """Set a timer that Expire fires at `due_ms`; `rest` identifies its target."""
        self.put(keys.timer_key(due_ms, timer, rest), MARK)
        self.timer_set(due_ms)

    def timer_set(self, due_ms: int) -> None:
        """Note that a timer was set for `due_ms`."""
        self._timer_ms = min(self._timer_ms or due_ms, due_ms)

    def effects(self) -> tuple[Effect, ...]:
        """Return the writes in key order, then the notifications, keeping only the earliest due time for each."""
        self._count_bodies()
        if self._in_doubt is not None:
            counts = self.counts()
            self.put_counts(replace(counts, in_doubt=counts.in_doubt + self._in_doubt))
        values, encoded = self._values, _encoder.encode
        written = {**self._written, **self._fresh} if self._written else self._fresh
        effects: list[Effect] = [
            Delete(key) if (value := values[key]) is None else Put(key, encoded(value)) for key in sorted(written)
        ]
        effects.extend(self._grown)
        if self._metadata_changed:
            effects.append(MetadataChanged(_names(written, keys.TOPICS), _names(written, keys.GROUPS)))
        effects.extend(ChecksDue(due_ms, *who) for who, due_ms in self._checks_ms.items())
        if self._cross_shard_ms:
            effects.append(CrossShardDue(self._cross_shard_ms))
        if self._timer_ms:
            effects.append(TimersDue(self._timer_ms))
        return tuple(effects)


def _names(written: Iterable[bytes], prefix: bytes) -> tuple[str, ...]:
    return tuple(sorted(key[keys.AFTER_PREFIX].decode() for key in written if key[keys.PREFIX] == prefix))


def reading(view: View) -> Draft:
    """Return a draft for read-only queries."""
    return Draft(view, 0, 0, metadata_shard=False)
