"""The fronts of a node or gateway: those that every server has, and those of the features that its settings enable."""

import os
from collections.abc import Sequence
from dataclasses import replace
from typing import Protocol

import structlog

from tallymq.proto.light import PRODUCE_PATH
from tallymq.service.auth.reloading import FileGroup
from tallymq.service.config.addresses import grpc_keys
from tallymq.service.config.settings import SUPERVISOR_SECRET, ServerSettings
from tallymq.service.core.api import Core
from tallymq.service.core.shares.pool import ceiling
from tallymq.service.features import FEATURES
from tallymq.service.features.interface import Feature
from tallymq.service.fronts.grpc.server import GrpcFront
from tallymq.service.fronts.http.front import HttpFront
from tallymq.service.fronts.http.pages import Pages
from tallymq.service.fronts.native.light.front import LightFront
from tallymq.service.fronts.native.offers import Offers
from tallymq.service.fronts.native.services import native_services
from tallymq.service.fronts.rocketmq.service import rocketmq_service
from tallymq.service.fronts.simple.service import simple_service
from tallymq.service.server.open_files import raise_file_limit

FILES_PER_HTTP_REQUEST = 2
"""Its connection, and one for unfinished handshakes or a supervisor's connection to a node."""
HTTP_REQUESTS_MIN = 32
"""Allowed even if gRPC takes all open files: they fit in `OWN_FILES_MAX`."""
LIGHT_CONNECTIONS_MIN = 32
"""The same for the light transport."""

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


def build_fronts(settings: ServerSettings, pages: Pages) -> tuple[GrpcFront, HttpFront, list[Front]]:
    """Return the gRPC front, whose address identifies the server to clients, the HTTP front, and all fronts."""
    features = [each for each in FEATURES if each.front_setting and each.front_setting.of(settings)]
    connections, http_files, light_connections = _share_files(settings, features)
    each = max(connections["connections_max"] // len(grpc_keys(settings)), 1)
    offers = Offers()
    services = [*native_services(settings, offers), simple_service(settings), rocketmq_service(settings)]
    grpc_front = GrpcFront(settings, services, each)
    requests = http_requests_within(settings, http_files)
    secret = os.environ.get(SUPERVISOR_SECRET, "")
    # A supervisor listens on `listen_http` for all its nodes.
    http_front = HttpFront(replace(settings, listen_http=None) if secret else settings, pages, requests, secret)
    optional: list[Front] = []
    # A gateway may stand behind a balancer, and its clients reach no node directly.
    if not settings.gateway:
        light = LightFront(settings, offers, light_connections, lambda: (grpc_front.address, http_front.api_address))
        http_front.websockets[PRODUCE_PATH] = light.serve
        optional.append(light)
    for feature in features:
        share = connections[feature.connections_setting.key] if feature.connections_setting else 0
        optional.append(feature.load("front.front").build(settings, share, http_front.websockets))
    return grpc_front, http_front, [grpc_front, *optional, http_front, *_rocketmq_tls(settings, each)]


def _share_files(settings: ServerSettings, features: Sequence[Feature]) -> tuple[dict[str, int], int, int]:
    """Return what fits the limit of open files: connections by setting, files for HTTP, and light connections.

    gRPC comes first in a shortage, unless a feature has connections too: then all are cut in proportion. A feature's
    connections include the margins of a pool, above its setting, if there are files for them all.
    The light transport comes last, because its clients can stay on gRPC.
    """
    limits = {"connections_max": settings.connections_max}
    limits |= {limit.key: limit.of(settings) for each in features if (limit := each.connections_setting)}
    wanted = sum(limits.values()) + FILES_PER_HTTP_REQUEST * settings.http_requests_max
    margins = {key: ceiling(most) - most for key, most in limits.items() if key != "connections_max"}
    with_margins = wanted + sum(margins.values()) + sum(each.extra_files for each in features)
    available = raise_file_limit(with_margins)
    files = min(available, wanted)
    shares = {}
    for key, most in limits.items():
        shares[key] = max(most * files // wanted, 1) if len(limits) > 1 else min(files, most)
        if shares[key] < most:
            log.warning(f"fewer connections than {key}: raise the limit of open files", connections=shares[key])
    http_files = files - sum(shares.values())
    if available == with_margins:
        shares |= {key: limits[key] + margin for key, margin in margins.items()}
    spare = raise_file_limit(with_margins + ceiling(settings.connections_max)) - with_margins
    # A quarter is left for the pool's margins.
    light_connections = min(settings.connections_max, max(spare * 3 // 4, LIGHT_CONNECTIONS_MIN))
    return shares, http_files, light_connections


def _rocketmq_tls(settings: ServerSettings, connections: int) -> list[Front]:
    """Return the listener of `listen_rocketmq_tls`, if that is set.

    RocketMQ's clients cannot present a certificate. Where one is required, they must sign their calls instead.
    """
    if settings.listen_rocketmq_tls is None:
        return []
    service = rocketmq_service(settings, needs_signature=settings.client_certificate_required)
    own = replace(settings, client_ca=None, client_certificate_required=False)
    return [GrpcFront(own, [service], connections, "listen_rocketmq_tls", always_tls=True)]


def http_requests_within(settings: ServerSettings, files: int) -> int:
    """Return how many HTTP API requests may be in progress, given this many open files for them."""
    requests = min(settings.http_requests_max, max(files // FILES_PER_HTTP_REQUEST, HTTP_REQUESTS_MIN))
    if requests < settings.http_requests_max:
        log.warning("fewer HTTP requests than http_requests_max: raise the limit of open files", requests=requests)
    return requests


def api_line(url: str) -> str:
    """Return a further line that says where the HTTP API and the console are, or nothing if they are not served."""
    return f"\nThe HTTP API is at {url}/v1/, described by /openapi.json. The console is at {url}/" if url else ""
