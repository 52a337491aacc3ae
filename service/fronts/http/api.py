"""Serves the route tables and /openapi.json from the core."""

import asyncio
import re
from functools import cache, partial

import msgspec
import structlog
from aiohttp import web

from tallymq.proto.broker_logic.validation import WAIT_MS_MAX
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.shares.time_slices import SharedTimeSlice
from tallymq.service.fronts.http.admin import ADMIN_ROUTES
from tallymq.service.fronts.http.admission import Admission, is_large, register
from tallymq.service.fronts.http.console.mount import Console
from tallymq.service.fronts.http.guard import CALLER
from tallymq.service.fronts.http.messaging import MESSAGING_ROUTES
from tallymq.service.fronts.http.openapi import openapi_document
from tallymq.service.fronts.http.routes import Call, Route

ROUTES = (*MESSAGING_ROUTES, *ADMIN_ROUTES)
CALL_S_MAX = 30.0
"""The deadline of a call, in addition to the `wait_ms` that it asks for."""
CANCEL_AFTER_S = 1.0
"""How long after its deadline a call is cancelled. Until then the core can report a more exact error."""
SMALL_BODY_BYTES = 4 << 10
"""Bodies up to this size are parsed at once. Larger ones share a time slice per loop iteration."""
OTHER_CALL = "Http"
"""The `rpc` label of requests that are no call of the route tables."""

log = structlog.get_logger("tallymq.service.fronts.http")


class Api:
    """The API of a node or gateway. It answers NOT_READY until `start`."""

    def __init__(self, calls_max: int) -> None:
        self.core: Core | None = None
        self._admission = Admission(calls_max)
        self.console = Console(self._admission)
        self._parsing = SharedTimeSlice()
        self._names: dict[web.AbstractRoute, str] = {}

    def start(self, core: Core) -> None:
        """Serve calls."""
        self.core = self.console.core = core
        self._admission.use(core.pools)

    def add_to(self, application: web.Application) -> None:
        """Add all routes."""
        application.router.add_get("/openapi.json", self._describe)
        self.console.add_to(application)
        for route in ROUTES:
            added = application.router.add_route(route.method, path_pattern(route.path), partial(self._serve, route))
            self._names[added] = route.name

    def count(self, request: web.Request, outcome: str) -> None:
        """Count a request by its outcome: OK or the error's name."""
        if self.core is not None:
            self.core.metrics.count_call(self._names.get(request.match_info.route, OTHER_CALL), outcome)

    async def _describe(self, request: web.Request) -> web.Response:
        async def answer(_body: bytes) -> web.Response:
            return web.Response(body=_document(), content_type="application/json")

        return await self._admission.serve(request, "", 0, answer)

    async def _serve(self, route: Route, request: web.Request) -> web.Response:
        if (core := self.core) is None:
            raise Refused(Error.NOT_READY)
        principal = await core.authenticator.authenticate(request[CALLER], request.headers.getall("Authorization", ()))
        if not core.standing.turns_away(principal):
            register(request, core, principal)
        elif is_large(request):
            # A small request goes on, so that the audit log can name what was denied.
            await core.standing.admit(principal)
        parameters = route.bind_parameters(request)

        async def answer(raw: bytes) -> web.Response:
            with core.draining.call():
                if len(raw) > SMALL_BODY_BYTES:
                    await self._parsing.pause()
                call = Call(request, core, principal, parameters, route.bind_body(request, raw))
                return _response(await _run(route, call))

        return await self._admission.serve(request, principal.name, route.body_bytes_max, answer)


async def _run(route: Route, call: Call) -> object:
    seconds = CALL_S_MAX + min(getattr(call.parameters, "wait_ms", 0) or 0, WAIT_MS_MAX) / 1_000
    try:
        with deadline(seconds):
            async with asyncio.timeout(seconds + CANCEL_AFTER_S):
                return await route.handle(call)
    except Exception as error:
        refused = from_exception(error)
        if refused.name == Error.INTERNAL_ERROR:
            log.error("call failed", rpc=route.name, exc_info=error)
        raise route.reported(refused, call.parameters, call.body) from None


def _response(reply: object) -> web.Response:
    if isinstance(reply, web.Response):
        return reply
    if reply is None:
        return web.Response(status=204)
    return web.Response(body=msgspec.json.encode(reply) + b"\n", content_type="application/json")


@cache
def _document() -> bytes:
    return msgspec.json.encode(openapi_document(ROUTES))


@cache
def _name_pattern() -> str:
    """Match a topic or group name, whose slash may be unescaped unless the next word could continue a path.

    Otherwise `DELETE /v1/topics/orders/messages` would delete a topic named `orders/messages`.
    """
    words = sorted({word for route in ROUTES for word in re.findall(r"(?<=}/)[a-z-]+", route.path)})
    return rf"[^/]+(?:/(?!(?:{'|'.join(words)})(?:/|$))[^/]+)?"


def path_pattern(path: str) -> str:
    """Return a route's path in the form that aiohttp matches."""
    return re.sub(r"{(name|topic|\w*group)}", lambda found: f"{{{found[1]}:{_name_pattern()}}}", path)
