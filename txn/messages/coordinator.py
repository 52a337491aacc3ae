"""The coordinator's side of a cross-shard transaction.

One half batch, the *coordinator*, decides the whole transaction. The other batches of its frame are its *siblings*, and
the half batches of the transaction's other frames are its *participants*. Each participant names its coordinator and is
stored first. The coordinator is stored last and lists its participants. The coordinator's decision applies to all of
them, and is kept until every participant has confirmed it.

A participant that has heard nothing asks the coordinator's shard for the outcome. The answer is "rolled back" if the
coordinator does not list the participant, or if the coordinator is not stored. In the second case the coordinator's
frame may still be on its way, and it must not commit after that answer. So the shard also stores a FenceState, which
rejects the frame until the frame's own deadline does.

A participant on the coordinator's own shard is decided in the same entry, just before the coordinator, and needs no
RPC.

A FenceState trusts the participant's deadline, because limiting it by the shard's own clock could leave transactions in
doubt. It names the producer group and the principal, so a faulty producer can break only its own transactions.
"""

from collections.abc import Container

from msgspec.structs import replace

from tallymq.txn.messages.frame import DEADLINE_AHEAD_MS_MAX
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.commands import Confirm, Inquire, PrepareCoordinator, PrepareParticipant, Question
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Answers, Done, Rejection
from tallymq.txn.model.state import MARK, CoordinatorState, FenceState, FrameState, HalfState, Mark
from tallymq.txn.model.types import Coordinator, Participant, Role, TransactionState

FIRST = 1
"""The bit of a coordinator's first record, which represents the whole transaction."""
DECIDED_BY = "coordinator"
"""The `decided_by` value recorded for participants."""


def rejection_of(draft: Draft, command: PrepareCoordinator | PrepareParticipant) -> Rejection | None:
    """Return why a coordinator or participant frame cannot be stored, or None if it can."""
    if not all(batch.count for batch in command.batches):
        # An empty batch has no bit to decide.
        return Rejection.EMPTY_BATCH
    if isinstance(command, PrepareParticipant):
        # If this participant is told to roll back, the coordinator's shard keeps a FenceState until this deadline. So
        # the deadline must be bounded.
        too_far = command.coordinator.deadline_ms > draft.stamped_ms + DEADLINE_AHEAD_MS_MAX
        return Rejection.DEADLINE_TOO_FAR if too_far else None
    identity = command.identity
    fence = draft.get(keys.fence_key(identity.instance, identity.sequence, command.principal), FenceState)
    return Rejection.FENCED if fence is not None else None


def store(draft: Draft, command: PrepareCoordinator, first: HalfState) -> None:
    """Store the participant list under the coordinator's first half batch."""
    reference = first.source.reference
    state = CoordinatorState(tuple(dict.fromkeys(command.participants)), unconfirmed=0)
    draft.put(keys.coordinator_key(reference.index, reference.batch), state)


def siblings(draft: Draft, half: HalfState) -> list[HalfState]:
    """Return the coordinator's siblings: the other half batches of its frame."""
    frame = draft.get(keys.frame_key(half.source.instance, half.source.sequence), FrameState)
    assert frame is not None, "a frame outlives its half batches"
    found = []
    for batch in frame.batches[1:]:
        reference = batch.source.reference
        sibling = draft.get(keys.half_key(reference.index, reference.batch), HalfState)
        assert sibling is not None, "a sibling exists while its coordinator is in doubt"
        found.append(sibling)
    return found


def local_participants(draft: Draft, half: HalfState) -> dict[Participant, HalfState]:
    """Return the participants in doubt on the coordinator's own shard, in storage order.

    A shard does not know its own number. A listed participant is local if the half batch at its index and batch names
    this coordinator on the participant's shard.
    """
    state = _state(draft, half.source.reference.index, half.source.reference.batch)
    listed = () if state is None else state.participants
    found: dict[Participant, HalfState] = {}
    owner = (half.producer_group, half.principal)
    for participant in sorted(listed, key=lambda each: (each.index, each.batch)):
        other = draft.get(keys.half_key(participant.index, participant.batch), HalfState)
        name = (participant.shard, half.source.instance, half.source.sequence)
        if other is not None and is_part_of(other, name, owner) and outcome(other) is TransactionState.IN_DOUBT:
            found[participant] = other
    return found


def is_part_of(half: HalfState, name: tuple[int, int, int], owner: tuple[str, str]) -> bool:
    """Return whether a half batch is a participant of the named coordinator and has the same owner.

    `name` is (shard, instance, sequence), and `owner` is (producer group, principal).
    """
    named = half.coordinator
    if named is None or (half.producer_group, half.principal) != owner:
        return False
    return (named.shard, named.instance, named.sequence) == name


def queue_decision(draft: Draft, half: HalfState, decided: Container[Participant]) -> None:
    """Queue the decision for delivery to every participant except those already `decided` in this entry."""
    index = half.source.reference.index
    batch = half.source.reference.batch
    state = _state(draft, index, batch)
    if state is None:
        return
    waiting = [participant for participant in state.participants if participant not in decided]
    if not waiting:
        return
    for participant in waiting:
        draft.put(keys.undelivered_key(participant.shard, index, batch, participant.index, participant.batch), MARK)
    draft.put(keys.coordinator_key(index, batch), replace(state, unconfirmed=len(waiting)))
    draft.cross_shard_due(draft.stamped_ms)


def _state(draft: Draft, index: int, batch: int) -> CoordinatorState | None:
    return draft.get(keys.coordinator_key(index, batch), CoordinatorState)


def confirm(draft: Draft, command: Confirm) -> Done:
    """Record that participants have applied the decision. The coordinator may expire once all have confirmed."""
    for one in command.confirmations:
        listed = one.participant
        key = keys.undelivered_key(listed.shard, one.index, one.batch, listed.index, listed.batch)
        if draft.get(key, Mark) is None:
            continue
        draft.delete(key)
        state = _state(draft, one.index, one.batch)
        assert state is not None, "a coordinator is kept until every participant confirms"
        draft.put(keys.coordinator_key(one.index, one.batch), replace(state, unconfirmed=state.unconfirmed - 1))
    return Done()


def is_needed(draft: Draft, half: HalfState) -> bool:
    """Return whether the decision must be kept because some participant has not confirmed it."""
    state = _state(draft, half.source.reference.index, half.source.reference.batch)
    return state is not None and state.unconfirmed > 0


def inquire(draft: Draft, command: Inquire) -> Answers:
    """Return the state of each asking participant's transaction.

    A transaction that is unknown here is reported as rolled back, and its coordinator can never be stored afterwards.
    """
    return Answers(tuple([_answer(draft, question) for question in command.questions]))


def _answer(draft: Draft, question: Question) -> TransactionState:
    half = _first_half(draft, question.coordinator)
    owner = (question.producer_group, question.principal)
    if half is None or half.role is not Role.COORDINATOR or (half.producer_group, half.principal) != owner:
        _fence(draft, question)
        return TransactionState.ROLLED_BACK
    state = _state(draft, half.source.reference.index, half.source.reference.batch)
    if state is None or question.participant not in state.participants:
        return TransactionState.ROLLED_BACK
    return outcome(half)


def _first_half(draft: Draft, name: Coordinator) -> HalfState | None:
    """Return the first half batch of the named frame, or None if no such batch is stored."""
    frame = draft.get(keys.frame_key(name.instance, name.sequence), FrameState)
    if frame is None or not frame.prepared:
        return None
    reference = frame.batches[0].source.reference
    return draft.get(keys.half_key(reference.index, reference.batch), HalfState)


def outcome(half: HalfState) -> TransactionState:
    """Return the state of a half batch that is decided as a whole."""
    if half.committed:
        return TransactionState.COMMITTED
    return TransactionState.ROLLED_BACK if half.rolled_back else TransactionState.IN_DOUBT


def _fence(draft: Draft, question: Question) -> None:
    """Make the shard reject a coordinator's frame until the frame's deadline has passed."""
    name = question.coordinator
    if jumps.certain_ms(draft, draft.stamped_ms) > name.deadline_ms:
        return
    key = keys.fence_key(name.instance, name.sequence, question.principal)
    fence = draft.get(key, FenceState)
    if fence is None or fence.deadline_ms < name.deadline_ms:
        draft.put(key, FenceState(name.deadline_ms))
        target = keys.fence_part(name.instance, name.sequence, question.principal)
        draft.put_timer(name.deadline_ms + 1, keys.Timer.FENCE, target)


def forget_fence(draft: Draft, target: bytes) -> None:
    """Delete a FenceState whose deadline has passed. From then on, the coordinator's frame is rejected as too late."""
    key = keys.FENCES + target
    fence = draft.get(key, FenceState)
    if fence is not None and draft.stamped_ms > fence.deadline_ms:
        # If a recent jump of the shard's time were undone, the deadline could lie in the future again. Keep the
        # FenceState until the deadline has passed even without those jumps.
        left_ms = fence.deadline_ms + 1 - jumps.certain_ms(draft, draft.stamped_ms)
        if left_ms > 0:
            draft.put_timer(draft.stamped_ms + left_ms, keys.Timer.FENCE, target)
        else:
            draft.delete(key)
