"""Routes and assignments. A topic appears as one queue, at the endpoints that the client was configured with.

Any server takes any call, so those endpoints always do, and the client can reach them even behind a load balancer.
"""

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.service.core.api import Core
from tallymq.service.fronts.rocketmq.calls import Call
from tallymq.service.fronts.rocketmq.status import OK, Rejected
from tallymq.service.fronts.rocketmq.topics import find_topic

_UNORDERED = (pb.NORMAL, pb.DELAY, pb.TRANSACTION, pb.PRIORITY)


class Routes:
    """Handles QueryRoute and QueryAssignment."""

    def __init__(self, core: Core, *, creates_topics: bool) -> None:
        self._core = core
        self._creates_topics = creates_topics

    async def route(self, call: Call, request: pb.QueryRouteRequest) -> pb.QueryRouteResponse:
        """Handle QueryRoute."""
        return pb.QueryRouteResponse(status=OK, message_queues=[await self._queue(call, request)])

    async def assignment(self, call: Call, request: pb.QueryAssignmentRequest) -> pb.QueryAssignmentResponse:
        """Handle QueryAssignment. All consumers get the same, because leases divide the messages and keep the order."""
        call.names.group(request.group)
        queue = await self._queue(call, request)
        return pb.QueryAssignmentResponse(status=OK, assignments=[pb.Assignment(message_queue=queue)])

    async def _queue(self, call: Call, request: pb.QueryRouteRequest | pb.QueryAssignmentRequest) -> pb.MessageQueue:
        addresses = request.endpoints.addresses
        if not addresses or not all(each.host and 0 < each.port < 1 << 16 for each in addresses):
            raise Rejected(pb.ILLEGAL_ACCESS_POINT, "The request must have the endpoints that the client connects to.")
        broker = pb.Broker(name=self._core.cluster_name, endpoints=request.endpoints)
        if call.names.dead_letter_group(request.topic):
            await self._core.forwarding.route(call.principal)
            return pb.MessageQueue(topic=request.topic, permission=pb.READ, broker=broker)
        types = await self._accepted_types(call, call.names.topic(request.topic))
        return pb.MessageQueue(topic=request.topic, permission=pb.READ_WRITE, broker=broker, accept_message_types=types)

    async def _accepted_types(self, call: Call, name: str) -> tuple[pb.MessageType, ...]:
        if self._creates_topics and await find_topic(self._core, call.principal, name) is None:
            # Its first message decides whether it is ordered.
            return (pb.FIFO, *_UNORDERED)
        topic = await self._core.forwarding.topic(call.principal, name)
        # That may have come from a cache, so a node checks the caller's current grants.
        await self._core.forwarding.route(call.principal, [name])
        return (pb.FIFO,) if topic.ordered_by_key else _UNORDERED
