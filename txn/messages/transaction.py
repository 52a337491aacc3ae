"""Transactions: a half batch of N records is N transactions, each represented by one bit.

The first decision wins: a record leaves the state "in doubt" at most once, and its outcome never changes afterwards.
The Raft log orders competing decisions, such as a producer's commit and the answer to a check, so all replicas agree on
which came first. Repeating the first decision succeeds. The opposite decision changes nothing and is reported to the
caller.

No timeout decides a transaction: it stays in doubt until a decision arrives. A fully decided batch is kept for
`DECIDED_KEPT_MS`, so that repeated decisions can be answered, and then expires.
"""

from enum import IntEnum

from msgspec.structs import replace

from tallymq.txn.messages import check_schedule, coordinator, delayed, frame, hold_queue, queue, usage
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import ANY_PRINCIPAL, Decide, Decision, Prepare, PrepareCoordinator, PrepareParticipant
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Decided, DecisionOutcome, Prepared, Rejection
from tallymq.txn.model.state import MARK, DecisionState, FrameBatch, HalfState, KeyHashesState, TimesState
from tallymq.txn.model.types import Coordinator, Inherited, Role, TransactionState


class Verdict(IntEnum):
    """The outcome that a decision requests."""

    COMMIT = 1
    ROLL_BACK = 2


TRANSITIONS: dict[TransactionState, dict[Verdict, TransactionState]] = {
    TransactionState.IN_DOUBT: {
        Verdict.COMMIT: TransactionState.COMMITTED,
        Verdict.ROLL_BACK: TransactionState.ROLLED_BACK,
    },
    TransactionState.COMMITTED: {Verdict.COMMIT: TransactionState.COMMITTED},
    TransactionState.ROLLED_BACK: {Verdict.ROLL_BACK: TransactionState.ROLLED_BACK},
}
"""The state transitions of a transaction. A decision that is not listed is rejected and changes nothing."""

DECIDED_KEPT_MS = 60 * 60 * 1000
"""A decision whose reply was lost is retried within seconds, or checked within minutes, so an hour is ample."""

_ACCEPTED = DecisionOutcome(already_committed=0, already_rolled_back=0)
_REFUSED = {rejection: replace(_ACCEPTED, refusal=rejection) for rejection in Rejection}

BitsByBatch = dict[tuple[int, int], int]
"""A set of records for each half batch, by (index, batch)."""


def prepare(draft: Draft, command: Prepare, batch_first: int) -> Prepared | Rejection:
    """Store a frame of half batches; `batch_first` is the number of its first batch within the entry."""
    duplicate = frame.find_duplicate(draft, command)
    if isinstance(duplicate, Rejection):
        return duplicate
    if duplicate is not None:
        return frame.prepared_reply(duplicate, repeated=True)
    queues = frame.queues_for(draft, command)
    if isinstance(queues, Rejection):
        return queues
    if isinstance(command, PrepareCoordinator | PrepareParticipant):
        refused = coordinator.rejection_of(draft, command)
        if refused is not None:
            return refused
    roles, coordinator_name = _roles(command)
    check_ms = draft.stamped_ms + command.check_after_ms
    stored: list[FrameBatch] = []
    sources = frame.sources(draft, command, batch_first)
    for batch, source, state, role in zip(command.batches, sources, queues, roles, strict=True):
        half = HalfState(
            source=source,
            topic=batch.topic,
            queue=batch.queue,
            producer_group=command.producer_group,
            principal=command.principal,
            prepared_ms=draft.stamped_ms,
            next_check_ms=check_ms,
            delayed=bool(batch.delivery_times_ms),
            ordered_by_key=state.ordered_by_key,
            role=role,
            coordinator=coordinator_name,
        )
        if role is Role.COORDINATOR and isinstance(command, PrepareCoordinator):
            coordinator.store(draft, command, half)
        if half.delayed:
            times = TimesState(frame.pack_times(batch))
            draft.put(keys.times_key(draft.index, source.reference.batch), times)
        if half.ordered_by_key:
            key_hashes = hold_queue.pack(batch.key_hashes)
            draft.put(keys.key_hashes_key(draft.index, source.reference.batch), KeyHashesState(key_hashes))
            due = hold_queue.hashes_of(_due_when_prepared(draft, half, bits.full(batch.count)), key_hashes)
            hold_queue.enqueue(draft, keys.queue_id_of(state.topic_id, batch.queue), source, due)
        _store_in_doubt(draft, half)
        usage.half_changed(draft, state, None, half)
        # An earlier batch of the frame may be for the same queue.
        current = queue.load(draft, batch.topic, batch.queue) if stored else state
        draft.put(keys.queue_key(batch.topic, batch.queue), replace(current, in_doubt=current.in_doubt + batch.count))
        stored.append(FrameBatch(batch.topic, batch.queue, frame.times_crc32(batch), source))
    draft.count_in_doubt(sum([batch.count for batch in command.batches]))
    return frame.prepared_reply(frame.remember(draft, command, stored), repeated=False)


def _roles(command: Prepare) -> tuple[list[Role], Coordinator | None]:
    """Return the role of each half batch of a frame, and their coordinator if they are participants."""
    count = len(command.batches)
    if isinstance(command, PrepareParticipant):
        return [Role.PARTICIPANT] * count, command.coordinator
    if isinstance(command, PrepareCoordinator):
        return [Role.COORDINATOR, *[Role.SIBLING] * (count - 1)], None
    return [Role.ALONE] * count, None


def _store_in_doubt(draft: Draft, half: HalfState) -> None:
    index = half.source.reference.index
    batch = half.source.reference.batch
    draft.need_body(index)
    if half.source.reference.count == 0:
        # An empty batch needs no checks, so treat it as fully decided.
        draft.put(keys.half_key(index, batch), replace(half, next_check_ms=0))
        draft.put_timer(draft.stamped_ms + DECIDED_KEPT_MS, keys.Timer.HALF, keys.half_part(index, batch))
        return
    draft.put(keys.half_key(index, batch), half)
    draft.put(keys.in_doubt_key(index, batch), MARK)
    check_schedule.schedule(draft, half)


def decide(draft: Draft, command: Decide) -> Decided:
    """Apply the decisions of a command, each with its own outcome."""
    conflicts = contradicted(command.decisions)
    return Decided(tuple([_decide_one(draft, command, decision, conflicts) for decision in command.decisions]))


def contradicted(decisions: tuple[Decision, ...]) -> BitsByBatch:
    """Return, by half batch, the bits that the command both commits and rolls back."""
    commit: BitsByBatch = {}
    roll_back: BitsByBatch = {}
    for decision in decisions:
        name = (decision.index, decision.batch)
        commit[name] = commit.get(name, 0) | decision.commit
        roll_back[name] = roll_back.get(name, 0) | decision.roll_back
    return {name: wanted & roll_back[name] for name, wanted in commit.items() if wanted & roll_back[name]}


def _decide_one(draft: Draft, command: Decide, decision: Decision, conflicts: BitsByBatch) -> DecisionOutcome:
    half = draft.get(keys.half_key(decision.index, decision.batch), HalfState)
    if half is None:
        return _REFUSED[Rejection.HANDLE_EXPIRED]
    refused = rejection_of(half, command, decision, conflicts)
    if refused is not None:
        return _REFUSED[refused]
    if half.inherited and (outcome := _decide_inherited(draft, half, command, decision)) is not None:
        return outcome
    if half.role is not Role.ALONE:
        return _decide_all(draft, half, command.decided_by, decision)
    return _decide_each(draft, half, command.decided_by, decision)


def _decide_inherited(draft: Draft, half: HalfState, command: Decide, decision: Decision) -> DecisionOutcome | None:
    """Handle a decision on a half batch of an earlier epoch. Return None if the ordinary rules apply.

    The batch may already have been decided in the history that a restore or recovery lost. See `Inherited` for who may
    still decide it.
    """
    commit = decision.commit & ~_decided(half)
    roll_back = decision.roll_back & ~_decided(half)
    if half.inherited is Inherited.INCOMPLETE and (commit or roll_back):
        if not command.by_operator:
            return _REFUSED[Rejection.EARLIER_EPOCH]
        if half.role is Role.PARTICIPANT:
            move_all(draft, half, command.decided_by, commit=bool(commit))
            return _ACCEPTED
    if command.by_operator or not roll_back or half.role in (Role.PARTICIPANT, Role.SIBLING):
        return None
    half = check_schedule.inherit(draft, half, Inherited.ROLLBACK_REFUSED)
    if commit and half.role is Role.ALONE and command.decided_by.startswith("check"):
        # One answer to a check covers the whole batch. Apply its commits and ignore only its rollbacks, because
        # rejecting the whole answer would keep the committed records in doubt too.
        return _decide_each(draft, half, command.decided_by, replace(decision, roll_back=0))
    return _REFUSED[Rejection.EARLIER_EPOCH]


def _decide_each(draft: Draft, half: HalfState, decided_by: str, decision: Decision) -> DecisionOutcome:
    """Decide records that are separate transactions."""
    wanted = decision.commit | decision.roll_back
    if wanted and not wanted & _decided(half):
        # Fast path: every named record is in doubt, so the transition table is not needed.
        _move(draft, half, decided_by, decision.commit, decision.roll_back)
        return _ACCEPTED
    states = states_of(half)
    verdicts = {Verdict.COMMIT: decision.commit, Verdict.ROLL_BACK: decision.roll_back}
    moved = {TransactionState.COMMITTED: 0, TransactionState.ROLLED_BACK: 0}
    refused = {TransactionState.COMMITTED: 0, TransactionState.ROLLED_BACK: 0}
    for state, transitions in TRANSITIONS.items():
        for verdict, asked in verdicts.items():
            target = transitions.get(verdict)
            if target is None:
                refused[state] |= states[state] & asked
            elif target is not state:
                moved[target] |= states[state] & asked
    if any(moved.values()):
        _move(draft, half, decided_by, moved[TransactionState.COMMITTED], moved[TransactionState.ROLLED_BACK])
    if not any(refused.values()):
        return _ACCEPTED
    return DecisionOutcome(refused[TransactionState.COMMITTED], refused[TransactionState.ROLLED_BACK])


def _decide_all(draft: Draft, half: HalfState, decided_by: str, decision: Decision) -> DecisionOutcome:
    """Decide a transaction of several half batches through its coordinator's first bit."""
    if half.role is not Role.COORDINATOR:
        return _REFUSED[Rejection.NOT_COORDINATOR]
    if (decision.commit | decision.roll_back) & ~coordinator.FIRST:
        # Only the first bit decides; the coordinator's other records follow it, like those of a sibling.
        return _REFUSED[Rejection.NOT_COORDINATOR]
    found = coordinator.outcome(half)
    if found is TransactionState.COMMITTED:
        return DecisionOutcome(already_committed=decision.roll_back, already_rolled_back=0)
    if found is TransactionState.ROLLED_BACK:
        return DecisionOutcome(already_committed=0, already_rolled_back=decision.commit)
    if decision.commit or decision.roll_back:
        # The coordinator, its siblings and the participants on this shard are all decided in this entry. The
        # participants on other shards receive the decision later.
        local_participants = coordinator.local_participants(draft, half)
        for part in [*local_participants.values(), half, *coordinator.siblings(draft, half)]:
            who = coordinator.DECIDED_BY if part.role is Role.PARTICIPANT else decided_by
            move_all(draft, part, who, commit=bool(decision.commit))
        coordinator.queue_decision(draft, half, local_participants)
    return _ACCEPTED


def rejection_of(half: HalfState, command: Decide, decision: Decision, conflicts: BitsByBatch) -> Rejection | None:
    """Return why a decision cannot apply to this half batch, or None. `conflicts` is the result of `contradicted`."""
    source = half.source
    if source.instance != decision.instance or source.sequence != decision.sequence:
        return Rejection.WRONG_HANDLE
    is_owner = command.producer_group == half.producer_group and command.principal in (half.principal, ANY_PRINCIPAL)
    if not is_owner and not command.by_operator:
        return Rejection.FOREIGN_HANDLE
    wanted = decision.commit | decision.roll_back
    if wanted >> source.reference.count:
        # The decision names a record beyond the end of the batch.
        return Rejection.WRONG_HANDLE
    if conflicts and wanted & conflicts.get((decision.index, decision.batch), 0):
        return Rejection.CONTRADICTION
    return None


def _decided(half: HalfState) -> int:
    return bits.unpack(half.committed) | bits.unpack(half.rolled_back)


def states_of(half: HalfState) -> dict[TransactionState, int]:
    """Return the bits in each state; every record is in exactly one."""
    committed = bits.unpack(half.committed)
    rolled_back = bits.unpack(half.rolled_back)
    return {
        TransactionState.IN_DOUBT: bits.full(half.source.reference.count) ^ committed ^ rolled_back,
        TransactionState.COMMITTED: committed,
        TransactionState.ROLLED_BACK: rolled_back,
    }


def move_all(draft: Draft, half: HalfState, decided_by: str, *, commit: bool) -> None:
    """Decide every record of a half batch that is entirely in doubt."""
    records = bits.full(half.source.reference.count)
    if commit:
        _move(draft, half, decided_by, commit=records, roll_back=0)
    else:
        _move(draft, half, decided_by, commit=0, roll_back=records)


def _move(draft: Draft, half: HalfState, decided_by: str, commit: int, roll_back: int) -> None:
    """Decide records: store who decided, make the committed records visible, and finish a fully decided batch.

    The bit sets `commit` and `roll_back` must be disjoint, and all their records must be in doubt. The callers check
    this, which is how the first decision wins.
    """
    reference = half.source.reference
    index = reference.index
    batch = reference.batch
    moved = commit | roll_back
    count = moved.bit_count()
    decided = DecisionState(decided_by, draft.stamped_ms, bits.pack(moved))
    draft.put(keys.decision_key(index, batch, half.decisions), decided)
    check_schedule.decided(draft, half, count)
    next_check_ms = half.next_check_ms
    if _decided(half) | moved == bits.full(reference.count):
        check_schedule.end(draft, half)
        draft.delete(keys.in_doubt_key(index, batch))
        draft.put_timer(draft.stamped_ms + DECIDED_KEPT_MS, keys.Timer.HALF, keys.half_part(index, batch))
        next_check_ms = 0
    before = half
    half = replace(
        half,
        committed=bits.add(half.committed, commit),
        rolled_back=bits.add(half.rolled_back, roll_back),
        decisions=half.decisions + 1,
        next_check_ms=next_check_ms,
    )
    draft.put(keys.half_key(index, batch), half)
    state = queue.load(draft, half.topic, half.queue)
    draft.put(keys.queue_key(half.topic, half.queue), replace(state, in_doubt=state.in_doubt - count))
    draft.count_in_doubt(-count)
    usage.half_changed(draft, state, before, half)
    key_hashes = _key_hashes(draft, half)
    not_due = 0
    if half.delayed:
        later = delayed.due_later(_times(draft, half), commit, draft.stamped_ms)
        not_due = delayed.delay(draft, half.topic, half.queue, half.source, later, key_hashes, half.prepared_ms)
        commit ^= not_due
    if half.ordered_by_key:
        # If the shard's time has stepped back, a record that was due when it was prepared may not be due now. It then
        # leaves its hold queue, like a rolled-back record, and enters again when it is due.
        gone = hold_queue.hashes_of(_due_when_prepared(draft, half, roll_back | not_due), key_hashes)
        due = hold_queue.hashes_of(commit, key_hashes)
        hold_queue.settle(draft, half.topic, half.queue, half.source, due=due, gone=gone)
    elif commit:
        key = keys.half_key(index, batch)
        draft.visible[key] = draft.visible.get(key, 0) | commit


def _due_when_prepared(draft: Draft, half: HalfState, selected: int) -> int:
    """Return the `selected` records that were already due at prepare time, and so entered their hold queues then."""
    if not half.delayed:
        return selected
    later = delayed.due_later(_times(draft, half), selected, half.prepared_ms)
    not_due = sum(later.values())  # The sets are disjoint, so their sum is their union.
    return selected ^ not_due


def _times(draft: Draft, half: HalfState) -> bytes:
    reference = half.source.reference
    times = draft.get(keys.times_key(reference.index, reference.batch), TimesState)
    assert times is not None, "a delayed half batch without its times"
    return times.packed


def _key_hashes(draft: Draft, half: HalfState) -> bytes:
    """Return the packed key hashes of a half batch, or b"" unless its queue is key-ordered."""
    if not half.ordered_by_key:
        return b""
    reference = half.source.reference
    stored = draft.get(keys.key_hashes_key(reference.index, reference.batch), KeyHashesState)
    assert stored is not None, "a key-ordered half batch without its key hashes"
    return stored.packed


def append_visible(draft: Draft) -> None:
    """Append the records committed so far in this entry, as one queue entry per half batch.

    Batches are appended in the order of their first decision, or in storage order on key-ordered queues. This runs
    before any command that reads queues, and at the end of the entry.
    """
    waiting = draft.visible
    draft.visible = {}
    for key, selected in waiting.items():
        half = draft.get(key, HalfState)
        assert half is not None, "a half batch decided in this entry still exists"
        queue.append(draft, half.topic, half.queue, half.source, selected)
    if draft.freed:
        hold_queue.append_freed(draft)


def forget(draft: Draft, target: bytes, limit: int) -> tuple[int, bool]:
    """Delete a decided half batch whose retention has passed. The frame's record may expire with its last half batch.

    One call deletes at most `limit` decision keys. Return the part of the limit that was used, and whether the timer is
    finished.
    """
    index, batch = keys.half_name(target)
    half = draft.get(keys.half_key(index, batch), HalfState)
    if half is None:
        return 0, True
    if half.role is Role.COORDINATOR and coordinator.is_needed(draft, half):
        draft.put_timer(draft.stamped_ms + DECIDED_KEPT_MS, keys.Timer.HALF, target)
        return 1, True
    decisions = _decision_keys(draft, half, limit + 1)
    for key in decisions[:limit]:
        draft.delete(key)
    if len(decisions) > limit:
        return limit, False
    draft.delete(keys.half_key(index, batch))
    draft.release_body(index)
    usage.half_expired(draft, half)
    draft.delete(keys.times_key(index, batch))
    if half.ordered_by_key:
        draft.delete(keys.key_hashes_key(index, batch))
    if half.role is Role.COORDINATOR:
        draft.delete(keys.coordinator_key(index, batch))
    frame.forget_half(draft, half.source)
    return len(decisions), True


def _decision_keys(draft: Draft, half: HalfState, limit: int) -> list[bytes]:
    reference = half.source.reference
    start = keys.decision_key(reference.index, reference.batch, 0)
    if half.decisions <= 1:
        # The common case needs no range scan.
        return [start] if half.decisions else []
    end = keys.decision_key(reference.index, reference.batch, half.decisions)
    return [key for key, _ in draft.range(start, end, limit, DecisionState)]
