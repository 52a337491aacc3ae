"""The gRPC services of the native API."""

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.api import Core
from tallymq.service.core.operations.calls import Calls
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.service.fronts.grpc.calls import Forwardable, GenericHandler
from tallymq.service.fronts.grpc.server import GrpcService
from tallymq.service.fronts.native import admin, messaging
from tallymq.service.fronts.native.offers import Offers


def native_services(settings: ServerSettings, offers: Offers) -> list[GrpcService]:
    """Return the Messaging and Admin services. A call that is forwarded gets none of the `offers`."""

    def messaging_handler(core: Core) -> GenericHandler:
        forwarded = messaging.Messaging(core.forwarding, core, settings).handler()
        return Forwardable(messaging.Messaging(core.broker, core, settings, offers).handler(), lambda _node: forwarded)

    def admin_handler(core: Core) -> GenericHandler:
        def served_by(call: Calls) -> GenericHandler:
            return admin.handler(Admin(core, call), core, settings.subscriptions_max)

        def forwarded(node: str) -> GenericHandler:
            return served_by(core.forwarding.at(node) if node else core.forwarding.call)

        return Forwardable(served_by(core.broker.call), forwarded)

    return [
        GrpcService(messaging.SERVICE, [messaging_pb2.DESCRIPTOR], messaging_handler),
        GrpcService(admin.SERVICE, [admin_pb2.DESCRIPTOR], admin_handler),
    ]
