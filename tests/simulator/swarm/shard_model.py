"""Applies a shard's committed entries to a state of its own, and checks each against the model."""

from collections import Counter
from collections.abc import Iterator, Sequence
from copy import deepcopy
from typing import TYPE_CHECKING, Self

from tallymq.proto.messaging_pb2 import RecordBatch
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.raftlog.transport.codec import decode_entry
from tallymq.txn import machine
from tallymq.txn.consumption.provisional import held_topics
from tallymq.txn.messages import usage
from tallymq.txn.model import bits, keys
from tallymq.txn.model import commands as c
from tallymq.txn.model.draft import decode, reading
from tallymq.txn.model.outcomes import LeasedSpan, Rejection, Result
from tallymq.txn.model.state import CursorState, DeadState, DelayedState, GroupState, QueueEntry, QueueState, Source
from tallymq.txn.model.types import (
    MACHINE_VERSION_MIN,
    REFUNDS_VERSION,
    Delete,
    Effect,
    GroupChanged,
    Put,
    QueueGrew,
    Reference,
)
from tallymq.txn.model.versions import machine_version
from tallymq.txn.queries import lookup, quotas
from tallymq.txn.queries.cross_shard import recorded_version
from tallymq.txn.queries.departures import left_topic_ms
from tests.simulator.swarm.catalog import Catalog
from tests.simulator.swarm.clocks import Lifetimes
from tests.simulator.swarm.deliveries import BY_OFFSETS, Deliveries, Place
from tests.simulator.swarm.ledger import Sent, number_of
from tests.simulator.watch import Violation
from tests.support.reference_counts import count_all, pairs, wrong_usage
from tests.support.view import SortedView

if TYPE_CHECKING:
    from tests.simulator.swarm.world import Swarm

RECOUNT_EVERY = 16
"""Entries between two recounts, each of which reads the whole state."""

Copies = Counter[tuple[int, int]]
"""Messages that were appended again, by the run that asked for them and their number."""


class ShardModel:
    """A shard's log, its state and its model. Its methods raise Violation."""

    def __init__(self, world: Swarm, number: int) -> None:
        self.number = number
        self.payloads: list[bytes] = []
        self.results: list[tuple[Result, ...]] = []
        self.stamped_ms = 0
        self.view = SortedView()
        self.deliveries = Deliveries()
        self.catalog = Catalog(set())
        self.lifetimes = Lifetimes()
        self.ids: dict[tuple[int, int], tuple[int, int, int]] = {}
        """The ID of each visible message, by topic id and number."""
        self._left_ms: dict[tuple[int, str], int] = {}
        """The last departure that the model has followed, by group number and topic."""
        self._world = world
        self._topic_ids: dict[str, int] = {}
        self._group_numbers: dict[str, int] = {}
        """Those before the entry that is being checked."""
        self._joined: set[Place] = set()
        """In an entry that trims: where groups had a position before the command that is being checked."""

    def copy(self) -> Self:
        """Return a backup."""
        return deepcopy(self, {id(self._world): self._world, id(self.results): [*self.results]})

    def apply(self, payload: bytes) -> None:
        """Commit an entry. An empty one begins a term."""
        self.payloads.append(payload)
        if not payload:
            self.results.append(())
            return
        entry = decode_entry(len(self.payloads), payload)
        self.stamped_ms = entry.stamped_ms
        self._check_versions(entry.commands)
        try:
            results, effects = machine.apply(self.view, entry, metadata_shard=self.number == METADATA_SHARD)
        except Exception as error:
            raise Violation(f"state machine: {error!r} in {entry}") from error
        self.results.append(results)
        for command, result in zip(entry.commands, results, strict=True):
            self._world.note_applied(self.number, entry.index, command, result)
            self._world.coverage.applied(self, command, result, effects)
        self._joined = {*self.places()} if any(isinstance(each, c.TrimQueue) for each in entry.commands) else set()
        idle, copies = self._idle_consumers(effects), self.write(effects)
        self.deliveries.stepped(entry.commands[0])
        self.lifetimes.check(self.view, entry, effects, self._world.now_ms)
        if missed := [
            each for each in idle if self._has_leasable(*each) and not lookup.queue(self.view, *each[1:]).dropping
        ]:
            raise Violation(f"wake-up: {missed} can lease, but their consumers are not woken")
        for command, result in zip(entry.commands, results, strict=True):
            if not isinstance(result, Rejection):
                self._follow(command, result, copies)
            self.catalog.applied(command, result)
        if +copies:
            raise Violation(f"redrive: messages {[*+copies]} were appended again without a request")
        if self.number == METADATA_SHARD and not all(command.may_defer_replication for command in entry.commands):
            self.catalog.compare(self.view)
        self._topic_ids.clear()
        self._group_numbers.clear()
        if entry.index % RECOUNT_EVERY == 0:
            self.recount()

    def _check_versions(self, commands: Sequence[c.Command]) -> None:
        supported, recorded = min(node.version for node in self._world.nodes.values()), recorded_version(self.view)
        for command in commands:
            needed = machine_version([command])
            recorded = max(recorded, needed) if isinstance(command, c.RaiseVersion) else recorded
            if needed > supported:
                raise Violation(f"version: a member supports only {supported}, and cannot apply {command}")
            if needed > MACHINE_VERSION_MIN and self._world.faults.is_held:
                raise Violation(f"version: the upgrade is held, and shard {self.number} has {command}")
            if needed >= REFUNDS_VERSION and needed > recorded:
                raise Violation(f"version: shard {self.number} has recorded only {recorded} before {command}")

    def recount(self) -> None:
        """Compare the stored counters with a recount."""
        if self.view.range(keys.BODIES, keys.end_of(keys.BODIES), 1 << 30) != count_all(self.view):
            raise Violation(f"bodies: shard {self.number} keeps others than its state refers to")
        self._check_queues()
        if quotas.is_counted(self.view) and (wrong := wrong_usage(self.view)):
            raise Violation(f"usage: shard {self.number} has counters that differ from a recount: {wrong}")
        counters = self.view.range(keys.COUNTING, keys.end_of(keys.COUNTING), 1)
        if counters and counters[0][0] != keys.COUNTING:
            raise Violation(f"usage: shard {self.number} has {counters} before it counts, unlike an earlier version")

    def _check_queues(self) -> None:
        """Each queue counts its delayed messages, and is held by the groups that were created for its topic."""
        groups = [each.info for each in lookup.group_records(self.view, "", 1 << 20) if each.info]
        for key, queue in pairs(self.view, keys.QUEUES, QueueState):
            if queue.removing:
                continue
            topic, number = keys.queue_name(key)
            prefix = keys.DELAYED + keys.queue_id_of(queue.topic_id, number)
            dated = [each for _, each in pairs(self.view, prefix, DelayedState) if each.published_ms]
            if queue.dated_bytes != sum(map(usage.size_of, dated)):
                raise Violation(f"usage: {queue} has the delayed messages {dated}")
            prefix = keys.ENTRIES + keys.queue_id_of(queue.topic_id, number)
            copies = [each for _, each in pairs(self.view, prefix, QueueEntry) if each.redrive is not None]
            counted = sum(each.count for each in copies if each.first_offset >= queue.redriven_from)
            if queue.redriven not in (0, counted):
                raise Violation(f"usage: {queue} has the redriven copies {copies}")
            holders = {group.name for group in groups if topic in held_topics(group.options)}
            if missing := holders - lookup.group_watermarks(self.view, topic, number).keys():
                raise Violation(f"retention: {missing} do not hold queue {number} of {topic}")

    # Writes

    def write(self, effects: Sequence[Effect]) -> Copies:
        """Store effects, and note new messages and dead letters. Return the redriven copies."""
        for effect in effects:
            key = getattr(effect, "key", b"")
            if key[:1] == keys.QUEUES and (queue := reading(self.view).get(key, QueueState)):
                self._topic_ids[keys.queue_name(key)[0]] = queue.topic_id
            elif key[:1] == keys.GROUPS and (group := reading(self.view).get(key, GroupState)) and group.number:
                self._group_numbers[key[1:].decode()] = group.number
        self.view.fold(effects)
        copies = Copies()
        for put in (effect for effect in effects if isinstance(effect, Put)):
            if put.key[:1] == keys.ENTRIES:
                copies.update(self._append(put.key, decode(put.value, QueueEntry)))
            elif put.key[:1] == keys.DEAD_LETTERS:
                self.deliveries.died(self.place_of(put.key), dead_offsets(decode(put.value, DeadState)))
        return copies

    def _append(self, key: bytes, entry: QueueEntry) -> Iterator[tuple[int, int]]:
        topic_id, number, ledger = keys.number_at(key, 1), keys.queue_number_of(key[1:]), self._world.ledger
        known = len(self.deliveries.queues[topic_id, number].messages)
        for offset, (sent, message_id) in enumerate(self.messages_of(entry), entry.first_offset):
            if offset < known:
                # Retention has cut the entry.
                continue
            if entry.redrive is None:
                if (topic_id, sent.number) in self.ids:
                    raise Violation(f"duplicate: {sent} is visible twice")
                self.ids[topic_id, sent.number] = message_id
                ledger.check_visible(sent, self.stamped_ms)
                if entry.key_hashes:
                    self.deliveries.check_storage_order(topic_id, sent, ledger)
            elif self.ids.get((topic_id, sent.number)) != message_id:
                raise Violation(f"redrive: {sent} came back with the ID {message_id}")
            elif not entry.redrive.attempts:
                yield entry.redrive.redrive_id, sent.number
            self.deliveries.append(topic_id, number, offset, sent, entry.redrive.group_number if entry.redrive else 0)

    def messages_of(self, entry: QueueEntry) -> Iterator[tuple[Sent, tuple[int, int, int]]]:
        """Yield the messages of a queue entry, each with its ID."""
        source: Source = entry.source
        batch = self.read(source.reference)
        for record in bits.numbers(bits.unpack(entry.selected) or bits.full(len(batch))):
            yield batch[record], (source.instance, source.sequence, source.first_position + record)

    def read(self, reference: Reference) -> list[Sent]:
        """Return the messages of a stored batch."""
        encoded = self.payloads[reference.index - 1][reference.start : reference.start + reference.length]
        return [self._world.ledger.messages[number_of(each.body)] for each in RecordBatch.FromString(encoded).records]

    def _idle_consumers(self, effects: Sequence[Effect]) -> list[tuple[str, str, int]]:
        """Return each group, topic and queue that has nothing to lease before these effects, and gets no wake-up.

        A leader looks only after a wake-up, so the effects must not give it anything.
        """
        written = [each.key for each in effects if isinstance(each, Put | Delete)]
        topics = {keys.queue_name(key)[0] for key in written if key[:1] == keys.QUEUES}
        topic_ids = {key[1:9] for key in written if key[:1] == keys.CURSORS}
        found = []
        for key, cursor in pairs(self.view, keys.CURSORS, CursorState) if topics or topic_ids else ():
            named = group, topic, queue = cursor.group, cursor.topic, keys.queue_number_of(key[1:])
            wake_ups = QueueGrew(topic, queue), QueueGrew(topic, queue, group), GroupChanged(group)
            is_affected = (topic in topics or key[1:9] in topic_ids) and group != BY_OFFSETS
            # A leader always leases for a group that has no position yet.
            is_affected = is_affected and not cursor.is_provisional
            if is_affected and not any(each in effects for each in wake_ups) and not self._has_leasable(*named):
                found.append(named)
        return found

    def _has_leasable(self, group: str, topic: str, queue: int) -> bool:
        place = self.place(group, topic, queue)
        has_position = lookup.has_position(self.view, group, place.topic_id, queue)
        return has_position and lookup.has_leasable(self.view, group, topic, queue, self.stamped_ms)

    def _followed_until(self, place: Place) -> int:
        key = keys.cursor_key(keys.cursor_id_of(place.topic_id, place.queue, place.group_number))
        cursor = reading(self.view).get(key, CursorState)
        return cursor.followed_until if cursor else 0

    # Commands

    def _follow(self, command: c.Command, result: Result, copies: Copies) -> None:  # noqa: C901 - a case per command
        deliveries, ledger = self.deliveries, self._world.ledger
        place = self.place(*(getattr(command, name, "") for name in ("group", "topic")), getattr(command, "queue", 0))
        match command:
            case c.Lease():
                self._check_bodies(place, result.spans)
                self._joined.add(place)
                deliveries.leased(place, command, result, self.stamped_ms, ledger)
            case c.Acknowledge() | c.NegativeAcknowledge() | c.Extend() | c.Release():
                places = [self.place(command.group, each.topic, each.queue) for each in command.ranges]
                deliveries.settled(places, command, result, self.stamped_ms)
            case c.ResetQueue() if command.reset_ms > self._left_ms.get((place.group_number, command.topic), 0):
                deliveries.reset(place, command)
            case c.CopyPosition() if command.reset_ms > self._left_ms.get((place.group_number, command.topic), 0):
                other = self.place(command.like, command.topic, command.queue)
                has_position = lookup.has_position(self.view, command.like, place.topic_id, place.queue)
                found = lookup.group_queue(self.view, command.like, command.topic, place.queue)
                deliveries.started_like(place, other, command, found.next_offset if has_position else None)
            case c.LeaveTopic():
                self.follow_departures(command.name, [command.topic])
            case c.CopyDeparture() | c.PutGroup(new_only=False):
                self.follow_departures(command.name, [each.topic for each in command.options if each.left_ms])
            case c.AdvanceGroup():
                deliveries.advanced(place, command, self._followed_until(place))
            case c.TrimQueue():
                places = [each for each in self.places() if each[2:] == place[2:] and each in self._joined]
                deliveries.trimmed(place.topic_id, place.queue, result.first_offset, places)
            case c.PurgeQueue():
                stored = lookup.queue(self.view, command.topic, command.queue)
                first_offset = command.end_offset if stored is None else stored.first_offset
                deliveries.purged(command, result, first_offset, [*self.places()])
            case c.DropQueue() if result.complete:
                deliveries.dropped(command.topic_id, command.queue)
            case c.DropDeadLetters() | c.DiscardDeadLetters():
                dead = deliveries.positions[place].dead
                is_named = isinstance(command, c.DiscardDeadLetters)
                dead.difference_update(command.offsets if is_named else sorted(dead)[: result.dropped])
            case c.RedriveDeadLetters() | c.Redeliver():
                self._append_again(place, command, result.count, copies)
            case c.ReapplyRange():
                # A repeat appends nothing, and the others leave out what was overtaken.
                page = c.Redeliver(command.group, command.topic, 0, command.queue, command.offsets, command.reset_ms)
                self._append_again(place, page, 0, copies)
            case c.ConfirmDelete() | c.RemoveTopic():
                ledger.deleted_us[command.name] = self._world.now_us

    def follow_departures(self, group: str, topics: Sequence[str]) -> None:
        """Forget a group's positions on those of the topics whose stored time of departure is new."""
        for topic in topics:
            number = self.place(group, topic, 0).group_number
            left_ms = left_topic_ms(lookup.group(self.view, group), topic)
            if left_ms > self._left_ms.get((number, topic), 0):
                self._left_ms[number, topic] = left_ms
                for queue in lookup.queues(self.view, "", 0, 1 << 20):
                    if queue.topic == topic:
                        self.deliveries.left(number, queue.topic_id)

    def _check_bodies(self, place: Place, spans: Sequence[LeasedSpan]) -> None:
        for span in spans:
            wanted = self.deliveries.queues[place[2:]].messages[span.first_offset : span.first_offset + span.count]
            batch = self.read(span.reference)
            if [batch[record].number for record in bits.numbers(span.selected)] != [each.number for each in wanted]:
                raise Violation(f"delivery: {span} does not have the bodies of {wanted}")

    def _append_again(self, place: Place, command: c.Command, count: int, copies: Copies) -> None:
        messages, position = self.deliveries.queues[place[2:]].messages, self.deliveries.positions[place]
        named = Counter(
            (command.redrive_id, messages[offset].number) for offset in command.offsets if offset < len(messages)
        )
        taken = position.dead.intersection(command.offsets) if isinstance(command, c.RedriveDeadLetters) else set()
        if taken and command.checked_offsets:
            # The command leaves the letters whose keys got a message after the leader's check.
            taken = {offset for offset in taken if copies[command.redrive_id, messages[offset].number] > 0}
            named = Counter((command.redrive_id, messages[offset].number) for offset in taken)
        due = len(taken)
        if not due <= count <= (named & copies).total():
            raise Violation(f"redrive: {command} counts {count} of {due} dead letters, and appended {[*copies]}")
        if isinstance(command, c.RedriveDeadLetters):
            position.dead -= taken
        else:
            # It also takes the dead letters of earlier repairs, which are copies for this group.
            repairs = {each for each in position.dead.intersection(command.offsets) if messages[each].only_for}
            stored = pairs(self.view, keys.DEAD_LETTERS, DeadState) if repairs else ()
            kept = [dead_offsets(dead) for key, dead in stored if self.place_of(key) == place]
            position.dead -= repairs.difference(*kept)
        copies.subtract(named)

    # Names

    def place(self, group: str, topic: str, queue: int) -> Place:
        """Return the place that a command of the last entry meant, even if that entry removed its group or queue."""
        draft = reading(self.view)
        state, known = draft.get(keys.queue_key(topic, queue), QueueState), draft.get(keys.group_key(group), GroupState)
        number = (known and known.number) or self._group_numbers.get(group, 0)
        return Place(group, number, state.topic_id if state else self._topic_ids.get(topic, 0), queue)

    def place_of(self, key: bytes) -> Place:
        """Return the place of a key that begins with a cursor id."""
        cursor = reading(self.view).get(keys.cursor_key(key[1:21]), CursorState)
        return Place(cursor.group, keys.group_number_of(key[1:]), keys.number_at(key, 1), keys.queue_number_of(key[1:]))

    def places(self) -> list[Place]:
        """Return where the groups that take leases have a position."""
        cursors = pairs(self.view, keys.CURSORS, CursorState)
        return [
            self.place_of(key)
            for key, each in cursors
            if each.group != BY_OFFSETS and lookup.group(self.view, each.group)
        ]


def dead_offsets(dead: DeadState) -> list[int]:
    """Return the offsets of stored dead letters."""
    return [dead.first_offset + bit for bit in bits.numbers(bits.unpack(dead.outstanding))]
