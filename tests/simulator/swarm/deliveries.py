"""A model of one shard's queues, and of what each group must and may still get from them.

It learns from an entry's writes where messages became visible and which became dead letters, and the rest from the
commands and their results. It knows nothing of in-flight ranges, key locks or splits.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from typing import NamedTuple

from tallymq.txn.model import commands as c
from tallymq.txn.model.outcomes import Leased, LeasedSpan, Purged, RangesDone
from tests.simulator.swarm.ledger import Ledger, Sent
from tests.simulator.watch import Violation

FILTERED = "odd"
"""The group whose consumers always ask for the messages with this tag."""

BY_OFFSETS = "offsets"
"""The group that consumes by offsets. It takes no leases, so the model does not follow it."""


class Visible(NamedTuple):
    """A message at an offset. `rank` orders those of a shard. A redriven copy is `only_for` one group's number."""

    number: int
    key: str
    tag: str
    rank: int
    only_for: int


class Place(NamedTuple):
    """A group on a queue. A group or topic that is created again has another number."""

    group: str
    group_number: int
    topic_id: int
    queue: int


@dataclass
class Queue:
    """Every message that a queue has ever had, by offset."""

    messages: list[Visible] = field(default_factory=list)
    first_offset: int = 0


@dataclass
class Position:
    """A group's progress on a queue. It is done with the offsets below `start`, and those in `finished`."""

    start: int = 0
    finished: set[int] = field(default_factory=set)
    leases: dict[int, tuple[int, int]] = field(default_factory=dict)
    """The last token of each unfinished offset that was delivered, and until when it holds."""
    dead: set[int] = field(default_factory=set)
    reset_ms: int = 0
    purge_end: int = 0
    """An unfinished purge may have moved the group past the offsets below this one."""
    inherited: frozenset[int] = frozenset()
    """The offsets of the copies that were redriven for a group that this one has started like."""


class Deliveries:
    """The queues of a shard by topic id and number, and the positions on them. Its methods raise Violation."""

    def __init__(self) -> None:
        self.queues = defaultdict[tuple[int, int], Queue](Queue)
        self.positions = defaultdict[Place, Position](Position)
        self.appended = 0
        self.emptied: set[int] = set()
        """The ids of the topics that have dropped a queue with messages in this epoch."""

    def append(self, topic_id: int, queue: int, offset: int, sent: Sent, only_for: int) -> None:
        """Note a visible message."""
        messages = self.queues[topic_id, queue].messages
        if offset != len(messages):
            raise Violation(f"offsets: {sent} is at {offset} of queue {queue}, which had {len(messages)} messages")
        self.appended += 1
        messages.append(Visible(sent.number, sent.key, sent.tag, self.appended, only_for))

    def check_storage_order(self, topic_id: int, sent: Sent, ledger: Ledger) -> None:
        """On a key-ordered topic, a message must not follow one of its key that was sent after it was stored."""
        if sent.stored_us is None or sent.delivery_time_ms:
            return
        for queue in self._queues_of(topic_id).values():
            for other in (ledger.messages[each.number] for each in queue.messages if each.key == sent.key):
                if other.began_us > sent.stored_us and not other.delivery_time_ms:
                    raise Violation(f"key order: {sent} became visible after {other}")

    def owed(self, place: Place) -> Iterator[tuple[int, Visible]]:
        """Yield the offsets and messages that a group has yet to finish on a queue."""
        return (each for each in self._deliverable(place) if each[0] >= self.positions[place].purge_end)

    def _deliverable(self, place: Place) -> Iterator[tuple[int, Visible]]:
        queue, position = self.queues[place.topic_id, place.queue], self.positions[place]
        for offset in range(max(position.start, queue.first_offset), len(queue.messages)):
            message = queue.messages[offset]
            matches = place.group != FILTERED or message.tag == FILTERED
            # A copy for one group bypasses its filter.
            is_own_copy = message.only_for == place.group_number or offset in position.inherited
            is_wanted = is_own_copy if message.only_for else matches
            if is_wanted and offset not in position.finished:
                yield offset, message

    def leased(self, place: Place, command: c.Lease, result: Leased, now_ms: int, ledger: Ledger) -> None:
        """Check and note the result of a lease."""
        position = self.positions[place]
        owed, taken = (
            dict(self._deliverable(place)),
            {offset: span for span in result.spans for offset in _offsets(span)},
        )
        for offset, span in taken.items():
            if offset not in owed:
                raise Violation(f"delivery: {place} got offset {offset}, which is finished or not for it")
            # On a key-ordered topic, a failure also ends the leases of its key's later messages.
            if now_ms < position.leases.get(offset, (0, 0))[1] and not result.ordered_by_key:
                raise Violation(f"delivery: {place} got offset {offset}, which is still leased")
            position.leases[offset] = span.lease, span.lease_until_ms
        if result.ordered_by_key:
            self._check_key_order(place, {owed[offset]: span.lease for offset, span in taken.items()}, ledger)
            if command.reserves_tokens:
                for key, count in Counter(owed[offset].key for offset in taken).items():
                    ledger.tokens[place.topic_id, place.group, key] += count - 1

    def _check_key_order(self, place: Place, tokens: dict[Visible, int], ledger: Ledger) -> None:
        for number in self._queues_of(place.topic_id):
            for offset, other in self.owed(place._replace(queue=number)):
                if other not in tokens and any(each.key == other.key and each.rank > other.rank for each in tokens):
                    raise Violation(f"key order: {place} got {[*tokens]} before {other} at {offset} of queue {number}")
        named = {(place.topic_id, place.group, message.key): token for message, token in tokens.items()}
        for name, token in named.items():
            if token <= ledger.tokens.get(name, 0):
                raise Violation(f"fencing: {name} got token {token} after {ledger.tokens[name]}")
        ledger.tokens.update(named)

    def settled(self, places: Sequence[Place], command: c.Command, result: RangesDone, now_ms: int) -> None:
        """Check and note an acknowledgement, a negative one, an extension or a release. Each range has a place."""
        for place, leased, rejection in zip(places, command.ranges, result.results, strict=True):
            position = self.positions[place]
            for offset in _offsets(leased) if rejection is None else ():
                if offset not in position.leases:
                    continue
                if position.leases[offset][0] != leased.lease:
                    if not isinstance(command, c.Release):
                        raise Violation(f"fencing: {command} was accepted, but offset {offset} has another lease")
                elif isinstance(command, c.Acknowledge):
                    self._finish(position, offset)
                else:
                    position.leases[offset] = leased.lease, now_ms + getattr(command, "lease_ms", 0)

    def stepped(self, first: c.Command) -> None:
        """Move the leases back if the first command of an entry steps back."""
        back_ms = first.from_ms - first.to_ms if isinstance(first, c.StepTime) else 0
        for position in self.positions.values() if back_ms > 0 else ():
            position.leases = {at: (token, until_ms - back_ms) for at, (token, until_ms) in position.leases.items()}

    def died(self, place: Place, offsets: Sequence[int]) -> None:
        """Note dead letters. Those that are not leased have been dead before."""
        position = self.positions[place]
        for offset in position.leases.keys() & offsets:
            self._finish(position, offset)
            position.dead.add(offset)

    def reset(self, place: Place, command: c.ResetQueue) -> None:
        """Note a reset. A repeat changes nothing."""
        queue, old = self.queues[place.topic_id, place.queue], self.positions[place]
        if command.reset_ms > old.reset_ms:
            start = min(max(command.offset, queue.first_offset), len(queue.messages))
            dead = {offset for offset in old.dead if offset < start}
            self.positions[place] = Position(start, dead=dead, reset_ms=command.reset_ms, inherited=old.inherited)

    def started_like(self, place: Place, other: Place, command: c.CopyPosition, next_offset: int | None) -> None:
        """Note that a group has got the other's position, or the planned one if the other has no `next_offset`."""
        if command.reset_ms <= self.positions[place].reset_ms:
            return
        position = deepcopy(self.positions[other]) if next_offset is not None else Position(command.offset)
        messages = self.queues[place[2:]].messages
        copies = {offset for offset, each in enumerate(messages) if 0 != each.only_for == other.group_number}
        position.inherited |= copies
        # The other group has skipped what was redriven for this one.
        passed = {offset for offset, each in enumerate(messages[: next_offset or 0]) if each.only_for}
        position.finished |= passed - position.inherited
        position.reset_ms = command.reset_ms
        self.positions[place] = position

    def left(self, group_number: int, topic_id: int) -> None:
        """Note that a group has left a topic. If it returns, it is owed every message that is still there."""
        for place in [*self.positions]:
            if (place.group_number, place.topic_id) == (group_number, topic_id):
                self.positions[place] = Position(purge_end=self.positions[place].purge_end)

    def advanced(self, place: Place, command: c.AdvanceGroup, followed_until: int) -> None:
        """Note that a mirror skips messages, unless a consumer or a reset has come first."""
        position = self.positions[place]
        seen = [offset + 1 for offset in (*position.finished, *position.leases)]
        at = max(position.start, self.queues[place[2:]].first_offset, *seen)
        # A lease also moves the cursor over messages that wait for their key, and its result does not show those.
        has_moved = at <= command.from_offset and followed_until >= command.offset
        if has_moved and position.reset_ms == command.reset_ms:
            position.finished.update(range(command.from_offset, command.offset))

    def trimmed(self, topic_id: int, number: int, first_offset: int, places: Sequence[Place]) -> None:
        """Check that retention has removed nothing that a group with a position still needs."""
        for place in places:
            if any(offset < first_offset for offset, _ in self.owed(place)):
                raise Violation(f"retention: {place} had not finished all below {first_offset}")
        self.queues[topic_id, number].first_offset = first_offset

    def purged(self, command: c.PurgeQueue, result: Purged, first_offset: int, places: Sequence[Place]) -> None:
        """Check and note a purge. A command removes messages only once every group has moved past them.

        `first_offset` is the queue's after the whole entry.
        """
        queue = self.queues[command.topic_id, command.queue]
        end = max(min(command.end_offset, len(queue.messages)), queue.first_offset)
        before = queue.first_offset
        queue.first_offset += result.removed
        # The result does not count redriven copies.
        copies = sum(bool(each.only_for) for each in queue.messages[before : min(first_offset, end)])
        queue.first_offset += max(min(copies, min(first_offset, end) - queue.first_offset), 0)
        if queue.first_offset > end or (result.complete and queue.first_offset < end):
            raise Violation(f"purge: {command} has left the queue at offset {queue.first_offset}")
        # `positions` lacks a group that has joined the queue but has not leased yet.
        for place in {*self.positions, *places}:
            if place[2:] != (command.topic_id, command.queue):
                continue
            position = self.positions[place]
            position.purge_end = max(position.purge_end, end)
            if queue.first_offset > before or result.complete:
                position.start = max(position.start, end)
                position.leases = {offset: lease for offset, lease in position.leases.items() if offset >= end}

    def dropped(self, topic_id: int, number: int) -> None:
        """Forget a queue. It starts again, empty, if a recovery loses its topic's deletion."""
        if self.queues.pop((topic_id, number), Queue()).messages:
            self.emptied.add(topic_id)
        for place in [place for place in self.positions if place[2:] == (topic_id, number)]:
            del self.positions[place]

    def _finish(self, position: Position, offset: int) -> None:
        del position.leases[offset]
        position.finished.add(offset)

    def _queues_of(self, topic_id: int) -> dict[int, Queue]:
        return {number: queue for (of, number), queue in self.queues.items() if of == topic_id}


def _offsets(span: LeasedSpan | c.LeasedRange) -> range:
    return range(span.first_offset, span.first_offset + span.count)
