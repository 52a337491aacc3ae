"""The methods of apache.rocketmq.v2.MessagingService."""

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.api import Core
from tallymq.service.fronts.grpc.calls import GenericHandler
from tallymq.service.fronts.grpc.fields import RECEIVE_BYTES_MAX, WAITING_REQUEST_BYTES_MAX
from tallymq.service.fronts.grpc.server import GrpcService
from tallymq.service.fronts.rocketmq.calls import SERVICE, Call, Calls
from tallymq.service.fronts.rocketmq.consuming import Consuming
from tallymq.service.fronts.rocketmq.producing import Producing
from tallymq.service.fronts.rocketmq.routes import Routes
from tallymq.service.fronts.rocketmq.status import OK, Rejected
from tallymq.service.fronts.rocketmq.telemetry import Telemetry

NOT_SERVED = ("PullMessage", "UpdateOffset", "GetOffset", "QueryOffset", "SyncLiteSubscription")


def rocketmq_service(settings: ServerSettings, *, needs_signature: bool = False) -> GrpcService:
    """Return the service. Its proto file is partial, so reflection does not publish it."""
    return GrpcService(SERVICE, (), lambda core: _handler(core, settings, needs_signature))


def _handler(core: Core, settings: ServerSettings, needs_signature: bool) -> GenericHandler:
    limits = {"Telemetry": settings.sessions_max, "ReceiveMessage": settings.subscriptions_max}
    calls = Calls(core, limits, needs_signature=needs_signature)
    routes = Routes(core, creates_topics=settings.rocketmq_create_topics)
    consuming, telemetry = Consuming(core), Telemetry(core, settings.sessions_max)
    producing = Producing(core, telemetry.prepared, creates_topics=settings.rocketmq_create_topics)
    calls.unary("QueryRoute", pb.QueryRouteRequest, routes.route, WAITING_REQUEST_BYTES_MAX)
    calls.unary("QueryAssignment", pb.QueryAssignmentRequest, routes.assignment, WAITING_REQUEST_BYTES_MAX)
    calls.stream("Telemetry", telemetry.serve)
    calls.unary("Heartbeat", pb.IgnoredRequest, _heartbeat)
    calls.unary("SendMessage", pb.SendMessageRequest, producing.send, RECEIVE_BYTES_MAX)
    calls.unary("RecallMessage", pb.RecallMessageRequest, producing.recall)
    calls.unary("EndTransaction", pb.EndTransactionRequest, producing.end_transaction)
    # On the wire, a server stream is a bidirectional one whose client sends one message.
    calls.stream("ReceiveMessage", consuming.receive)
    calls.unary("AckMessage", pb.AckMessageRequest, consuming.ack)
    calls.unary("ChangeInvisibleDuration", pb.ChangeInvisibleDurationRequest, consuming.change_invisible)
    calls.unary("ForwardMessageToDeadLetterQueue", pb.ForwardMessageToDeadLetterQueueRequest, consuming.dead_letter)
    calls.unary("NotifyClientTermination", pb.IgnoredRequest, consuming.terminate)
    for name in NOT_SERVED:
        calls.unary(name, pb.IgnoredRequest, _not_served)
    return calls.handler()


async def _heartbeat(_call: Call, _request: pb.IgnoredRequest) -> pb.StatusResponse:
    """Like every call, it has already counted as a sign of life."""
    return pb.StatusResponse(status=OK)


async def _not_served(_call: Call, _request: pb.IgnoredRequest) -> pb.StatusResponse:
    raise Rejected(pb.NOT_IMPLEMENTED, "TallyMQ does not serve pulls by offset or lite subscriptions.")
