"""The requests about leases, which arrive as unary calls or on a Subscribe stream."""

from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.decoding import ranges_of
from tallymq.proto.broker_logic.encoding import lease_reply
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import AnyBroker, AnySubscription

LeaseRequest = (
    messaging_pb2.AcknowledgeRequest
    | messaging_pb2.NegativeAcknowledgeRequest
    | messaging_pb2.ExtendRequest
    | messaging_pb2.ReleaseRequest
    | messaging_pb2.PostponeRequest
)


async def answer_lease_request(
    broker: AnyBroker, request: LeaseRequest, principal: Principal, subscription: AnySubscription | None = None
) -> messaging_pb2.LeaseReply:
    """Pass a request to the broker and return the reply. Raises Refused."""
    group, ranges = request.consumer_group, ranges_of(request.ranges)
    if isinstance(request, messaging_pb2.ExtendRequest):
        return lease_reply(
            await broker.extend(
                principal, group, ranges, lease_ms=request.lease_ms, begin_attempt=request.begin_attempt
            )
        )
    if isinstance(request, messaging_pb2.AcknowledgeRequest):
        held = await broker.acknowledge(principal, group, ranges, may_linger=request.may_linger)
    elif isinstance(request, messaging_pb2.ReleaseRequest):
        held = await broker.release(principal, group, ranges)
    elif isinstance(request, messaging_pb2.PostponeRequest):
        held = await broker.postpone(principal, group, ranges, delay_ms=request.delay_ms)
    else:
        held = await broker.negative_acknowledge(
            principal, group, ranges, delay_ms=request.delay_ms, reason=request.reason, dead_letter=request.dead_letter
        )
    if subscription is not None:
        subscription.answered(ranges, held)
    return lease_reply(held)
