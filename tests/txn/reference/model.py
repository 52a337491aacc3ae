"""A slow, simple reference model of a shard, with one dict entry per message. The state machine must match it."""

from collections.abc import Callable
from itertools import groupby
from operator import itemgetter

from msgspec.structs import replace

from tallymq.txn.model.commands import (
    Acknowledge,
    Decide,
    Decision,
    Extend,
    Lease,
    LeasedRange,
    NegativeAcknowledge,
    Prepare,
    Publish,
    Release,
    TrimQueue,
)
from tallymq.txn.model.outcomes import (
    Decided,
    DecisionOutcome,
    HalfBatchStored,
    Leased,
    Prepared,
    QueueTrimmed,
    RangesDone,
    Rejection,
    Stored,
    StoredBatch,
)
from tests.txn.reference.cross_shard import CrossShard
from tests.txn.reference.hold_queues import HoldQueues, MessageId, Place
from tests.txn.reference.types import OPEN, Group, Half, Status

QUARTER_MS = 15 * 60 * 1000
DAY_MS = 24 * 60 * 60 * 1000
WINDOW_MS = 60 * 60 * 1000
TOPIC, QUEUE_COUNT = "transfers", 2


class Model:
    """A topic of two queues, optionally `ordered` by key, and groups that share the same settings."""

    def __init__(
        self, attempts_max: int, lease_ms: int, backoff_ms_min: int, backoff_ms_max: int, *, ordered: bool
    ) -> None:
        self.ordered = ordered
        self.takes_turns = False
        self.lines = HoldQueues()
        self.key_of: dict[MessageId, int] = {}
        self.queue_id_of: dict[MessageId, Place] = {}
        self.attempts_max = attempts_max
        self.lease_ms = lease_ms
        self.backoff_ms_min, self.backoff_ms_max = backoff_ms_min, backoff_ms_max
        self.logs: list[list[MessageId]] = [[] for _ in range(QUEUE_COUNT)]
        self.frames: dict[tuple[int, int], tuple[Publish | Prepare, Stored | Prepared]] = {}
        self.halves: dict[tuple[int, int], Half] = {}
        self.cross_shard = CrossShard(self.halves, self.frames)
        self.delayed: list[tuple[int, int, int, int, MessageId]] = []
        self.visible: dict[tuple[int, int], list[MessageId]] = {}
        self.groups: dict[tuple[str, int], Group] = {}
        self.deleted: set[str] = set()
        self.rolled_back: set[MessageId] = set()
        # Each message's entry, each queue's first offset, and the (offset, time) of what became visible together.
        self.index_of: dict[MessageId, int] = {}
        self.first = [0] * QUEUE_COUNT
        self.together: list[list[tuple[int, int]]] = [[] for _ in range(QUEUE_COUNT)]

    def store(
        self, frame: Publish | Prepare, index: int, batch_first: int, now_ms: int
    ) -> Stored | Prepared | Rejection:
        """Publish or prepare."""
        name = (frame.identity.instance, frame.identity.sequence)
        if name in self.frames:
            return self._again(*self.frames[name], frame, now_ms)
        refusal = self._refusal(frame, now_ms) or self.cross_shard.refusal(frame, now_ms)
        if refusal is not None:
            return refusal
        if isinstance(frame, Publish) and self.ordered:
            self.append_visible(now_ms)
        stored: list[StoredBatch] = []
        halves: list[HalfBatchStored] = []
        position = 0
        for number, batch in enumerate(frame.batches, batch_first):
            ids = [(*name, position + record) for record in range(batch.count)]
            self.index_of.update(dict.fromkeys(ids, index))
            if self.ordered:
                self.key_of.update(zip(ids, batch.key_hashes, strict=True))
                self.queue_id_of.update({one: (index, number, record) for record, one in enumerate(ids)})
            due_ms = list(batch.delivery_times_ms) or [0] * batch.count
            if isinstance(frame, Publish):
                now_visible = self._part(batch.queue, index, number, ids, due_ms, now_ms)
                now_visible = [one for one in now_visible if not self._is_held_back(batch.queue, one)]
                stored.append(StoredBatch(batch.queue, len(self.logs[batch.queue]), len(now_visible)))
                self._append(batch.queue, now_visible, now_ms)
            else:
                check_ms = now_ms + frame.check_after_ms
                who = (frame.producer_group, frame.principal, check_ms)
                half = Half(index, number, batch.queue, ids, due_ms, *who, ["in doubt"] * batch.count, batch.key_hashes)
                self.halves[index, number] = half
                self.cross_shard.stored(frame, half, is_first=number == batch_first)
                for one, due in zip(ids, due_ms, strict=True):
                    if self.ordered and due <= now_ms:
                        self.lines.stand(self.queue_id_of[one], batch.queue, self.key_of[one])
                halves.append(HalfBatchStored(index, number, batch.queue, position, batch.count))
            position += batch.count
        answer = (
            Stored(tuple(stored), repeated=False)
            if isinstance(frame, Publish)
            else Prepared(tuple(halves), repeated=False)
        )
        self.frames[name] = (frame, answer)
        return answer

    def _again(
        self, before: Publish | Prepare, answer: Stored | Prepared, frame: Publish | Prepare, now_ms: int
    ) -> Stored | Prepared | Rejection:
        same = type(before) is type(frame) and all(
            getattr(before, field, None) == getattr(frame, field, None)
            for field in ("producer_group", "principal", "batches", "participants", "coordinator")
        )
        if not same:
            return Rejection.FRAME_DIFFERS
        name = (frame.identity.instance, frame.identity.sequence)
        until_ms = max(before.identity.deadline_ms, min(frame.identity.deadline_ms, now_ms + QUARTER_MS))
        self.frames[name] = (replace(before, identity=replace(before.identity, deadline_ms=until_ms)), answer)
        return type(answer)(answer.batches, True)

    def _refusal(self, frame: Publish | Prepare, now_ms: int) -> Rejection | None:
        if now_ms > frame.identity.deadline_ms:
            return Rejection.DEADLINE_PASSED
        if frame.identity.deadline_ms - now_ms > QUARTER_MS:
            return Rejection.DEADLINE_TOO_FAR
        seen = set()
        for batch in frame.batches:
            if batch.topic != TOPIC or batch.queue >= QUEUE_COUNT:
                return Rejection.UNKNOWN_QUEUE
            if batch.queue_count != QUEUE_COUNT:
                return Rejection.QUEUE_COUNT_CHANGED
            if self.ordered and len(batch.key_hashes) != batch.count:
                return Rejection.TOPIC_ORDER_CHANGED
            if self.ordered and any(key_hash % QUEUE_COUNT != batch.queue for key_hash in batch.key_hashes):
                return Rejection.WRONG_QUEUE
            if batch.queue in seen:
                return Rejection.QUEUE_TWICE
            seen.add(batch.queue)
            if any(due_ms - now_ms > 40 * DAY_MS for due_ms in batch.delivery_times_ms):
                return Rejection.DELIVERY_TIME_TOO_FAR
        return None

    def _part(
        self, queue: int, index: int, batch: int, ids: list[MessageId], due_ms: list[int], now_ms: int
    ) -> list[MessageId]:
        """Hold back the delayed messages, and return those that are visible now."""
        self.delayed += [(due, queue, index, batch, one) for one, due in zip(ids, due_ms, strict=True) if due > now_ms]
        return [one for one, due in zip(ids, due_ms, strict=True) if due <= now_ms]

    def _is_held_back(self, queue: int, one: MessageId) -> bool:
        """A published message queues behind all other messages of its key."""
        if not self.ordered or not self.lines.has_hold_queue(queue, self.key_of[one]):
            return False
        self.lines.held[self.queue_id_of[one]] = (queue, self.key_of[one], one)
        return True

    def decide(self, command: Decide, now_ms: int) -> Decided:
        """Decide, record by record."""
        return Decided(tuple(self._decide_one(command, decision, now_ms) for decision in command.decisions))

    def _decide_one(self, command: Decide, decision: Decision, now_ms: int) -> DecisionOutcome:
        name = (decision.index, decision.batch)
        half = self.halves.get(name)
        if half is None:
            return DecisionOutcome(0, 0, Rejection.HANDLE_EXPIRED)
        if half.ids[0][:2] != (decision.instance, decision.sequence):
            return DecisionOutcome(0, 0, Rejection.WRONG_HANDLE)
        operator = command.producer_group == "" and command.decided_by.startswith("operator")
        if not operator and (half.producer_group, half.principal) != (command.producer_group, command.principal):
            return DecisionOutcome(0, 0, Rejection.FOREIGN_HANDLE)
        if max(decision.commit, decision.roll_back) >= 2 ** len(half.ids):
            return DecisionOutcome(0, 0, Rejection.WRONG_HANDLE)
        fellows = [other for other in command.decisions if (other.index, other.batch) == name]
        for record in range(len(half.ids)):
            asked = (decision.commit | decision.roll_back) >> record & 1
            commit = any(other.commit >> record & 1 for other in fellows)
            roll_back = any(other.roll_back >> record & 1 for other in fellows)
            if asked and commit and roll_back:
                return DecisionOutcome(0, 0, Rejection.CONTRADICTION)
        if half.role != "alone":
            return self.cross_shard.decide(half, decision, self.mover(now_ms))
        return self._decide_records(half, decision, now_ms)

    def mover(self, now_ms: int) -> Callable[[Half, Decision], DecisionOutcome]:
        return lambda half, decision: self._decide_records(half, decision, now_ms)

    def _decide_records(self, half: Half, decision: Decision, now_ms: int) -> DecisionOutcome:
        already_committed = already_rolled_back = 0
        for record, one in enumerate(half.ids):
            commit, roll_back = decision.commit >> record & 1, decision.roll_back >> record & 1
            if half.states[record] == "in doubt" and (commit or roll_back):
                half.states[record] = "committed" if commit else "rolled back"
                is_due = half.due_ms[record] <= now_ms
                if roll_back:
                    self.rolled_back.add(one)
                elif not is_due:
                    self.delayed.append((half.due_ms[record], half.queue, half.index, half.batch, one))
                elif not self.ordered:
                    self.visible.setdefault((half.index, half.batch), []).append(one)
                if self.ordered:
                    goes_on = one if commit and is_due else None
                    self.lines.decided(self.queue_id_of[one], half.queue, self.key_of[one], goes_on)
                if "in doubt" not in half.states:
                    half.settled_ms = now_ms
            elif half.states[record] == "committed" and roll_back:
                already_committed |= 1 << record
            elif half.states[record] == "rolled back" and commit:
                already_rolled_back |= 1 << record
        return DecisionOutcome(already_committed, already_rolled_back)

    def _append(self, queue: int, ids: list[MessageId], now_ms: int) -> None:
        if ids:
            self.together[queue].append((len(self.logs[queue]), now_ms))
            self.logs[queue] += ids

    def append_visible(self, now_ms: int) -> None:
        """Append one entry's decided messages by half batch or, on an ordered topic, in storage order."""
        for name, ids in self.visible.items():
            self._append(self.halves[name].queue, sorted(ids), now_ms)
        self.visible = {}
        for queue, freed in self.lines.take_freed():
            self._append(queue, freed, now_ms)

    def trim(self, command: TrimQueue) -> QueueTrimmed | Rejection:
        """Messages that became visible together are trimmed together, once every group has finished them all."""
        if command.queue >= QUEUE_COUNT or command.topic != TOPIC:
            return Rejection.UNKNOWN_QUEUE
        queue = command.queue
        end = len(self.logs[queue])
        held = min([end, *(group.watermark() for name, group in self.groups.items() if name[1] == queue)])
        removed = 0
        for _, after in self.spans(queue):
            if after <= min(held, command.first_offset) and removed < max(command.limit, 1):
                self.first[queue] = after
                removed += 1
        return QueueTrimmed(self.first[queue], removed, held)

    def spans(self, queue: int) -> list[tuple[int, int]]:
        """Return the visibility time and end offset of each run of messages still on the queue."""
        parts = [part for part in self.together[queue] if part[0] >= self.first[queue]]
        ends = [offset for offset, _ in parts[1:]] + [len(self.logs[queue])]
        return [(when_ms, after) for (_, when_ms), after in zip(parts, ends, strict=False)]

    def past(self, queue: int, now_ms: int, retention_ms: int, messages_max: int) -> int:
        """Return the offset below which messages exceed the retention time or count."""
        until = self.first[queue]
        for when_ms, after in self.spans(queue):
            too_many = messages_max and len(self.logs[queue]) - until > messages_max
            if not too_many and not (retention_ms and when_ms + retention_ms <= now_ms):
                break
            until = after
        return until

    def needed(self) -> list[int]:
        """Return the entries whose bodies are still needed."""
        ids = [one for first, log in zip(self.first, self.logs, strict=True) for one in log[first:]]
        ids += [one for *_, one in self.delayed]
        ids += [one for *_, one in self.lines.held.values()]
        ids += [one for half in self.halves.values() for one in half.ids]
        for (_, queue), group in self.groups.items():
            ids += [self.logs[queue][offset] for offset in group.offsets("leased", "waiting", "dead")]
        return sorted({self.index_of[one] for one in ids})

    def expire(self, now_ms: int) -> None:
        """Fire every timer that is due."""
        for (_, queue), group in self.groups.items():
            late = [offset for offset in group.offsets("leased") if group.by_offset[offset].due_ms <= now_ms]
            self._fail(group, queue, late, now_ms, 0, dead=False)
        self._grant_key_locks(now_ms)
        self._expire_delayed(now_ms)
        for name, half in list(self.halves.items()):
            if half.settled_ms and half.settled_ms + WINDOW_MS <= now_ms:
                if self.cross_shard.is_needed(half):
                    half.settled_ms = now_ms
                    continue
                del self.halves[name]
        self.cross_shard.expire(now_ms)
        left = {half.ids[0][:2] for half in self.halves.values()}
        for name, (frame, _) in list(self.frames.items()):
            if name not in left and frame.identity.deadline_ms < now_ms:
                del self.frames[name]

    def _grant_key_locks(self, now_ms: int) -> None:
        for (_, queue), group in self.groups.items():
            group.grant_key_locks(now_ms, self.key_at(queue))

    def _expire_delayed(self, now_ms: int) -> None:
        due = sorted(delayed for delayed in self.delayed if delayed[0] <= now_ms)
        for (_, queue, _, _), parts in groupby(due, key=itemgetter(0, 1, 2, 3)):
            ids = [one for *_, one in parts]
            if not self.ordered:
                self._append(queue, ids, now_ms)
                continue
            for one in ids:
                self.lines.decided(self.queue_id_of[one], queue, self.key_of[one], one)
            self.append_visible(now_ms)
        self.delayed = [delayed for delayed in self.delayed if delayed[0] > now_ms]

    def _fail(self, group: Group, queue: int, offsets: list[int], now_ms: int, delay_ms: int, *, dead: bool) -> None:
        """On an ordered topic only each key's first message has failed. Those leased behind it were not handled."""
        if self.ordered and not dead:
            offsets = group.step_back(offsets, self.key_at(queue))
        for offset in offsets:
            self._failed(group.by_offset[offset], now_ms, delay_ms, dead=dead)

    def _failed(self, status: Status, now_ms: int, delay_ms: int, *, dead: bool) -> None:
        if dead or status.attempt >= self.attempts_max:
            status.word = "dead"
            return
        wait_ms = self.backoff_ms_min
        for _ in range(status.attempt - 1):
            wait_ms = min(wait_ms * 2, self.backoff_ms_max)
        status.word, status.lease, status.due_ms = "waiting", 0, now_ms + (delay_ms or wait_ms)

    def key_at(self, queue: int) -> Callable[[int], int]:
        return lambda offset: self.key_of[self.logs[queue][offset]]

    def take(self, name: tuple[str, int], answer: Leased, command: Lease, now_ms: int, until_ms: int) -> None:
        """Verify a lease offset by offset, and record it in the model."""
        group, records_max, key_records_max = self.groups[name], command.records_max, max(command.key_records_max, 1)
        due = {o for o in group.offsets("waiting") if group.by_offset[o].due_ms <= now_ms}
        end = len(self.logs[name[1]])
        in_turn = []
        if self.ordered and group.is_turn_of_new:
            in_turn = group.go_on(end, records_max, 1, self.key_at(name[1]))
        if self.ordered and not (group.is_turn_of_new and group.next_offset < end):
            due |= group.behind_those(due, key_records_max - 1, self.key_at(name[1]))
        room = records_max if group.is_turn_of_new else max(records_max - len(due), 0)
        if self.ordered and not group.is_turn_of_new:
            in_turn = group.go_on(end, room, key_records_max, self.key_at(name[1]))
        fresh = len(in_turn) if self.ordered else min(end - group.next_offset, room)
        count = sum(span.count for span in answer.spans)
        assert count == min(records_max, len(due) + fresh), "as much as there is, as far as it fits"
        due_count = len(due)
        group.lease_last += bool(count)
        for span in answer.spans:
            assert span.lease == group.lease_last
            assert span.lease_until_ms == until_ms
            records = [p for p in range(span.reference.count) if span.selected >> p & 1]
            assert span.selected.bit_count() == len(records) == span.count
            for offset, record in enumerate(records, span.first_offset):
                one = (span.instance, span.sequence, span.first_position + record)
                assert self.logs[name[1]][offset] == one, "the message that has this offset"
                assert one not in self.rolled_back
                if offset in in_turn:
                    in_turn.remove(offset)
                elif offset in group.by_offset:
                    assert offset in due, "not acknowledged, dead, leased to another, too early, or not its turn"
                    due.remove(offset)
                else:
                    assert offset == group.next_offset, "without gaps"
                    group.next_offset += 1
                    group.by_offset[offset] = Status("new")
                status = group.by_offset[offset]
                assert span.attempt == status.attempt + 1
                group.by_offset[offset] = Status("leased", span.attempt, span.lease, until_ms)
        assert count - (due_count - len(due)) == fresh, "the kind whose turn it is gets all that it can take"
        is_new_owed = count > fresh or (group.is_turn_of_new and not fresh)
        group.is_turn_of_new = self.takes_turns and is_new_owed and group.next_offset < end
        if command.reserves_tokens and count:
            group.lease_last += min(count, key_records_max) - 1

    def about_ranges(
        self, group_name: str, command: Acknowledge | NegativeAcknowledge | Extend | Release, now_ms: int
    ) -> RangesDone:
        """Apply an acknowledgement, negative acknowledgement, extension or postponement."""
        return RangesDone(tuple(self._about(group_name, leased, command, now_ms) for leased in command.ranges))

    def _about(
        self,
        group_name: str,
        leased: LeasedRange,
        command: Acknowledge | NegativeAcknowledge | Extend | Release,
        now_ms: int,
    ) -> Rejection | None:
        group = self.groups.get((group_name, leased.queue))
        if group is None or not 0 < leased.lease <= group.lease_last or leased.count == 0:
            return Rejection.LEASE_LOST
        offsets = range(leased.first_offset, leased.first_offset + leased.count)
        if offsets[-1] >= group.next_offset:
            return Rejection.LEASE_LOST
        if isinstance(command, Release):
            own = [each for each in group.offsets("leased") if group.by_offset[each].lease == leased.lease]
            if own := [each for each in own if each in offsets]:
                self._postpone(group, leased.queue, own, now_ms + command.delay_ms)
                return None
        touched = [group.by_offset[offset] for offset in offsets if offset in group.by_offset]
        if any(status.word == "dead" for status in touched):
            return Rejection.LEASE_LOST
        held = sorted(set(offsets).intersection(group.offsets(*OPEN)))
        if any(group.by_offset[offset].lease != leased.lease for offset in held):
            return Rejection.LEASE_LOST
        if isinstance(command, NegativeAcknowledge):
            self._fail(group, leased.queue, held, now_ms, command.delay_ms, dead=command.dead_letter)
            held = []
        for status in [group.by_offset[offset] for offset in held]:
            if isinstance(command, Acknowledge):
                status.word = "acknowledged"
            else:
                status.due_ms = now_ms + (command.lease_ms or self.lease_ms)
        self._grant_key_locks(now_ms)
        return None

    def _postpone(self, group: Group, queue: int, offsets: list[int], due_ms: int) -> None:
        for offset in group.step_back(offsets, self.key_at(queue)) if self.ordered else offsets:
            attempt = group.by_offset[offset].attempt - 1
            group.by_offset[offset] = Status("waiting", attempt, due_ms=due_ms, is_postponed=True)
