"""Converts resolve and inquire requests and their outcomes to and from peer messages."""

from __future__ import annotations

from collections.abc import Sequence

from tallymq.proto import messaging_pb2, relay_pb2
from tallymq.service.core.validation import PRINCIPAL_BYTES_MAX
from tallymq.txn.model.commands import Inquire, Question, Resolution, Resolve
from tallymq.txn.model.outcomes import Answers, Refusal, Resolved
from tallymq.txn.model.types import Coordinator, Participant, TransactionState

Errand = Resolve | Inquire

DECIDED, REFUSED = relay_pb2.PART_OUTCOME_DECIDED, relay_pb2.PART_OUTCOME_REFUSED
IN_DOUBT = relay_pb2.PART_OUTCOME_IN_DOUBT
COMMITTED, ROLLED_BACK = relay_pb2.PART_OUTCOME_COMMITTED, relay_pb2.PART_OUTCOME_ROLLED_BACK

_STATES = {
    TransactionState.IN_DOUBT: IN_DOUBT,
    TransactionState.COMMITTED: COMMITTED,
    TransactionState.ROLLED_BACK: ROLLED_BACK,
}
_OF_QUESTIONS: dict[int, TransactionState] = {outcome: state for state, outcome in _STATES.items()}
_OF_RESOLUTIONS = frozenset((DECIDED, REFUSED))


def parts(errand: Errand) -> int:
    """Return the number of resolutions or questions in a request."""
    return len(errand.resolutions if isinstance(errand, Resolve) else errand.questions)


def parts_said(said: relay_pb2.Errand) -> int:
    """Return the number of parts in a message without converting them."""
    return len(said.inquire.questions) if said.WhichOneof("what") == "inquire" else len(said.resolve.resolutions)


def makes_sense(errand: Errand, shard: int) -> bool:
    """Return whether a request is valid for a shard.

    The state machine cannot check this: it does not know its shard number, and it fences and rolls back any transaction
    that it does not know. The principal becomes part of the fence's key.
    """
    return isinstance(errand, Resolve) or all(
        each.coordinator.shard == shard and len(each.principal.encode()) <= PRINCIPAL_BYTES_MAX
        for each in errand.questions
    )


def answers_it(errand: Errand, outcomes: Sequence[int]) -> bool:
    """Return whether there is one outcome per part, each of the kind that the request expects."""
    kind = _OF_RESOLUTIONS if isinstance(errand, Resolve) else _OF_QUESTIONS.keys()
    return len(outcomes) == parts(errand) and set(outcomes) <= kind


def state_of(outcome: int) -> TransactionState:
    """Return the transaction state that a valid outcome of an inquiry stands for."""
    return _OF_QUESTIONS[outcome]


def outcomes_of(result: Resolved | Answers) -> list[int]:
    """Return the wire outcomes of an applied request."""
    if isinstance(result, Answers):
        return [_STATES[state] for state in result.states]
    return [REFUSED if is_refused(refusal) else DECIDED for refusal in result.results]


def is_refused(refusal: Refusal | None) -> bool:
    """Return whether a participant rejected its decision. An expired one was already decided that way."""
    return refusal not in (None, Refusal.HANDLE_EXPIRED)


def errand_message(number: int, shard: int, errand: Errand) -> relay_pb2.Errand:
    """Return the peer message for a request to a shard."""
    said = relay_pb2.Errand(errand=number, shard=shard)
    if isinstance(errand, Resolve):
        for one in errand.resolutions:
            said.resolve.resolutions.add(
                index=one.index,
                batch=one.batch,
                coordinator=_coordinator_message(one.coordinator),
                producer_group=one.producer_group,
                principal=one.principal,
                commit=one.commit,
            )
        return said
    for each in errand.questions:
        listed = each.participant
        said.inquire.questions.add(
            participant=messaging_pb2.Participant(shard=listed.shard, index=listed.index, batch=listed.batch),
            coordinator=_coordinator_message(each.coordinator),
            producer_group=each.producer_group,
            principal=each.principal,
        )
    return said


def _coordinator_message(named: Coordinator) -> messaging_pb2.Coordinator:
    return messaging_pb2.Coordinator(
        shard=named.shard, instance=named.instance, sequence=named.sequence, deadline_ms=named.deadline_ms
    )


def coordinator_of(said: messaging_pb2.Coordinator) -> Coordinator:
    """Convert a coordinator reference."""
    return Coordinator(said.shard, said.instance, said.sequence, said.deadline_ms)


def participant_of(said: messaging_pb2.Participant) -> Participant:
    """Convert a participant reference."""
    return Participant(said.shard, said.index, said.batch)


def errand_of(said: relay_pb2.Errand) -> Errand:
    """Convert a peer message to its request."""
    if said.WhichOneof("what") == "inquire":
        return Inquire(
            tuple(
                Question(
                    participant_of(one.participant), coordinator_of(one.coordinator), one.producer_group, one.principal
                )
                for one in said.inquire.questions
            )
        )
    return Resolve(
        tuple(
            Resolution(
                one.index, one.batch, coordinator_of(one.coordinator), one.producer_group, one.principal, one.commit
            )
            for one in said.resolve.resolutions
        )
    )
