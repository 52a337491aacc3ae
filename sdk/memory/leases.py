"""The in-memory broker's lease calls: acknowledge, negatively acknowledge, extend, release and postpone."""

from tallymq.memory import faults
from tallymq.memory.state import State
from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.decoding import ranges_of
from tallymq.proto.broker_logic.encoding import lease_reply
from tallymq.txn.model.commands import Acknowledge, Command, Extend, LeasedRange, NegativeAcknowledge, Release
from tallymq.txn.model.outcomes import RangesDone

AT_ONCE_MS = 1
"""The shortest delay. 0 would select the group's backoff."""


def acknowledge(state: State, raw: bytes) -> messaging_pb2.LeaseReply:
    """Acknowledge messages, except the first if a test has armed a duplicate delivery."""
    request = messaging_pb2.AcknowledgeRequest.FromString(raw)
    ranges = ranges_of(request.ranges)
    if not state.faults.take(faults.TWICE):
        return _answer(state, Acknowledge(request.consumer_group, ranges))
    rest = _lose_one(state, request.consumer_group, ranges[0])
    reply = _answer(state, Acknowledge(request.consumer_group, (*rest, *ranges[1:])))
    if not rest:
        reply.results.insert(0, messaging_pb2.LEASE_RESULT_LOST)
    return reply


def negative_acknowledge(state: State, raw: bytes) -> messaging_pb2.LeaseReply:
    """Schedule messages for a retry, or make them dead letters."""
    request = messaging_pb2.NegativeAcknowledgeRequest.FromString(raw)
    return _answer(
        state,
        NegativeAcknowledge(
            request.consumer_group, ranges_of(request.ranges), request.delay_ms, request.reason, request.dead_letter
        ),
    )


def extend(state: State, raw: bytes) -> messaging_pb2.LeaseReply:
    """Extend leases."""
    request = messaging_pb2.ExtendRequest.FromString(raw)
    return _answer(
        state, Extend(request.consumer_group, ranges_of(request.ranges), request.lease_ms, request.begin_attempt)
    )


def release(state: State, raw: bytes) -> messaging_pb2.LeaseReply:
    """Return messages that were not handled."""
    request = messaging_pb2.ReleaseRequest.FromString(raw)
    return _answer(state, Release(request.consumer_group, ranges_of(request.ranges)))


def postpone(state: State, raw: bytes) -> messaging_pb2.LeaseReply:
    """Return messages for a later delivery with the same attempt."""
    request = messaging_pb2.PostponeRequest.FromString(raw)
    return _answer(state, Release(request.consumer_group, ranges_of(request.ranges), request.delay_ms))


def _lose_one(state: State, group: str, leased: LeasedRange) -> tuple[LeasedRange, ...]:
    """End the lease of a range's first message as if its acknowledgement were late. Return the rest of the range."""
    first = LeasedRange(leased.topic, leased.queue, leased.lease, leased.first_offset, 1)
    state.apply(NegativeAcknowledge(group, (first,), AT_ONCE_MS, "delivered twice, as the test asked", False))
    state.skip_ms(AT_ONCE_MS)
    if leased.count == 1:
        return ()
    return (LeasedRange(leased.topic, leased.queue, leased.lease, leased.first_offset + 1, leased.count - 1),)


def _answer(state: State, command: Command) -> messaging_pb2.LeaseReply:
    result = state.require(command)
    assert isinstance(result, RangesDone), "the result type of these commands"
    return lease_reply([rejection is None for rejection in result.results])
