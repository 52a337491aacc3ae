"""Tells which dead letters a later message of their key has overtaken, for the server and `memory://`.

A repair appends finished messages again, and they follow the same rule. This module calls them letters too.

A redrive appends a dead letter to its queue. So the letter is *overtaken* if the group has handled a later message of
its key, or will get one first: a message that is acknowledged, in flight or waiting. A later message does not count if
an operator's filter excludes it, if the group has skipped it, if it is not visible yet, or if it is a dead letter. Nor
does a finished message that the same repair appends afterwards.

"Later" compares the *origins* of two messages: the positions at which they first became visible. A redrive gives a
message a new offset, but not a new origin.

Nothing is recorded while messages flow. A check reads the queues when it is asked, so it also works for the dead
letters of earlier releases. It answers NO only if it has seen everything that followed the letter's origin.

Marking a dead letter when its key gets another message would cost every publish or acknowledgement a lookup. It would
also miss topics without key order, whose keys the state machine never sees.
"""

import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple, Protocol

import xxhash
from msgspec.structs import replace

from tallymq.proto.broker_logic.filters import passes
from tallymq.proto.headers import REJECTED_BEFORE, SKIPPED_BEFORE
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.txn.consumption import unhandled
from tallymq.txn.consumption.dead_letter import record_at
from tallymq.txn.consumption.failover import epoch_ms
from tallymq.txn.consumption.group import present
from tallymq.txn.consumption.group_options import filter_on, has_consumers_filter
from tallymq.txn.consumption.growth import family_of
from tallymq.txn.consumption.in_flight import entries_at, is_for, spanning, unfinished_bits
from tallymq.txn.consumption.redrive import dead_bits
from tallymq.txn.messages.queue import offset_at
from tallymq.txn.model import bits, keys
from tallymq.txn.model.answers import DeadLetterInfo, TopicInfo
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import CursorState, DeadState, GroupState, QueueEntry, QueueState
from tallymq.txn.model.types import PRIORITIES, Overtaken, Reference, Struct, View
from tallymq.txn.queries import stored

MATCHES_MAX = 200_000
"""A scan ends once it has kept this many messages that share a key with the dead letters."""
STEP_ENTRIES, STEP_MESSAGES, STEP_BYTES = 64, 4_096, 1 << 20
"""A step ends after this many queue entries, messages or stored bytes."""
SEARCH_OFFSETS = 256
"""The offsets that one step of the backward search for an origin covers."""

_NO_OFFSET = 2**62
"""The checked offset of a queue that has none of the keys to redrive, so that the command reads nothing of it."""
_END_OF_TIME = (2**63,)
_NO_GROUP = GroupState(0, 0, 0, 0, 0)
"""Stands for a group on a shard that it has not used yet. It has no position there, so all messages are waiting."""
_Id = tuple[int, int, int]


class Replica(Protocol):
    """A current replica of a shard."""

    @property
    def view(self) -> View:
        """Its state."""

    def read(self, reference: Reference) -> bytes:
        """Return a stored batch."""


class Finished(Struct, frozen=True):
    """A message that the group has finished, and that a repair is about to append again."""

    queue: int
    offset: int
    overtaken: Overtaken = Overtaken.UNKNOWN


class _Position(NamedTuple):
    """An offset of a queue. `stamp` orders positions in different queues, and begins with the visible time."""

    queue: int
    offset: int
    stamp: tuple[int, ...]


@dataclass
class _Letter:
    """A dead letter with a key. `homes` are the queues that can hold messages of that key."""

    id: _Id
    key_hash: int
    homes: frozenset[int]
    position: _Position
    origin: _Position | None
    """None for a letter that was redriven before, until the search for its origin has ended."""
    is_origin_removed: bool = False
    epoch_ms: int = 0
    """For a key-ordered dead letter, when the cluster was last restored. That may have lost what has overtaken it."""


class _Message(NamedTuple):
    """A message with the key of a dead letter, and whether it overtakes the letters that precede it."""

    key_hash: int
    origin: _Position
    overtakes: Overtaken


class _GoneError(Exception):
    """The topic was deleted during the check."""


class Check[Item: (DeadLetterInfo, Finished) = DeadLetterInfo]:
    """Checks some dead letters or finished messages of one group on one queue.

    `replicas` has the shards that can be read, by number. A letter whose key may be on another shard is unknown.
    `repaired` has, by queue, the offsets whose finished messages the repair appends with these or after them.

    Run `steps` for as long as there is time, and then call `marked`. The state may change between two steps.
    """

    def __init__(
        self,
        replicas: Mapping[int, Replica],
        topic: TopicInfo,
        group: str,
        letters: Sequence[Item],
        repaired: Mapping[int, unhandled.Ranges] | None = None,
    ) -> None:
        self._queues = _Queues(replicas, topic, group)
        self._infos: Sequence[Item] = letters
        self._repaired = repaired or {}
        self._letters: dict[int, _Letter] = {}
        """The letters that have a key, by their index in `letters`."""
        self._keyless: set[int] = set()
        self._scans: list[_Scan] = []
        self._family = range(0)

    def steps(self) -> Iterator[None]:
        """Read the queues, and yield after each small step."""
        try:
            if self._infos and self._queues.topic.ordered_by_key:
                self._family = self._queues.family(self._infos[0].queue)
            for index, info in enumerate(self._infos):
                self._load(index, info)
                yield
            # The letters that died again need a longer scan, which must not use up the time of the others.
            redriven = [each for each in self._letters.values() if each.origin is None]
            yield from self._scan([each for each in self._letters.values() if each.origin is not None])
            yield from self._find_origins(redriven)
            yield from self._scan(redriven)
        except _GoneError:
            return

    def marked(self, *, redriven_together: bool = False) -> list[Item]:
        """Return the letters, each with its verdict.

        A redrive appends the letters of a queue in the order of their offsets. If they are `redriven_together`, a
        letter that died again is therefore overtaken by the later letters of its key that have lower offsets.
        """
        found: dict[_Position, Overtaken] = {}
        for scan in self._scans:
            found |= scan.verdicts()
        verdicts = [Overtaken.NO if index in self._keyless else Overtaken.UNKNOWN for index in range(len(self._infos))]
        latest: dict[int, _Position] = {}
        for index, letter in self._letters.items():
            verdicts[index] = found.get(letter.position, Overtaken.UNKNOWN)
            if redriven_together and letter.origin is not None:
                if self._queues.precedes(letter.origin, latest.get(letter.key_hash, letter.origin)):
                    verdicts[index] = Overtaken.YES
                else:
                    latest[letter.key_hash] = letter.origin
        return [replace(info, overtaken=verdict) for info, verdict in zip(self._infos, verdicts, strict=True)]

    def checked_offsets(self) -> tuple[int, ...]:
        """Return the `checked_offsets` of the command that appends the letters. It is empty without key order."""
        return tuple(
            min([scan.ends[queue] for scan in self._scans if queue in scan.ends], default=_NO_OFFSET)
            for queue in self._family
        )

    def _load(self, index: int, info: DeadLetterInfo | Finished) -> None:
        """Look up a letter's key and position. A letter that is gone or cannot be read keeps the verdict UNKNOWN."""
        if isinstance(info, DeadLetterInfo) and info.reason.startswith((REJECTED_BEFORE, SKIPPED_BEFORE)):
            # So does one that has returned. What overtook it may precede this copy, or be lost with the cluster.
            return
        queues = self._queues
        if (entry := queues.entry_of(info)) is None:
            return
        source = entry.source
        record = record_at(entry, info.offset)
        if (records := queues.records(info.queue, source.reference)) is None:
            return
        if not records[record].key:
            self._keyless.add(index)
            return
        key_hash = xxhash.xxh64_intdigest(records[record].key)
        position = _position(info.queue, entry, info.offset, record)
        origin = position if entry.redrive is None else None
        identity = source.instance, source.sequence, source.first_position + record
        letter = _Letter(identity, key_hash, queues.homes(key_hash, info.queue), position, origin)
        if isinstance(info, DeadLetterInfo) and queues.topic.ordered_by_key:
            letter.epoch_ms = epoch_ms(queues.draft(info.queue))
        self._letters[index] = letter

    def _scan(self, letters: Sequence[_Letter]) -> Iterator[None]:
        self._scans.append(scan := _Scan(self._queues, letters, self._repaired))
        yield from scan.steps()

    def _find_origins(self, letters: Sequence[_Letter]) -> Iterator[None]:
        """Search backwards for the letters' ids. With key order, an origin may be in a queue that was split since."""
        missing: dict[tuple[int, int], list[_Letter]] = {}
        for letter in letters:
            missing.setdefault(letter.id[:2], []).append(letter)
        numbers = {each.position.queue for each in letters}
        if self._queues.topic.ordered_by_key:
            numbers |= {home for each in letters for home in each.homes if home < each.position.queue}
        for queue in sorted(numbers, reverse=True):
            state = self._queues.queue(self._queues.draft(queue), queue)
            end = state.next_offset
            while missing and end > state.first_offset:
                start = max(end - SEARCH_OFFSETS, 0)
                for entry in entries_at(self._queues.draft(queue), self._queues.queue_id(queue), start):
                    if entry.first_offset >= end:
                        break
                    start = min(start, entry.first_offset)
                    _note_origins(queue, entry, missing)
                end = start
                yield
        for letter in letters:
            if letter.origin is None:
                letter.origin, letter.is_origin_removed = letter.position._replace(offset=-1), True


def _note_origins(queue: int, entry: QueueEntry, missing: dict[tuple[int, int], list[_Letter]]) -> None:
    """Set the origins that lie in an entry, and take those letters out of `missing`, which lists them by frame."""
    frame = entry.source.instance, entry.source.sequence
    if entry.redrive is not None or frame not in missing:
        return
    records = stored.records_of(entry)
    for letter in missing.pop(frame):
        record = letter.id[2] - entry.source.first_position
        if record >= 0 and records >> record & 1:
            letter.origin = _position(queue, entry, stored.offset_of(entry, record), record)
        else:
            missing.setdefault(frame, []).append(letter)


def _position(queue: int, entry: QueueEntry, offset: int, record: int) -> _Position:
    source = entry.source
    return _Position(queue, offset, (entry.visible_ms, source.reference.index, source.first_position + record))


class _Queues:
    """The reads of one check, and what follows from the topic's layout."""

    def __init__(self, replicas: Mapping[int, Replica], topic: TopicInfo, group: str) -> None:
        self._replicas, self.topic, self._group = replicas, topic, group
        self._queue_counts = {*topic.earlier_counts, len(topic.queue_shards)}
        self._batch: tuple[tuple[int, Reference] | None, Sequence[Record] | None] = None, None
        self.bytes_read = 0

    def draft(self, queue: int) -> Draft:
        """Return a reader of a queue's shard, which is valid until the end of the step."""
        return reading(self._replicas[self._shard_of(queue)].view)

    def _shard_of(self, queue: int) -> int:
        # Only a key-ordered topic can have queues that its metadata lacks. They are on the shard of their ancestor.
        shards = self.topic.queue_shards
        return shards[queue if queue < len(shards) else queue % min(self._queue_counts)]

    def queue_id(self, queue: int) -> bytes:
        return keys.queue_id_of(self.topic.topic_id, queue)

    def cursor_id(self, draft: Draft, queue: int) -> bytes:
        return keys.cursor_id_of(self.topic.topic_id, queue, self.group(draft).number)

    def group(self, draft: Draft) -> GroupState:
        group = present(draft, self._group)
        return _NO_GROUP if isinstance(group, Rejection) else group

    def has_queue(self, queue: int) -> bool:
        key = keys.queue_key(self.topic.name, queue)
        return self._shard_of(queue) in self._replicas and self.draft(queue).get(key, QueueState) is not None

    def queue(self, draft: Draft, queue: int) -> QueueState:
        state = draft.get(keys.queue_key(self.topic.name, queue), QueueState)
        if state is None or state.topic_id != self.topic.topic_id or state.dropping:
            raise _GoneError
        return state

    def family(self, queue: int) -> range:
        """Return the queues that descend from the same original queue as a key-ordered one."""
        state = self.queue(self.draft(queue), queue)
        if state.split is not None:
            # This node's copy of the metadata may be older than the shard's state.
            self._queue_counts.add(state.split.queue_count)
        return family_of(state, queue)

    def entry_of(self, letter: DeadLetterInfo | Finished) -> QueueEntry | None:
        """Return the entry that holds a letter, unless it is gone. A dead letter's copy outlives retention."""
        draft = self.draft(letter.queue)
        if isinstance(letter, Finished):
            entry = next(entries_at(draft, self.queue_id(letter.queue), letter.offset), None)
            return entry if entry is not None and entry.first_offset <= letter.offset else None
        key = keys.dead_key(self.cursor_id(draft, letter.queue), letter.offset)
        return next((dead.entry for _, dead in spanning(draft, key, letter.offset + 1, DeadState)), None)

    def records(self, queue: int, reference: Reference) -> Sequence[Record] | None:
        """Return the records of a batch, or None if it cannot be read."""
        shard = self._shard_of(queue)
        if self._batch[0] != (shard, reference):
            self.bytes_read += reference.length
            try:
                self._batch = (shard, reference), RecordBatch.FromString(self._replicas[shard].read(reference)).records
            except Exception:  # noqa: BLE001 - a damaged batch makes a verdict unknown, and must not stop a redrive
                self._batch = (shard, reference), None
        return self._batch[1]

    def homes(self, key_hash: int, queue: int) -> frozenset[int]:
        """Return the queues that can hold messages of a key, given one that does."""
        found = {key_hash % count for count in self._queue_counts}
        if self.topic.options.priority:
            found = {each - each % PRIORITIES + priority for each in found for priority in range(PRIORITIES)}
        # A producer that chooses queues by something other than the key may use any of them.
        return frozenset(found if queue in found else range(len(self.topic.queue_shards)))

    def precedes(self, first: _Position, second: _Position) -> bool:
        """Return whether a message of some key became visible before another of that key."""
        if first.queue == second.queue or self.topic.ordered_by_key:
            # With key order, a key only ever moves to a queue with a higher number.
            return first[:2] < second[:2]
        return first.stamp < second.stamp


class _Consumption:
    """What the group has done with the messages of one queue. It is valid until the end of the step."""

    def __init__(self, queues: _Queues, draft: Draft, queue: int) -> None:
        group, topic = queues.group(draft), queues.topic.name
        self._queues, self._draft, self._cursor_id = queues, draft, queues.cursor_id(draft, queue)
        cursor = draft.get(keys.cursor_key(self._cursor_id), CursorState) or CursorState("", topic, 0)
        # A group that consumes by offsets reads everything that it passes.
        self._cursor = cursor if cursor.offsets is not None else unhandled.under_filter(cursor, group)
        self._filter, self._is_mirrored = filter_on(group, topic), queues.queue(draft, queue).mirrored
        self._is_consumers_filter = has_consumers_filter(group, topic)
        self._queue = queue

    def receives(self, entry: QueueEntry) -> bool:
        """Return whether an entry is for the group."""
        return is_for(self._draft, self._cursor_id, entry)

    def dead_bits(self, entry: QueueEntry) -> int:
        """Return the dead letters of an entry, as bits counted from its first offset."""
        end = entry.first_offset + entry.count
        return dead_bits(self._draft, self._cursor_id, self._cursor, entry.first_offset, end)

    def is_finished(self, offset: int) -> bool:
        """Return whether a message neither waits nor is in flight."""
        return not unfinished_bits(self._draft, self._cursor_id, self._cursor, offset, offset + 1)

    def overtakes(self, entry: QueueEntry, offset: int, record: int, *, is_dead: bool) -> Overtaken:
        """Return whether the group has handled a message, or will."""
        cursor = self._cursor
        is_replayed = cursor.reset_ms and (cursor.reached_offset is None or offset < cursor.reached_offset)
        not_handled = Overtaken.UNKNOWN if is_replayed else Overtaken.NO
        if is_dead:
            return not_handled
        if entry.redrive is None and not self._is_mirrored and unhandled.contains(cursor.skipped, offset):
            return Overtaken.NO
        if unhandled.contains(cursor.unhandled, offset):
            return Overtaken.UNKNOWN
        if entry.redrive is not None or not any(self._filter):
            return Overtaken.YES
        if (records := self._queues.records(self._queue, entry.source.reference)) is None:
            return Overtaken.UNKNOWN
        if passes(records[record], *self._filter):
            return Overtaken.YES
        # A consumer that does not state another's filter gets every message, and nothing records which did.
        return Overtaken.UNKNOWN if self._is_consumers_filter else not_handled


class _Scan:
    """Reads from the origins of some letters to the ends of their keys' queues."""

    def __init__(self, queues: _Queues, letters: Iterable[_Letter], repaired: Mapping[int, unhandled.Ranges]) -> None:
        self._queues = queues
        self._repaired = repaired
        self._comes_after: dict[_Id, bool] = {}
        """For each message that the repair appends too, whether the group gets it only after the letters."""
        self._letters = [(each, each.origin) for each in letters if each.origin is not None]
        self._open_keys: dict[int, list[_Position]] = {}
        """The origins of the letters, by key hash. A key is removed once all its letters are certainly overtaken."""
        for letter, origin in self._letters:
            self._open_keys.setdefault(letter.key_hash, []).append(origin)
        self._messages: dict[_Id, _Message] = {}
        self._unseen: dict[int, _Position] = {}
        """For each queue, the last position that was removed or could not be read."""
        self.ends: dict[int, int] = {}
        """The next offset of each queue that was read to its end."""

    def steps(self) -> Iterator[None]:
        """Read the queues in ascending order, so that a message's origin is seen before its redrives."""
        for queue in sorted({home for letter, _ in self._letters for home in letter.homes}):
            offset = self._start(queue) if self._queues.has_queue(queue) else None
            while offset is not None and self._open_keys and len(self._messages) < MATCHES_MAX:
                offset = self._step(queue, offset)
                yield

    def verdicts(self) -> dict[_Position, Overtaken]:
        """Return the verdict on each letter, by its position."""
        latest: dict[tuple[int, int, Overtaken], _Position] = {}
        for identity, (key_hash, origin, overtakes) in self._messages.items():
            if not self._comes_after.get(identity):
                latest[key_hash, origin.queue, overtakes] = origin
        found = {}
        for letter, origin in self._letters:
            is_lost = letter.is_origin_removed or origin.stamp[0] < letter.epoch_ms
            is_seen = not is_lost and all(each in self.ends for each in letter.homes)
            sure = [latest.get((letter.key_hash, each, Overtaken.YES)) for each in letter.homes]
            possible = [latest.get((letter.key_hash, each, Overtaken.UNKNOWN)) for each in letter.homes]
            if self._precedes_any(origin, sure):
                found[letter.position] = Overtaken.YES
            elif is_seen and not self._precedes_any(origin, [*possible, *map(self._unseen.get, letter.homes)]):
                found[letter.position] = Overtaken.NO
            else:
                found[letter.position] = Overtaken.UNKNOWN
        return found

    def _precedes_any(self, origin: _Position, others: Iterable[_Position | None]) -> bool:
        return any(each is not None and self._queues.precedes(origin, each) for each in others)

    def _start(self, queue: int) -> int:
        """Return the first offset of a queue that may follow one of the origins."""
        queues, draft = self._queues, self._queues.draft(queue)
        state = queues.queue(draft, queue)
        origins = [origin for letter, origin in self._letters if queue in letter.homes]
        starts = [max(each.offset, 0) for each in origins if each.queue == queue]
        if queues.topic.ordered_by_key:
            starts += [0 for each in origins if each.queue < queue]
        elif times_ms := [each.stamp[0] for each in origins if each.queue != queue]:
            # One offset earlier, so that the scan notices if retention has removed messages from after that time.
            starts.append(max(offset_at(draft, queues.queue_id(queue), state, min(times_ms)) - 1, 0))
        return min(starts, default=state.next_offset)

    def _step(self, queue: int, offset: int) -> int | None:
        """Read some entries. Return the offset to continue from, or None at the end of the queue."""
        queues, draft = self._queues, self._queues.draft(queue)
        state, consumption = queues.queue(draft, queue), _Consumption(queues, draft, queue)
        entries = entries_at(draft, queues.queue_id(queue), max(offset, state.first_offset))
        if offset < state.first_offset:
            oldest = next(entries_at(draft, queues.queue_id(queue), state.first_offset), None)
            stamp = _END_OF_TIME if oldest is None else (oldest.visible_ms, *_END_OF_TIME)
            self._unseen[queue] = _Position(queue, state.first_offset - 1, stamp)
            offset = state.first_offset
        offset_end, bytes_end = offset + STEP_MESSAGES, queues.bytes_read + STEP_BYTES
        for entry in islice(entries, STEP_ENTRIES):
            if consumption.receives(entry):
                self._read_entry(queue, state, entry, consumption)
            offset = entry.first_offset + entry.count
            if offset >= offset_end or queues.bytes_read >= bytes_end:
                break
        if offset < state.next_offset:
            return offset
        self.ends[queue] = offset
        return None

    def _read_entry(self, queue: int, state: QueueState, entry: QueueEntry, consumption: _Consumption) -> None:
        if (hashes := self._key_hashes(queue, entry)) is None:
            last = entry.first_offset + entry.count - 1
            self._unseen[queue] = _Position(queue, last, (entry.visible_ms, *_END_OF_TIME))
            return
        if self._open_keys.keys().isdisjoint(hashes):
            return
        source, dead = entry.source, consumption.dead_bits(entry)
        # A message that was redriven looks acknowledged at its origin, so its last offset decides.
        is_last_offset = state.split is None and entry.first_offset >= state.redriven_until
        for rank, (key_hash, record) in enumerate(zip(hashes, bits.numbers(stored.records_of(entry)), strict=True)):
            if key_hash not in self._open_keys:
                continue
            offset = entry.first_offset + rank
            identity = source.instance, source.sequence, source.first_position + record
            overtakes = consumption.overtakes(entry, offset, record, is_dead=bool(dead >> rank & 1))
            if identity in self._comes_after or unhandled.contains(self._repaired.get(queue, ()), offset):
                # A copy that still waits is delivered first, and the inbox then skips the repair's copy.
                self._comes_after[identity] = consumption.is_finished(offset)
            if entry.redrive is None:
                origin = _position(queue, entry, offset, record)
                self._messages[identity] = _Message(key_hash, origin, overtakes)
                if is_last_offset and overtakes is Overtaken.YES and not self._comes_after.get(identity):
                    self._close_key(key_hash, origin)
            # A repair that fails does not undo the first delivery, which the group had finished.
            elif identity in self._messages and (overtakes is Overtaken.YES or not entry.redrive.repair_ms):
                self._messages[identity] = self._messages[identity]._replace(overtakes=overtakes)

    def _close_key(self, key_hash: int, later: _Position) -> None:
        origins = self._open_keys[key_hash]
        while origins and self._queues.precedes(origins[-1], later):
            origins.pop()
        if not origins:
            del self._open_keys[key_hash]

    def _key_hashes(self, queue: int, entry: QueueEntry) -> Sequence[int] | None:
        """Return the key hash of each message, or None if the batch cannot be read. Key-ordered queues store them."""
        if entry.key_hashes:
            return struct.unpack(f">{entry.count}Q", entry.key_hashes)
        if (records := self._queues.records(queue, entry.source.reference)) is None:
            return None
        return [xxhash.xxh64_intdigest(records[each].key) for each in bits.numbers(stored.records_of(entry))]
