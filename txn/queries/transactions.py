"""Queries that list transactions, and find transactions and messages by id."""

from enum import Enum

from tallymq.txn.messages import cancellation
from tallymq.txn.messages.body import is_body_needed
from tallymq.txn.messages.transaction import states_of
from tallymq.txn.model import keys
from tallymq.txn.model.answers import DecisionInfo, HalfInfo, MessageInfo
from tallymq.txn.model.bits import unpack
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.state import DecisionState, FrameState, HalfState, Mark
from tallymq.txn.model.types import TransactionState, View


class Listed(Enum):
    """Which half batches to list. Each value is the key prefix that indexes them."""

    ALL = keys.HALVES
    IN_DOUBT = keys.IN_DOUBT
    UNANSWERED = keys.UNANSWERED


def half_info(draft: Draft, state: HalfState, *, with_decisions: bool) -> HalfInfo:
    """Convert a stored half batch to its query result."""
    reference = state.source.reference
    bits = states_of(state)
    decisions: tuple[DecisionInfo, ...] = ()
    if with_decisions and state.decisions:
        start = keys.decision_key(reference.index, reference.batch, 0)
        end = keys.decision_key(reference.index, reference.batch, state.decisions)
        pairs = draft.range(start, end, state.decisions, DecisionState)
        decisions = tuple([_decision(made) for _, made in pairs])
    return HalfInfo(
        index=reference.index,
        batch=reference.batch,
        reference=reference,
        in_doubt=bits[TransactionState.IN_DOUBT],
        committed=bits[TransactionState.COMMITTED],
        rolled_back=bits[TransactionState.ROLLED_BACK],
        instance=state.source.instance,
        sequence=state.source.sequence,
        first_position=state.source.first_position,
        topic=state.topic,
        queue=state.queue,
        producer_group=state.producer_group,
        principal=state.principal,
        prepared_ms=state.prepared_ms,
        checks=state.checks,
        next_check_ms=state.next_check_ms,
        decisions=decisions,
        first_check_ms=state.first_check_ms,
        last_check_ms=state.last_check_ms,
        asked=state.asked,
        unanswered=state.unanswered,
        unknown=state.unknown,
        role=state.role,
        coordinator=state.coordinator,
        inherited=state.inherited,
    )


def _decision(made: DecisionState) -> DecisionInfo:
    how, _, who = made.decided_by.partition(" ") if made.decided_by.startswith("check ") else (made.decided_by, "", "")
    return DecisionInfo(how, made.time_ms, unpack(made.selected), who)


def half(view: View, index: int, batch: int, *, with_decisions: bool = True) -> HalfInfo | None:
    """Return a half batch, or None if it has expired or never existed."""
    draft = reading(view)
    state = draft.get(keys.half_key(index, batch), HalfState)
    return None if state is None else half_info(draft, state, with_decisions=with_decisions)


def halves(view: View, after: tuple[int, int], in_doubt_only: bool, limit: int) -> list[HalfInfo]:
    """Return at most `limit` half batches after the (index, batch) `after`, oldest first; (0, 0) starts at the first.

    Unless `in_doubt_only` is set, each comes with all its decisions, of which there may be one per record.
    """
    draft, (index, batch) = reading(view), after
    listed = Listed.IN_DOUBT if in_doubt_only else Listed.ALL
    states = _states(draft, listed, (index, batch + 1), limit)
    return [half_info(draft, state, with_decisions=not in_doubt_only) for state in states]


def listing(view: View, listed: Listed, first: tuple[int, int], limit: int) -> list[HalfInfo]:
    """Return at most `limit` half batches starting at the (index, batch) `first`, oldest first, without decisions."""
    draft = reading(view)
    return [half_info(draft, state, with_decisions=False) for state in _states(draft, listed, first, limit)]


def _states(draft: Draft, listed: Listed, first: tuple[int, int], limit: int) -> list[HalfState]:
    start, end = listed.value + keys.half_part(*first), keys.end_of(listed.value)
    if listed is Listed.ALL:
        return [state for _, state in draft.range(start, end, limit, HalfState)]
    marks = draft.range(start, end, limit, Mark)
    states = [draft.get(keys.half_key(*keys.half_name(key)), HalfState) for key, _ in marks]
    return [state for state in states if state is not None]


def decisions(view: View, index: int, batch: int, first: int, limit: int) -> list[DecisionInfo]:
    """Return at most `limit` decisions of a half batch in order, starting at number `first` (counted from 0)."""
    start, end = keys.decision_key(index, batch, first), keys.decision_key(index, batch + 1, 0)
    return [_decision(made) for _, made in reading(view).range(start, end, limit, DecisionState)]


def in_doubt_total(view: View) -> int:
    """Return how many transactions of the shard are in doubt."""
    return reading(view).counts().in_doubt


def message(view: View, message_id: bytes, *, with_decisions: bool = True) -> MessageInfo | None:
    """Return a message's location by its 16-byte id, or None once its frame has expired and it is not delayed."""
    if len(message_id) != keys.MESSAGE_ID_BYTES:
        return None
    draft = reading(view)
    instance, sequence = keys.half_name(message_id[keys.MESSAGE_FRAME])
    position = keys.position_in_frame(message_id)
    frame = draft.get(keys.frame_key(instance, sequence), FrameState)
    if frame is None:
        if (waiting := cancellation.waiting(draft, message_id)) is None:
            return None
        delayed, record = waiting
        queue = cancellation.queue_of(draft, message_id)
        return MessageInfo(delayed.topic, queue, delayed.source.reference, record, instance, sequence, position, None)
    for batch in frame.batches:
        reference = batch.source.reference
        record = position - batch.source.first_position
        if not 0 <= record < reference.count:
            continue
        if not is_body_needed(view, reference.index):
            # The queue was trimmed before the frame's record expired, so the bytes may be gone.
            return None
        known = None
        if frame.prepared:
            known = half(view, reference.index, reference.batch, with_decisions=with_decisions)
        if frame.prepared and known is None:
            return None
        queue = batch.queue if batch.moved_to is None else batch.moved_to
        return MessageInfo(batch.topic, queue, reference, record, instance, sequence, position, known)
    return None


def transaction(view: View, transaction_id: bytes, *, with_decisions: bool = True) -> tuple[HalfInfo, int] | None:
    """Return a transaction's half batch and its bit in that batch, by its 16-byte id."""
    found = message(view, transaction_id, with_decisions=with_decisions)
    if found is None or found.half is None:
        return None
    return found.half, found.record


def scheduled_halves(view: View, start: bytes, end: bytes, limit: int) -> list[HalfInfo]:
    """Return the half batches, without their decisions, that a range of check or inquiry keys names."""
    draft = reading(view)
    states = (
        draft.get(keys.half_key(*keys.half_name(key)), HalfState) for key, _ in draft.range(start, end, limit, Mark)
    )
    return [half_info(draft, state, with_decisions=False) for state in states if state is not None]
