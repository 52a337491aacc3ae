"""Opens the HTTP listeners of a node, gateway or supervisor, and decides which of them serves the API."""

import ssl
from collections.abc import Awaitable, Callable
from functools import partial

from aiohttp import web
from aiohttp.typedefs import Handler

from tallymq.service.auth.reloading import FileGroup
from tallymq.service.config.addresses import api_key, dialable, http_keys, is_loopback
from tallymq.service.config.settings import Address, ServerSettings
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.core.shares.pool import ceiling
from tallymq.service.fronts.http.api import Api
from tallymq.service.fronts.http.console.mount import is_console
from tallymq.service.fronts.http.guard import CALLER, Guard
from tallymq.service.fronts.http.pages import PAGE_PATHS, Pages
from tallymq.service.fronts.http.problems import MethodNotAllowed, problem_response
from tallymq.service.fronts.http.proxy import Proxy
from tallymq.service.fronts.http.server import Connection, HttpServer
from tallymq.service.fronts.listening import listen_failure, tls_context

ServeWebSocket = Callable[[web.Request, Caller, bool], Awaitable[web.StreamResponse]]
"""Gets a request, its caller, and whether a page of another site sent it. It limits its own connections."""


class HttpFront:
    """Serves from `bind` to `stop`, so that the health page also reports a node that is starting or draining.

    `calls_max` limits the API calls in progress. `secret` is that of this node's supervisor, if it has one. A
    supervisor passes its `proxy`, and calls neither `start` nor `drain`.
    """

    def __init__(
        self, settings: ServerSettings, pages: Pages, calls_max: int, secret: str = "", proxy: Proxy | None = None
    ) -> None:
        self.api_url = ""
        """After `bind`, where this machine reaches the API; empty if it is not served."""
        self.api_address: Address | None = None
        """After `bind`, where the API's listener is bound."""
        self.websockets: dict[str, ServeWebSocket] = {}
        """The paths that other fronts serve, after an Upgrade to WebSocket or to the light transport."""
        self._settings = settings
        self._pages = pages
        self._calls_max = calls_max
        self._guard = Guard(settings, secret)
        self._api = proxy or Api(calls_max)
        self._servers: list[HttpServer] = []
        self._tls_servers: list[tuple[HttpServer, bool]] = []
        """The servers with TLS, and whether each serves the API."""

    async def bind(self) -> None:
        """Start serving. Raises StartFailedError, SettingsError."""
        for key in http_keys(self._settings):
            await self._listen(key, getattr(self._settings, key))

    def follow_certificates(self, files: FileGroup, /) -> None:
        """After `bind`, use reloaded certificates for new connections."""
        for server, has_api in self._tls_servers:
            files.add(partial(tls_context, self._settings, for_api=has_api), server.use_tls)

    async def start(self, core: Core, /) -> None:
        """Serve the API."""
        assert isinstance(self._api, Api)
        self._api.start(core)

    async def drain(self) -> None:
        """Do nothing: the core rejects new calls, and the pages are served until `stop`."""

    async def stop(self, grace_s: float, /) -> None:
        """Close the ports, and the remaining connections within `grace_s`."""
        while self._servers:
            await self._servers.pop().stop(grace_s)

    async def _listen(self, key: str, listen: Address) -> None:
        has_api = key == api_key(self._settings)
        application = web.Application(middlewares=[self._guarded if has_api else _pages_only])
        if is_loopback(listen.host):
            application.middlewares.insert(0, self._local_metrics)
        self._pages.add_to(application)
        tls: ssl.SSLContext | None = None
        if has_api:
            self._api.add_to(application)
        if has_api or not is_loopback(listen.host):
            tls = tls_context(self._settings, for_api=has_api)
        server = HttpServer(application, ceiling(self._calls_max) if has_api else 0)
        self._servers.append(server)
        try:
            port = await server.start(listen.host, listen.port, tls, allows_plain=has_api)
        except (OSError, UnicodeError) as error:
            raise listen_failure(key, listen, error) from None
        if tls is not None:
            self._tls_servers.append((server, has_api))
        if has_api:
            self.api_address = Address(listen.host, port)
            self.api_url = f"{'https' if tls else 'http'}://{dialable(str(self.api_address))}"

    @web.middleware
    async def _local_metrics(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            self._guard.check_metrics_host(request)
        except Refused as refused:
            return problem_response(refused)
        return await handler(request)

    @web.middleware
    async def _guarded(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Apply the guard to everything but the two pages, so that no route can be added without it."""
        try:
            if request.path in PAGE_PATHS:
                self._guard.check_page(request)
                return await _routed(request, handler)
            if serve := self.websockets.get(request.path):
                caller = self._guard.caller_of(request, any_origin=True)
                assert isinstance(request.protocol, Connection)
                with request.protocol.uncounted():
                    return await serve(request, caller, self._guard.is_cross_origin(request))
            request[CALLER] = self._guard.caller_of(request, allows_links=is_console(request))
            response = await _routed(request, handler)
        except Refused as refused:
            self._api.count(request, refused.name)
            return problem_response(refused)
        self._api.count(request, "OK")
        return response


@web.middleware
async def _pages_only(request: web.Request, handler: Handler) -> web.StreamResponse:
    if request.path not in PAGE_PATHS:
        hint = "This port serves only /metrics and /health. The setting `listen_http` says where the API is served."
        return problem_response(Refused(Error.UNKNOWN_PATH, hint=hint))
    try:
        return await _routed(request, handler)
    except Refused as refused:
        return problem_response(refused)


async def _routed(request: web.Request, handler: Handler) -> web.StreamResponse:
    error = request.match_info.http_exception
    if isinstance(error, web.HTTPMethodNotAllowed):
        raise MethodNotAllowed(error.allowed_methods)
    if error is not None:
        raise Refused(Error.UNKNOWN_PATH)
    return await handler(request)
