"""Converts resolve and inquire requests and their outcomes to and from peer messages."""

from collections.abc import Sequence

from tallymq.proto import messaging_pb2, relay_pb2
from tallymq.proto.broker_logic.decoding import coordinator_of, participant_of
from tallymq.proto.broker_logic.validation import PRINCIPAL_BYTES_MAX
from tallymq.txn.model.commands import Inquire, Question, Resolution, Resolve
from tallymq.txn.model.outcomes import Answers, Rejection, Resolved
from tallymq.txn.model.types import Coordinator, TransactionState

ResolutionRequest = Resolve | Inquire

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


def parts(request: ResolutionRequest) -> int:
    """Return the number of resolutions or questions in a request."""
    return len(request.resolutions if isinstance(request, Resolve) else request.questions)


def parts_in(message: relay_pb2.ResolutionRequest) -> int:
    """Return the number of parts in a message without converting them."""
    return (
        len(message.inquire.questions) if message.WhichOneof("what") == "inquire" else len(message.resolve.resolutions)
    )


def is_valid(request: ResolutionRequest, shard: int) -> bool:
    """Return whether a request is valid for a shard.

    An inquiry must reach the shard of its coordinator, because a shard answers "rolled back" for every transaction that
    it does not know. The state machine cannot check this, since it does not know its own shard number. The principal's
    length is limited because the principal becomes part of a stored key.
    """
    return isinstance(request, Resolve) or all(
        each.coordinator.shard == shard and len(each.principal.encode()) <= PRINCIPAL_BYTES_MAX
        for each in request.questions
    )


def is_valid_reply(request: ResolutionRequest, outcomes: Sequence[int]) -> bool:
    """Return whether there is one outcome per part, each of the kind that the request expects."""
    kind = _OF_RESOLUTIONS if isinstance(request, Resolve) else _OF_QUESTIONS.keys()
    return len(outcomes) == parts(request) and set(outcomes) <= kind


def state_of(outcome: int) -> TransactionState:
    """Return the transaction state that a valid outcome of an inquiry stands for."""
    return _OF_QUESTIONS[outcome]


def outcomes_of(result: Resolved | Answers) -> list[int]:
    """Return the wire outcomes of an applied request."""
    if isinstance(result, Answers):
        return [_STATES[state] for state in result.states]
    return [REFUSED if is_refused(rejection) else DECIDED for rejection in result.results]


def is_refused(rejection: Rejection | None) -> bool:
    """Return whether a participant rejected its decision. An expired participant had already applied the decision."""
    return rejection not in (None, Rejection.HANDLE_EXPIRED)


def request_message(number: int, shard: int, request: ResolutionRequest) -> relay_pb2.ResolutionRequest:
    """Return the peer message for a request to a shard."""
    message = relay_pb2.ResolutionRequest(request_id=number, shard=shard)
    if isinstance(request, Resolve):
        for one in request.resolutions:
            message.resolve.resolutions.add(
                index=one.index,
                batch=one.batch,
                coordinator=_coordinator_message(one.coordinator),
                producer_group=one.producer_group,
                principal=one.principal,
                commit=one.commit,
            )
        return message
    for each in request.questions:
        listed = each.participant
        message.inquire.questions.add(
            participant=messaging_pb2.Participant(shard=listed.shard, index=listed.index, batch=listed.batch),
            coordinator=_coordinator_message(each.coordinator),
            producer_group=each.producer_group,
            principal=each.principal,
        )
    return message


def _coordinator_message(named: Coordinator) -> messaging_pb2.Coordinator:
    return messaging_pb2.Coordinator(
        shard=named.shard, instance=named.instance, sequence=named.sequence, deadline_ms=named.deadline_ms
    )


def request_of(message: relay_pb2.ResolutionRequest) -> ResolutionRequest:
    """Convert a peer message to its request."""
    if message.WhichOneof("what") == "inquire":
        return Inquire(
            tuple(
                Question(
                    participant_of(one.participant), coordinator_of(one.coordinator), one.producer_group, one.principal
                )
                for one in message.inquire.questions
            )
        )
    return Resolve(
        tuple(
            Resolution(
                one.index, one.batch, coordinator_of(one.coordinator), one.producer_group, one.principal, one.commit
            )
            for one in message.resolve.resolutions
        )
    )
