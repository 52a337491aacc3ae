"""The gRPC services of the native API."""

from __future__ import annotations

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.broker import Broker
from tallymq.service.fronts.grpc.calls import GenericHandler
from tallymq.service.fronts.grpc.server import GrpcService
from tallymq.service.fronts.native import admin, messaging


def native_services(settings: ServerSettings) -> list[GrpcService]:
    """Return the Messaging and Admin services."""

    def messaging_handler(broker: Broker) -> GenericHandler:
        return messaging.Messaging(broker, settings).handler()

    def admin_handler(broker: Broker) -> GenericHandler:
        return admin_service(broker, settings).handler()

    return [
        GrpcService(messaging.SERVICE, [messaging_pb2.DESCRIPTOR], messaging_handler),
        GrpcService(admin.SERVICE, [admin_pb2.DESCRIPTOR], admin_handler),
    ]


def admin_service(broker: Broker, settings: ServerSettings) -> admin.Admin:
    """Return the handlers of the Admin service."""
    return admin.Admin(broker.admin, broker.cluster_name, broker.metrics, broker.draining, settings.subscriptions_max)
