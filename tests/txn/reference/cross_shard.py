"""The reference model of cross-shard transactions, and random commands for them."""

import random
from collections.abc import Callable, Iterator, Mapping

from tallymq.txn.model.commands import (
    Command,
    Confirm,
    Confirmation,
    Decision,
    Inquire,
    Prepare,
    PrepareCoordinator,
    PrepareParticipant,
    Publish,
    Question,
    Resolution,
    Resolve,
)
from tallymq.txn.model.outcomes import Answers, DecisionOutcome, Done, Prepared, Rejection, Resolved, Stored
from tallymq.txn.model.types import Coordinator, Participant, TransactionState, View
from tallymq.txn.queries import cross_shard
from tests.txn.reference.types import Half

QUARTER_MS = 15 * 60 * 1000
OWN = 3
"""The shard's number, which the shard itself does not know."""
REMOTE = (0, 5)

STATES = {
    "in doubt": TransactionState.IN_DOUBT,
    "committed": TransactionState.COMMITTED,
    "rolled back": TransactionState.ROLLED_BACK,
}
Name = tuple[int, int]
Frames = Mapping[Name, tuple[Publish | Prepare, Stored | Prepared]]


class CrossShard:
    """Tracks coordinators and their participants, undelivered decisions, and fenced frames."""

    def __init__(self, halves: dict[Name, Half], frames: Frames) -> None:
        self.halves = halves
        self.frames = frames
        self.listed: dict[Name, set[Participant]] = {}
        self.to_tell: dict[Name, set[Participant]] = {}
        self.fences: dict[tuple[int, int, str], int] = {}

    def refusal(self, frame: Publish | Prepare, now_ms: int) -> Rejection | None:
        if isinstance(frame, PrepareCoordinator | PrepareParticipant) and any(b.count == 0 for b in frame.batches):
            return Rejection.EMPTY_BATCH
        if isinstance(frame, PrepareParticipant) and frame.coordinator.deadline_ms - now_ms > QUARTER_MS:
            return Rejection.DEADLINE_TOO_FAR
        name = (frame.identity.instance, frame.identity.sequence, frame.principal)
        return Rejection.FENCED if isinstance(frame, PrepareCoordinator) and name in self.fences else None

    def stored(self, frame: Prepare, half: Half, *, is_first: bool) -> None:
        """Record the cross-shard transaction that a half batch belongs to."""
        if isinstance(frame, PrepareParticipant):
            half.role, half.coordinator = "participant", frame.coordinator
        elif isinstance(frame, PrepareCoordinator):
            half.role = "coordinator" if is_first else "follower"
            if is_first:
                self.listed[half.index, half.batch] = set(frame.participants)

    def decide(
        self, half: Half, decision: Decision, move: Callable[[Half, Decision], DecisionOutcome]
    ) -> DecisionOutcome:
        """The decision for the first record of the first batch applies to the whole transaction."""
        if half.role != "coordinator":
            return DecisionOutcome(0, 0, Rejection.NOT_COORDINATOR)
        if decision.commit > 1 or decision.roll_back > 1:
            return DecisionOutcome(0, 0, Rejection.NOT_COORDINATOR)
        before = half.states[0]
        if before == "committed":
            return DecisionOutcome(decision.roll_back, 0)
        if before == "rolled back":
            return DecisionOutcome(0, decision.commit)
        if decision.commit or decision.roll_back:
            listed = self.listed[half.index, half.batch]
            neighbours = [one for one in listed if self._is_neighbour(one, half)]
            parts = [self.halves[name] for name in sorted((one.index, one.batch) for one in neighbours)]
            followers = [part for part in self.halves.values() if part.index == half.index]
            parts += [part for part in followers if part.ids[0][:2] == half.ids[0][:2]]
            for part in parts:
                move(part, whole(part, commit=bool(decision.commit)))
            self.to_tell[half.index, half.batch] = listed.difference(neighbours)
        return DecisionOutcome(0, 0)

    def _is_neighbour(self, one: Participant, half: Half) -> bool:
        """Return whether the participant is on this shard, in doubt, and names this coordinator and shard."""
        other = self.halves.get((one.index, one.batch))
        if other is None or other.coordinator is None or other.states[0] != "in doubt":
            return False
        named, owner = other.coordinator, (other.producer_group, other.principal)
        is_its = (named.instance, named.sequence) == half.ids[0][:2] and owner == (half.producer_group, half.principal)
        return is_its and named.shard == one.shard

    def inquire(self, command: Inquire, now_ms: int) -> Answers:
        return Answers(tuple(self._answer(question, now_ms) for question in command.questions))

    def _answer(self, question: Question, now_ms: int) -> TransactionState:
        named = question.coordinator
        frame, stored = self.frames.get((named.instance, named.sequence), (None, None))
        if isinstance(frame, PrepareCoordinator) and isinstance(stored, Prepared):
            first = stored.batches[0]
            half = self.halves.get((first.index, first.batch))
            if half is not None and (half.producer_group, half.principal) == (
                question.producer_group,
                question.principal,
            ):
                is_listed = question.participant in self.listed[half.index, half.batch]
                return STATES[half.states[0]] if is_listed else TransactionState.ROLLED_BACK
        if now_ms <= named.deadline_ms:
            name = (named.instance, named.sequence, question.principal)
            self.fences[name] = max(self.fences.get(name, 0), named.deadline_ms)
        return TransactionState.ROLLED_BACK

    def resolve(self, command: Resolve, move: Callable[[Half, Decision], DecisionOutcome]) -> Resolved:
        return Resolved(tuple(self._resolve(one, move) for one in command.resolutions))

    def _resolve(self, one: Resolution, move: Callable[[Half, Decision], DecisionOutcome]) -> Rejection | None:
        half = self.halves.get((one.index, one.batch))
        if half is None:
            return Rejection.HANDLE_EXPIRED
        named, told = half.coordinator, one.coordinator
        if named is None or (named.shard, named.instance, named.sequence) != (
            told.shard,
            told.instance,
            told.sequence,
        ):
            return Rejection.WRONG_HANDLE
        if (half.producer_group, half.principal) != (one.producer_group, one.principal):
            return Rejection.WRONG_HANDLE
        if half.states[0] == "in doubt":
            move(half, whole(half, commit=one.commit))
        return None if (half.states[0] == "committed") is one.commit else Rejection.CONTRADICTION

    def confirm(self, command: Confirm) -> Done:
        for one in command.confirmations:
            self.to_tell.get((one.index, one.batch), set()).discard(one.participant)
        return Done()

    def is_needed(self, half: Half) -> bool:
        return bool(self.to_tell.get((half.index, half.batch)))

    def expire(self, now_ms: int) -> None:
        self.fences = {name: until_ms for name, until_ms in self.fences.items() if until_ms >= now_ms}


def whole(half: Half, *, commit: bool) -> Decision:
    """Return one decision for every record of a half batch."""
    every = (1 << len(half.ids)) - 1
    return Decision(half.index, half.batch, *half.ids[0][:2], every if commit else 0, 0 if commit else every)


class Words:
    """Generates random cross-shard commands: valid, invalid, late and duplicate."""

    def __init__(self, chance: random.Random, modelled: CrossShard, instance: int) -> None:
        self.random = chance
        self.modelled = modelled
        self.instance = instance

    def next_sequence(self, last: int) -> int:
        """Return the next sequence number, or one that local participants are waiting for."""
        named = [half.coordinator.sequence for half in self.modelled.halves.values() if half.coordinator is not None]
        awaited = [one for one in named if last < one < last + 10]
        return min(awaited) if awaited and self.random.random() < 0.8 else last + 1

    def participants(self, sequence: int) -> tuple[Participant, ...]:
        """Return some local participants, preferring those that name this frame, and some remote ones."""
        named = {name: half.coordinator for name, half in self.modelled.halves.items() if half.coordinator is not None}
        here = [Participant(OWN, *name) for name, one in named.items() if one.sequence == sequence]
        if not here or self.random.random() < 0.3:
            here = [Participant(OWN, *name) for name in named]
        elsewhere = [
            Participant(self.random.choice(REMOTE), self.random.randrange(9), self.random.randrange(2))
            for _ in range(self.random.choice((0, 1, 3)))
        ]
        return (*self.random.sample(here, min(len(here), 2)), *elsewhere)

    def coordinator(self, sequence: int, now_ms: int) -> Coordinator:
        """Return a coordinator that exists, is about to arrive, or never arrives."""
        named = sequence + self.random.choice((-3, -2, -1, 1, 1, 2, 3, 50))
        shard = OWN if self.random.random() < 0.8 else self.random.choice(REMOTE)
        ahead_ms = self.random.choice((-1, 60_000, 60_000, 900_000, 900_001))
        return Coordinator(shard, self.instance, max(named, 0), now_ms + ahead_ms)

    def _name(self) -> Name:
        names = [name for name, half in self.modelled.halves.items() if half.role != "alone"]
        return self.random.choice(names) if names and self.random.random() < 0.95 else (1, 7)

    def inquire(self, now_ms: int) -> Command:
        """Return an inquiry, usually one that a local participant would send."""
        half = self.modelled.halves.get(self._name())
        named = self.coordinator(self.random.randrange(60), now_ms)
        listed = Participant(OWN, 1, 0)
        owner = self.random.choice(("tellers", "others")), self.random.choice(("lilei", "lilei", "eve"))
        if half is not None:
            listed, named = Participant(OWN, half.index, half.batch), half.coordinator or named
            owner = (half.producer_group, half.principal) if self.random.random() < 0.9 else owner
            if half.role == "coordinator":
                named = Coordinator(OWN, *half.ids[0][:2], now_ms + 60_000)
                those = list(self.modelled.listed[half.index, half.batch])
                listed = self.random.choice(those) if those and self.random.random() < 0.9 else listed
        return Inquire((Question(listed, named, *owner),) * self.random.choice((1, 1, 2)))

    def resolve(self, now_ms: int) -> Command:
        """Return a resolution, usually for a local participant from its own coordinator."""
        name = self._name()
        half = self.modelled.halves.get(name)
        named = half.coordinator if half is not None else None
        if named is None or self.random.random() < 0.1:
            named = self.coordinator(self.random.randrange(60), now_ms)
        owner = ("others", "eve")
        if half is not None and self.random.random() < 0.95:
            owner = (half.producer_group, half.principal)
        return Resolve((Resolution(*name, named, *owner, self.random.random() < 0.6),))

    def confirm(self) -> Command:
        """Return a confirmation from a pending participant or, sometimes, from an unrelated one."""
        open_ = [(name, one) for name, those in self.modelled.to_tell.items() for one in those]
        if not open_ or self.random.random() < 0.1:
            return Confirm((Confirmation(*self._name(), Participant(5, 1, 0)),))
        name, one = self.random.choice(sorted(open_, key=repr))
        return Confirm((Confirmation(*name, one),))


def compare_cross_shard(view: View, modelled: CrossShard) -> None:
    """Assert that the scheduled inquiries and the undelivered decisions match the model exactly."""
    asking = {(line.shard, line.next_ms) for line in cross_shard.inquiry_queues(view)}
    wanted: dict[int, list[int]] = {}
    for half in modelled.halves.values():
        if half.coordinator is not None and half.settled_ms == 0:
            wanted.setdefault(half.coordinator.shard, []).append(half.next_check_ms)
    assert asking == {(shard, min(times)) for shard, times in wanted.items()}
    told = {
        (one.confirmation.index, one.confirmation.batch, one.confirmation.participant, one.resolution.commit)
        for shard in cross_shard.shards_with_undelivered(view)
        for one in cross_shard.undelivered_decisions(view, OWN, shard, 10_000)
    }
    assert told == {
        (*name, one, modelled.halves[name].states[0] == "committed")
        for name, those in modelled.to_tell.items()
        for one in those
    }


def last_words(modelled: CrossShard) -> Iterator[Command]:
    """Yield the commands that resolve local participants and confirm remote ones."""
    for half in list(modelled.halves.values()):
        if half.coordinator is not None:
            owner = (half.producer_group, half.principal)
            yield Resolve((Resolution(half.index, half.batch, half.coordinator, *owner, True),))
    for name, those in list(modelled.to_tell.items()):
        yield Confirm(tuple(Confirmation(*name, one) for one in sorted(those, key=repr)))
