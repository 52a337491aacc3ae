"""Queries about cross-shard transactions: decisions to deliver to participants, and inquiries to coordinators."""

from collections.abc import Iterable, Iterator, Sequence

from tallymq.txn.messages import coordinator
from tallymq.txn.metadata import versioning
from tallymq.txn.model import keys
from tallymq.txn.model.answers import HalfInfo, InquiryQueue, UndeliveredDecision
from tallymq.txn.model.commands import Confirmation, Question, Resolution
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.state import CoordinatorState, DecisionState, FrameState, HalfState, Mark
from tallymq.txn.model.types import Coordinator, Participant, Role, TransactionState, View
from tallymq.txn.queries.transactions import half_info, scheduled_halves


def recorded_version(view: View) -> int:
    """Return the state machine version that every member is known to support, or 0 if none is recorded."""
    return versioning.known(reading(view))


def shards_with_undelivered(view: View) -> list[int]:
    """Return the shards whose participants have undelivered decisions from this shard. Each costs one seek."""
    return [keys.shard_in(key) for key in _first_undelivered(reading(view))]


def undelivered_since_ms(view: View) -> int:
    """Return the time of the oldest undelivered decision, or 0 if there is none.

    It reads only the next decision for each remote shard, because reading the rest would need a scan.
    """
    draft, made_ms = reading(view), list[int]()
    for key in _first_undelivered(draft):
        _, index, batch, _, _ = keys.undelivered_parts(key)
        decision = draft.get(keys.decision_key(index, batch, 0), DecisionState)
        assert decision is not None, "a decision is kept until every participant confirms it"
        made_ms.append(decision.time_ms)
    return min(made_ms, default=0)


def _first_undelivered(draft: Draft) -> Iterator[bytes]:
    """Yield the key of the first undelivered decision for each remote shard."""
    start = keys.UNDELIVERED
    while first := draft.range(start, keys.end_of(keys.UNDELIVERED), 1, Mark):
        key = first[0][0]
        yield key
        start = keys.end_of(keys.undelivered_to(keys.shard_in(key)))


def undelivered_decisions(view: View, own_shard: int, shard: int, limit: int) -> list[UndeliveredDecision]:
    """Return at most `limit` undelivered decisions for participants on `shard`, each with its confirmation."""
    draft = reading(view)
    start = keys.undelivered_to(shard)
    return [
        _undelivered(draft, own_shard, *keys.undelivered_parts(key))
        for key, _ in draft.range(start, keys.end_of(start), limit, Mark)
    ]


def _undelivered(
    draft: Draft, own_shard: int, shard: int, index: int, batch: int, at: int, at_batch: int
) -> UndeliveredDecision:
    half = draft.get(keys.half_key(index, batch), HalfState)
    assert half is not None, "a decision is kept until every participant confirms it"
    source = half.source
    frame = draft.get(keys.frame_key(source.instance, source.sequence), FrameState)
    assert frame is not None, "a frame outlives its half batches"
    named = Coordinator(own_shard, source.instance, source.sequence, 0)
    is_commit = coordinator.outcome(half) is TransactionState.COMMITTED
    return UndeliveredDecision(
        Confirmation(index, batch, Participant(shard, at, at_batch)),
        Resolution(at, at_batch, named, half.producer_group, half.principal, is_commit),
    )


def inquiry_queues(view: View) -> list[InquiryQueue]:
    """Return each shard that has coordinators of local participants, with the due time of its next inquiry."""
    draft = reading(view)
    found: list[InquiryQueue] = []
    start = keys.INQUIRIES
    while first := draft.range(start, keys.end_of(keys.INQUIRIES), 1, Mark):
        key = first[0][0]
        found.append(InquiryQueue(keys.shard_in(key), keys.check_due_ms(key)))
        start = keys.end_of(keys.inquiries_at(found[-1].shard))
    return found


def inquiries(view: View, shard: int, until_ms: int, limit: int) -> list[HalfInfo]:
    """Return at most `limit` participants whose inquiry to `shard` is due by `until_ms`, most overdue first."""
    prefix = keys.inquiries_at(shard)
    return scheduled_halves(view, prefix, keys.due_before(prefix, until_ms), limit)


def question(half: HalfInfo, own_shard: int) -> Question:
    """Return the question that a participant sends to its coordinator."""
    assert half.coordinator is not None, "only a participant has a coordinator"
    participant = Participant(own_shard, half.index, half.batch)
    return Question(participant, half.coordinator, half.producer_group, half.principal)


def resolution(half: HalfInfo, *, commit: bool) -> Resolution:
    """Return the resolution that commits or rolls back a participant."""
    assert half.coordinator is not None, "only a participant has a coordinator"
    return Resolution(half.index, half.batch, half.coordinator, half.producer_group, half.principal, commit)


def sort_answers(
    due: Sequence[HalfInfo], states: Iterable[TransactionState]
) -> tuple[tuple[Resolution, ...], list[HalfInfo]]:
    """Split answered participants into resolutions for the decided ones, and a list of those that must ask again."""
    answered = list(zip(due, states, strict=True))
    decided = tuple(
        resolution(half, commit=state is TransactionState.COMMITTED)
        for half, state in answered
        if state is not TransactionState.IN_DOUBT
    )
    return decided, [half for half, state in answered if state is TransactionState.IN_DOUBT]


def decided_by(view: View, half: HalfInfo, bit: int) -> tuple[HalfInfo, int]:
    """Return the half batch and bit on this shard that decide a record: its own, or its coordinator's first."""
    if half.role not in (Role.COORDINATOR, Role.SIBLING):
        return half, bit
    draft = reading(view)
    frame = draft.get(keys.frame_key(half.instance, half.sequence), FrameState)
    assert frame is not None, "a frame outlives its half batches"
    first = frame.batches[0].source.reference
    state = draft.get(keys.half_key(first.index, first.batch), HalfState)
    return (half, bit) if state is None else (half_info(draft, state, with_decisions=True), 0)


def transaction_of(view: View, own_shard: int, half: HalfInfo) -> tuple[str, tuple[Participant, ...]]:
    """Return a coordinator's request id, and its transaction's other half batches: siblings, then participants."""
    draft = reading(view)
    frame = draft.get(keys.frame_key(half.instance, half.sequence), FrameState)
    state = draft.get(keys.coordinator_key(half.index, half.batch), CoordinatorState)
    assert frame is not None, "a frame outlives its half batches"
    assert state is not None, "the participant list expires with the coordinator"
    references = [batch.source.reference for batch in frame.batches[1:]]
    siblings = [Participant(own_shard, reference.index, reference.batch) for reference in references]
    return frame.request_id, (*siblings, *state.participants)


def record_request_ids(view: View, half: HalfInfo) -> tuple[str, ...]:
    """Return the request id of each record of a half batch, or none if the records have no ids of their own."""
    frame = reading(view).get(keys.frame_key(half.instance, half.sequence), FrameState)
    assert frame is not None, "a frame outlives its half batches"
    return frame.record_request_ids[half.first_position : half.first_position + half.reference.count]
