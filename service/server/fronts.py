"""The fronts that a node runs. To add a protocol, add its front or its gRPC service to `build_fronts`."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from typing import Protocol

import structlog

from tallymq.service.auth.reloading import FileGroup
from tallymq.service.config.loading import SUPERVISOR_SECRET, grpc_keys
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.api import Core
from tallymq.service.fronts.grpc.server import GrpcFront
from tallymq.service.fronts.http.front import HttpFront
from tallymq.service.fronts.http.pages import Pages
from tallymq.service.fronts.native.services import native_services
from tallymq.service.fronts.rocketmq.service import rocketmq_service
from tallymq.service.fronts.simple.service import simple_service
from tallymq.service.server.open_files import raise_file_limit
from tallymq.txn.metadata.webhook import CONCURRENCY_SUM_MAX

FILES_PER_HTTP_REQUEST = 2
"""Its connection, and one for unfinished handshakes or a supervisor's connection to a node."""
HTTP_REQUESTS_MIN = 32
"""Allowed even if gRPC takes all open files: they fit in `OWN_FILES_MAX`."""

log = structlog.get_logger("tallymq.service")


class Front(Protocol):
    """A listener. The node calls these methods in order; after a failed start it skips to `drain` and `stop`."""

    async def bind(self) -> None:
        """Take the port, before the data directory is opened. Raises StartFailedError or SettingsError."""

    def follow_certificates(self, files: FileGroup, /) -> None:
        """Use the server certificate, its key and the client CA for new connections whenever they are reloaded."""

    async def start(self, core: Core, /) -> None:
        """Serve clients."""

    async def drain(self) -> None:
        """Announce the shutdown, just before `Core.draining` begins."""

    async def stop(self, grace_s: float, /) -> None:
        """Close the port, and the remaining connections within `grace_s`."""


def build_fronts(settings: ServerSettings, pages: Pages) -> tuple[GrpcFront, list[Front]]:
    """Return the gRPC front, whose address identifies the node to clients, and the list of all fronts."""
    connections, http_files, mqtt = _share_files(settings)
    if connections < settings.connections_max:
        log.warning("fewer connections than connections_max: raise the limit of open files", connections=connections)
    each = max(connections // len(grpc_keys(settings)), 1)
    services = [*native_services(settings), simple_service(settings), rocketmq_service(settings)]
    grpc_front = GrpcFront(settings, services, each)
    requests = http_requests_within(settings, http_files)
    secret = os.environ.get(SUPERVISOR_SECRET, "")
    # A supervisor listens on `listen_http` for all its nodes.
    http_front = HttpFront(replace(settings, listen_http=None) if secret else settings, pages, requests, secret)
    listeners: list[Front] = [grpc_front, *_mqtt(settings, mqtt, http_front), http_front]
    return grpc_front, listeners + _rocketmq_tls(settings, each) + _webhooks(settings, connections + http_files + mqtt)


def _share_files(settings: ServerSettings) -> tuple[int, int, int]:
    """Return the open files for gRPC, HTTP and MQTT. With MQTT, they share a shortage; otherwise gRPC comes first."""
    mqtt = settings.mqtt_connections_max if settings.listen_mqtt else 0
    wanted = settings.connections_max + FILES_PER_HTTP_REQUEST * settings.http_requests_max + mqtt
    files = raise_file_limit(wanted)
    grpc = settings.connections_max * files // wanted if mqtt else min(files, settings.connections_max)
    mqtt = mqtt * files // wanted
    return grpc, files - grpc - mqtt, mqtt


def _mqtt(settings: ServerSettings, connections: int, http_front: HttpFront) -> list[Front]:
    """Return the listener of `listen_mqtt`, if that is set, and let it serve WebSocket on the HTTP port."""
    if settings.listen_mqtt is None:
        return []
    from tallymq.service.features.mqtt.front.front import MqttFront

    if connections < settings.mqtt_connections_max:
        log.warning(
            "fewer connections than mqtt_connections_max: raise the limit of open files", connections=connections
        )
    front = MqttFront(settings, max(connections, 1))
    http_front.websockets["/mqtt"] = front.serve_websocket
    return [front]


def _rocketmq_tls(settings: ServerSettings, connections: int) -> list[Front]:
    """Return the listener of `listen_rocketmq_tls`, if that is set.

    RocketMQ's clients cannot present a certificate. Where one is required, they must sign their calls instead.
    """
    if settings.listen_rocketmq_tls is None:
        return []
    service = rocketmq_service(settings, needs_signature=settings.client_certificate_required)
    own = replace(settings, client_ca=None, client_certificate_required=False)
    return [GrpcFront(own, [service], connections, "listen_rocketmq_tls", always_tls=True)]


def _webhooks(settings: ServerSettings, files: int) -> list[Front]:
    """Return the sender of webhooks, if they have any allowed target. The listeners may use `files` open files."""
    if not settings.webhook_targets:
        return []
    from tallymq.service.features.webhooks.front.front import WebhookFront

    raise_file_limit(files + CONCURRENCY_SUM_MAX)
    return [WebhookFront(settings)]


def http_requests_within(settings: ServerSettings, files: int) -> int:
    """Return how many HTTP API requests may be in progress, given this many open files for them."""
    requests = min(settings.http_requests_max, max(files // FILES_PER_HTTP_REQUEST, HTTP_REQUESTS_MIN))
    if requests < settings.http_requests_max:
        log.warning("fewer HTTP requests than http_requests_max: raise the limit of open files", requests=requests)
    return requests


def api_url(fronts: Sequence[Front]) -> str:
    """Return where these fronts serve the HTTP API once they are bound, or "" if they do not."""
    return next((front.api_url for front in fronts if isinstance(front, HttpFront)), "")


def api_line(url: str) -> str:
    """Return a further line that says where the HTTP API and the console are, or nothing if they are not served."""
    return f"\nThe HTTP API is at {url}/v1/, described by /openapi.json. The console is at {url}/" if url else ""
