"""Random histories of valid and invalid commands on one shard, checked against the model after each step."""

import random

from msgspec.structs import replace

from tallymq.txn.model import keys
from tallymq.txn.model.commands import (
    Acknowledge,
    CheckSent,
    Command,
    Confirm,
    Decide,
    Decision,
    EnsureQueue,
    Expire,
    Extend,
    Inquire,
    Lease,
    LeasedRange,
    NegativeAcknowledge,
    Prepare,
    PrepareCoordinator,
    PrepareParticipant,
    Publish,
    RaiseVersion,
    RecordChecks,
    Release,
    Resolve,
    TrimQueue,
)
from tallymq.txn.model.outcomes import Done, Expired, Leased, Result
from tallymq.txn.model.types import TURNS_VERSION, Batch, Identity
from tallymq.txn.queries import lookup
from tests.support.reference_counts import count_all
from tests.support.view import Shard
from tests.txn.reference.cross_shard import Words, compare_cross_shard, last_words
from tests.txn.reference.groups import Groups
from tests.txn.reference.model import QUEUE_COUNT, TOPIC, WINDOW_MS, Model
from tests.txn.reference.types import Group

GROUPS = ("bank", "audit")
PLENTY = 1 << 40
STEPS_MIN = 30
INSTANCE = 1 << 63
TOPIC_ID = 7


class History:
    """One random history, applied to a shard and to the model."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        settings = (self.random.randint(1, 4), 30_000, self.random.choice((0, 1000)), 5000)
        self.retention_ms, self.messages_max = self.random.choice((0, 20_000)), self.random.choice((0, 5))
        self.shard = Shard()
        self.ordered = self.random.random() < 0.5
        self.model = Model(*settings, ordered=self.ordered)
        # Half of the histories keep the rules of a cluster that is not upgraded.
        self.model.takes_turns = seed % 2 == 1
        if self.model.takes_turns:
            self.shard.do(RaiseVersion(TURNS_VERSION))
        # Drawn separately, so that cross-shard commands do not change the histories that have none.
        self.words = (
            Words(self.random, self.model.cross_shard, INSTANCE) if random.Random(~seed).random() < 0.3 else None
        )
        self.of_a_key = random.Random(f"{seed} of a key")
        self.leaving = random.Random(f"{seed} leaving")
        self.sequence = 0
        self.sent: list[Publish | Prepare] = []
        self.ranges: list[tuple[str, LeasedRange]] = []
        self.handles: list[tuple[int, int, int, int, int]] = []
        self.watermarks: dict[tuple[str, int], int] = {}
        self.buried: dict[tuple[str, int], int] = {}
        self.spoken_of: set[tuple[str, int]] = set()
        for queue in range(QUEUE_COUNT):
            retention = (self.retention_ms, 100 * self.messages_max)
            ensure = EnsureQueue(TOPIC, TOPIC_ID, queue, QUEUE_COUNT, *retention, ordered_by_key=self.ordered)
            self.shard.do(ensure)
        self.seats = Groups(TOPIC_ID, QUEUE_COUNT, settings, random.Random(f"{seed} seats"))
        for group in GROUPS:
            self.seats.put(self.shard, group)

    def run(self) -> None:
        """Apply at least `STEPS_MIN` entries, then drain the shard."""
        for _ in range(STEPS_MIN + self.random.randrange(10)):
            self._pass_time()
            if self.leaving.random() < 0.02:
                self._delete_group(self.leaving.choice(GROUPS))
            if self.random.random() < 0.15:
                self._expire()
            else:
                self._entry([self._command() for _ in range(self.random.choice((1, 1, 1, 2, 4)))])
            self.seats.drop_dead_letters(self.shard, self.model)
            self._compare()
        self._drain()

    def _pass_time(self) -> None:
        kinds = (0, self.random.randrange(1, 3000), self.random.randrange(40_000), 2 * WINDOW_MS)
        self.shard.now_ms += self.random.choices(kinds, (40, 40, 17, 3))[0]

    def _delete_group(self, group: str) -> None:
        """Delete all of a group's state, in chunks of any size, then create a new group of the same name."""
        self.seats.delete(self.shard, group, self.leaving)
        self.model.append_visible(self.shard.now_ms)
        for known in (self.model.groups, self.watermarks, self.buried):
            for queue in range(QUEUE_COUNT):
                known.pop((group, queue), None)
        self.model.deleted.add(group)
        self.seats.put(self.shard, group)

    def _command(self) -> Command:
        makers = (self._publish, self._prepare, self._decide, self._lease, self._about, self._check, self._trim)
        if self.words is not None and self.random.random() < 0.25:
            now_ms = self.shard.now_ms
            return self.random.choice(
                (lambda: self.words.inquire(now_ms), lambda: self.words.resolve(now_ms), self.words.confirm)
            )()
        return self.random.choices(makers, (12, 16, 30, 20, 20, 2, 8))[0]()

    def _entry(self, commands: list[Command]) -> None:
        model, now_ms = self.model, self.shard.now_ms
        results = self.shard.apply(*commands)
        batch_next = 0
        for command, result in zip(commands, results, strict=True):
            if isinstance(command, Publish | Prepare):
                expected: Result = model.store(command, self.shard.index, batch_next, now_ms)
                batch_next += len(command.batches)
            elif isinstance(command, Decide):
                expected = model.decide(command, now_ms)
            elif isinstance(command, Inquire):
                expected = model.cross_shard.inquire(command, now_ms)
            elif isinstance(command, Resolve):
                expected = model.cross_shard.resolve(command, model.mover(now_ms))
            elif isinstance(command, Confirm):
                expected = model.cross_shard.confirm(command)
            elif isinstance(command, Lease):
                self._leased(command, result)
                self.spoken_of.add((command.group, command.queue))
                continue
            elif isinstance(command, Acknowledge | NegativeAcknowledge | Extend | Release):
                expected = model.about_ranges(command.group, command, now_ms)
                self.spoken_of.update((command.group, leased.queue) for leased in command.ranges)
            elif isinstance(command, TrimQueue):
                model.append_visible(now_ms)
                expected = model.trim(command)
            else:
                expected = self._checked(command)
            assert result == expected, f"{command}\n answered {result}\n expected {expected}"
        model.append_visible(now_ms)
        self.handles = [
            (half.index, half.batch, *half.ids[0][:2], len(half.ids)) for half in model.halves.values()
        ] + self.handles[-2:]

    def _batch(self, queue: int) -> Batch:
        count = self.random.choice((1, 2, 3, 9))
        times = ()
        if self.random.random() < 0.25:
            ahead = (-5000, 0, 2000, 30_000, 3_000_000)
            times = tuple(self.shard.now_ms + self.random.choice(ahead) for _ in range(count))
            if self.random.random() < 0.05:
                times = (*times[1:], self.shard.now_ms + 367 * 24 * 60 * 60 * 1000)
        queue_count = QUEUE_COUNT if self.random.random() < 0.98 else 3
        crc32c, key_hashes = self.random.getrandbits(32), self._key_hashes(queue, count)
        return Batch(TOPIC, queue, queue_count, count, 0, 100 * count, crc32c, times, key_hashes)

    def _key_hashes(self, queue: int, count: int) -> tuple[int, ...]:
        """Pick from few keys, so that they collide. Sometimes give none, or a key of the other queue."""
        if not self.ordered or self.random.random() < 0.01:
            return ()
        wrong = self.random.random() < 0.01
        return tuple(queue + wrong + QUEUE_COUNT * self.random.choice((0, 0, 1, 7)) for _ in range(count))

    def _frame(self, kind: type[Publish] | type[Prepare], *more: object) -> Publish | Prepare:
        if self.sent and self.random.random() < 0.15:
            return self._again()
        ahead_ms = self.random.choices((60_000, 900_000, 900_001, -1), (60, 36, 2, 2))[0]
        deadline_ms = self.shard.now_ms + ahead_ms
        before = self.model.frames.get((INSTANCE, self.sequence))
        if before is not None and self.random.random() < 0.05:
            deadline_ms = before[0].identity.deadline_ms
        else:
            self.sequence += 1
        queues = self.random.choices(((0,), (1,), (0, 1), (0, 0), (2,)), (40, 40, 16, 2, 2))[0]
        batches = tuple(self._batch(queue) for queue in queues)
        identity = Identity(INSTANCE, self.sequence, deadline_ms)
        frame = kind(identity, self.random.choice(("tellers", "others")), "lilei", batches, *more)
        self.sent.append(frame)
        return frame

    def _again(self) -> Publish | Prepare:
        """Return an earlier frame, unchanged or, while the shard remembers it, with a later deadline."""
        frame = self.random.choice(self.sent)
        stored = self.model.frames.get((INSTANCE, frame.identity.sequence))
        # Only the stored frame gets a later deadline: two different frames with one identity are a client bug.
        if stored is not None and stored[0].batches == frame.batches and self.random.random() < 0.3:
            later = replace(frame.identity, deadline_ms=self.shard.now_ms + 900_000)
            frame = replace(frame, identity=later)
            self.sent.append(frame)
        return frame

    def _publish(self) -> Command:
        return self._frame(Publish)

    def _prepare(self) -> Command:
        if self.words is not None and self.random.random() < 0.7:
            if self.random.random() < 0.5:
                self.sequence = self.words.next_sequence(self.sequence) - 1
                return self._frame(PrepareCoordinator, 6000, self.words.participants(self.sequence + 1))
            return self._frame(PrepareParticipant, 6000, self.words.coordinator(self.sequence, self.shard.now_ms))
        return self._frame(Prepare, 6000)

    def _decide(self) -> Command:
        decisions = []
        for _ in range(self.random.choice((1, 1, 2, 3))):
            if not self.handles:
                break
            index, batch, instance, sequence, count = self.random.choice(self.handles)
            kind = self.random.random()
            commit = (1 << count) - 1 if kind < 0.4 else self.random.getrandbits(count)
            roll_back = self.random.getrandbits(count) & ~commit if kind < 0.9 else self.random.getrandbits(count)
            if self.random.random() < 0.3:
                commit, roll_back = roll_back, commit
            known = self.model.halves.get((index, batch))
            if known is not None and known.role == "coordinator" and self.random.random() < 0.8:
                commit = self.random.getrandbits(1)
                roll_back = 1 - commit
            instance += self.random.random() < 0.03
            commit |= (self.random.random() < 0.02) << count
            decisions.append(Decision(index, batch, instance, sequence, commit, roll_back))
        half = self.model.halves.get((decisions[0].index, decisions[0].batch)) if decisions else None
        if half is None or self.random.random() < 0.1:
            who = self.random.choice((("", "", "operator han: call from the bank"), ("", "", "call")))
            return Decide(*who, tuple(decisions))
        return Decide(half.producer_group, half.principal, "call", tuple(decisions))

    def _lease(self) -> Command:
        records_max = self.random.choice((1, 2, 5, 100))
        group, queue = self.random.choice(GROUPS), self.random.randrange(QUEUE_COUNT)
        late = self.random.random() < 0.1
        lease_ms = self.random.choice((0, 2000))
        per_key = self.of_a_key.choice((0, 0, 1, 2, 3, 9))
        reserves = self.of_a_key.random() < 0.5
        return Lease(group, TOPIC, queue, 5, records_max, PLENTY, lease_ms, late, per_key, reserves_tokens=reserves)

    def _leased(self, command: Lease, result: Result) -> None:
        assert isinstance(result, Leased), result
        model, name, now_ms = self.model, (command.group, command.queue), self.shard.now_ms
        model.append_visible(now_ms)
        start = len(model.logs[command.queue]) if command.start_at_latest else model.first[command.queue]
        is_by_time = self.ordered or model.takes_turns or command.group in model.deleted
        model.groups.setdefault(name, Group(start, lease_last=now_ms << 16 if is_by_time else 0))
        model.take(name, result, command, now_ms, now_ms + (command.lease_ms or model.lease_ms))
        group = model.groups[name]
        waits = [group.by_offset[offset].due_ms for offset in group.offsets("waiting")]
        assert result.next_due_ms == min(waits, default=0)
        for span in result.spans:
            leased = LeasedRange(TOPIC, command.queue, span.lease, span.first_offset, span.count)
            self.ranges.append((command.group, leased))

    def _about(self) -> Command:
        group, ranges = self.random.choice(GROUPS), []
        for name, leased in self.random.choices(self.ranges, k=self.random.choice((1, 2))) if self.ranges else []:
            first, last = sorted(self.random.randrange(leased.count) for _ in range(2))
            if self.random.random() < 0.5:
                first, last = 0, leased.count - 1
            last += self.random.random() < 0.05
            lease = leased.lease + (self.random.random() < 0.05)
            group = name
            offset = leased.first_offset + first
            ranges.append(LeasedRange(TOPIC, leased.queue, lease, offset, last - first + 1))
        kind = self.random.random()
        if kind < 0.5:
            return Acknowledge(group, tuple(ranges))
        if kind < 0.8:
            delay_ms = self.random.choice((0, 4000))
            return NegativeAcknowledge(group, tuple(ranges), delay_ms, "no money", self.random.random() < 0.1)
        if kind < 0.9:
            return Release(group, tuple(ranges), delay_ms=self.random.choice((1, 4000)))
        return Extend(group, tuple(ranges), self.random.choice((0, 9000)))

    def _check(self) -> Command:
        chosen = self.random.sample(self.handles, min(2, len(self.handles)))
        return RecordChecks(tuple(CheckSent(one[0], one[1], self.shard.now_ms + 12_000) for one in chosen))

    def _trim(self) -> Command:
        queue = self.random.randrange(QUEUE_COUNT) if self.random.random() < 0.98 else QUEUE_COUNT
        end = len(self.model.logs[queue]) if queue < QUEUE_COUNT else 1
        return TrimQueue(TOPIC, TOPIC_ID, queue, self.random.randrange(end + 2), self.random.choice((1, 3, 100)))

    def _checked(self, command: Command) -> Result:
        assert isinstance(command, RecordChecks)
        for check in command.checks:
            half = self.model.halves.get((check.index, check.batch))
            if half is not None and half.role != "follower":
                half.next_check_ms = check.next_check_ms
        return Done()

    def _expire(self) -> None:
        limit = self.random.choice((1, 3, 100))
        for _ in range(10_000):
            result = self.shard.do(Expire(limit))
            assert isinstance(result, Expired)
            assert result.handled > 0 or not 0 < result.next_due_ms <= self.shard.now_ms, "no progress"
            if not 0 < result.next_due_ms <= self.shard.now_ms:
                break
        self.model.expire(self.shard.now_ms)
        self.spoken_of.update(self.model.groups)

    def _compare(self) -> None:
        """Assert that every query agrees with the model."""
        view, model, now_ms = self.shard.view, self.model, self.shard.now_ms
        doubt = {name: half for name, half in model.halves.items() if half.settled_ms == 0}
        in_doubt = [0] * QUEUE_COUNT
        for half in doubt.values():
            in_doubt[half.queue] += half.states.count("in doubt")
        for queue, log in enumerate(model.logs):
            info = lookup.queue(view, TOPIC, queue)
            assert info is not None
            assert (info.first_offset, info.next_offset) == (model.first[queue], len(log))
            assert info.record_bytes == 100 * (len(log) - model.first[queue])
            until = lookup.trim_until(view, TOPIC, queue, now_ms, 10_000)
            assert until == model.past(queue, now_ms, self.retention_ms, self.messages_max)
            assert info.in_doubt == in_doubt[queue]
            assert info.held == len(model.lines.held_on(queue))
            assert info.delayed == sum(1 for delayed in model.delayed if delayed[1] == queue)
        assert lookup.in_doubt_total(view) == sum(in_doubt)
        assert lookup.needed_bodies(view, 0, 10_000) == model.needed(), "exactly the bodies that may still be read"
        due = lookup.checks_due(view, now_ms, 10_000)
        checked = {name: half for name, half in doubt.items() if half.role in ("alone", "coordinator")}
        expected = {name for name, half in checked.items() if half.next_check_ms <= now_ms}
        assert {(half.index, half.batch) for half in due} == expected, "each half in doubt is checked when due"
        assert lookup.next_check_ms(view) == min((half.next_check_ms for half in checked.values()), default=0)
        if self.words is not None:
            compare_cross_shard(view, model.cross_shard)
        # Compare only the (group, queue) pairs that a command named or whose keys changed.
        seats, self.spoken_of = self.spoken_of | self.seats.changed(self.shard), set()
        for name in seats:
            if name in model.groups:
                self._compare_group(name, model.groups[name])

    def _compare_group(self, name: tuple[str, int], group: Group) -> None:
        info = lookup.group_queue(self.shard.view, name[0], TOPIC, name[1])
        assert info is not None
        found = (info.floor_offset, info.next_offset, info.leased, info.waiting, info.dead_letters, info.behind)
        counts = [len(group.offsets(word)) for word in ("leased", "waiting", "dead", "behind")]
        assert found == (group.watermark(), group.next_offset, *counts)
        if self.ordered:
            group.check_key_locks(self.model.key_at(name[1]))
        assert info.floor_offset >= self.watermarks.get(name, 0), "the ack watermark went back"
        self.watermarks[name] = info.floor_offset
        if info.dead_letters != self.buried.get(name, 0):
            self.buried[name] = info.dead_letters
            letters = lookup.dead_letters(self.shard.view, name[0], TOPIC, name[1], -1, 10_000)
            assert [letter.offset for letter in letters] == sorted(group.offsets("dead"))
            for letter in letters:
                one = (letter.instance, letter.sequence, letter.position)
                assert self.model.logs[name[1]][letter.offset] == one
                assert lookup.is_body_needed(self.shard.view, letter.reference.index)

    def _drain(self) -> None:
        """Decide, deliver and acknowledge everything. Exactly the committed messages must arrive."""
        for half in list(self.model.halves.values()):
            commit = (1 << len(half.ids)) - 1 if half.role == "alone" else 1
            decision = Decision(half.index, half.batch, *half.ids[0][:2], commit, 0)
            self._entry([Decide("", "", "operator han: the day ends", (decision,))])
        for command in last_words(self.model.cross_shard):
            self._entry([command])
        for _ in range(60):
            self.shard.now_ms += 3_600_000
            self._expire()
            while self._drain_queues() and self.ordered:
                """One message of each key at a time."""
            self._compare()
            if all(group.watermark() == len(self.model.logs[name[1]]) for name, group in self.model.groups.items()):
                break
        self._compare_logs()
        self._compare_counts()

    def _drain_queues(self) -> bool:
        """Lease everything for every group, then acknowledge it. Use two entries, as entries are expensive."""
        seen = len(self.ranges)
        places = [(group, TOPIC, queue) for group in GROUPS for queue in range(QUEUE_COUNT)]
        self._entry([Lease(*place, 5, 10_000, PLENTY, 0, False) for place in places])
        leased = self.ranges[seen:]
        self._entry([Acknowledge(group, tuple(one for name, one in leased if name == group)) for group in GROUPS])
        return bool(leased)

    def _compare_logs(self) -> None:
        delivered: list[tuple[int, int, int]] = []
        for queue, log in enumerate(self.model.logs):
            group = self.model.groups["bank", queue]
            assert group.watermark() == len(log), "everything visible was delivered until it was done with"
            found = []
            for span in lookup.browse(self.shard.view, TOPIC, queue, 0, 10_000):
                records = [p for p in range(span.reference.count) if span.selected >> p & 1]
                found += [(span.instance, span.sequence, span.first_position + record) for record in records]
            assert found == log[self.model.first[queue] :]
            delivered += found
        assert len(set(delivered)) == len(delivered), "a message became visible twice"
        assert not self.model.rolled_back & set(delivered), "a rolled back message became visible"
        assert not self.model.delayed

    def _compare_counts(self) -> None:
        """Assert that the incremental counts equal a full recount, which is how old state is upgraded."""
        view = self.shard.view
        counted = view.range(keys.BODIES, keys.end_of(keys.BODIES), 10_000)
        assert counted == count_all(view)
