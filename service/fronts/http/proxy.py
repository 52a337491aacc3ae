"""The API of the `--processes` supervisor, which has no core: it passes each call to one of its nodes."""

from collections import deque
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from functools import partial

import aiohttp
from aiohttp import web
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL

from tallymq.service.config.settings import Address
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.operations.retries import Repeat
from tallymq.service.core.shares.pools import Pools
from tallymq.service.fronts.http.admission import Admission, is_large
from tallymq.service.fronts.http.api import ROUTES, path_pattern
from tallymq.service.fronts.http.console import FORM_BYTES_MAX
from tallymq.service.fronts.http.console.mount import CONSOLE_PATHS, is_console
from tallymq.service.fronts.http.guard import CALLER, SUPERVISOR_HEADER, supervisor_assertion
from tallymq.service.fronts.http.proxy_callers import ProxyCallers
from tallymq.service.fronts.http.routes import MESSAGES_BODY_BYTES_MAX, Route, checked_text
from tallymq.service.fronts.http.server import NO_CONTENT_TYPE

CALL_S_MAX = 100.0
"""Longer than the deadline of any call on a node."""
REPLY_LINE_BYTES_MAX, REPLY_LINES_MAX = 128 << 10, 256
"""Enough for the percent-encoded headers of any message."""

_HOP_HEADERS = frozenset(
    "connection content-length date expect host keep-alive te trailer transfer-encoding upgrade".split()  # noqa: SIM905 - reads better
)
_NOT_SERVING = (b'"name":"NOT_READY"', b'"name":"SHUTTING_DOWN"')


class Proxy:
    """Takes the nodes in turn, and skips those that are down, starting or draining."""

    def __init__(self, nodes: Iterable[Address], secret: str, calls_max: int) -> None:
        self._nodes = deque(nodes)
        self._secret = secret
        self._callers = ProxyCallers(partial(self._ask_nodes, body=b"", instead="/v1/auth"))
        self._admission = Admission(calls_max)
        self._admission.use(Pools(self._callers.is_administrator))
        self._session: aiohttp.ClientSession
        self._routes: dict[web.AbstractRoute, Route] = {}

    def add_to(self, application: web.Application) -> None:
        """Add a route for every path of the API."""
        application.cleanup_ctx.append(self._keep_session)
        for route in ROUTES:
            self._routes[application.router.add_route(route.method, path_pattern(route.path), self._serve)] = route
        application.router.add_route("*", r"/{path:v1/[\s\S]*|openapi\.json}", self._serve)
        application.router.add_route("*", CONSOLE_PATHS, self._serve)

    def count(self, request: web.Request, outcome: str) -> None:
        """Do nothing: the nodes count their calls."""

    async def _keep_session(self, _application: web.Application) -> AsyncIterator[None]:
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(total=CALL_S_MAX),
            skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
            max_field_size=REPLY_LINE_BYTES_MAX,
            max_headers=REPLY_LINES_MAX,
            middlewares=(_send_changes_once,),
        ) as self._session:
            yield

    async def _serve(self, request: web.Request) -> web.Response:
        name: str | web.Response = ""
        if not is_console(request) and (is_large(request) or self._admission.is_busy):
            # If no node answers, the request itself gets the more exact error.
            with suppress(Refused):
                name = await self._callers.name_of(request)
        if not isinstance(name, str):
            return name
        bytes_max = FORM_BYTES_MAX if is_console(request) else MESSAGES_BODY_BYTES_MAX
        return await self._admission.serve(request, name, bytes_max, partial(self._pass_on, request))

    async def _pass_on(self, request: web.Request, body: bytes) -> web.Response:
        try:
            return await self._ask_nodes(request, body)
        except Refused as refused:
            if route := self._routes.get(request.match_info.route):
                # If the request does not bind, the node would have rejected it with the same error.
                raise route.reported(refused, route.bind_parameters(request), route.bind_body(request, body)) from None
            raise (Repeat.ACTS_AGAIN if request.method == "POST" else Repeat.HARMLESS).applied_to(refused) from None

    async def _ask_nodes(self, request: web.Request, body: bytes, instead: str = "") -> web.Response:
        """Pass a request on, or with its headers GET the path `instead`."""
        # aiohttp's client would drop invalid bytes silently.
        method, target = (
            ("GET", instead) if instead else (request.method, checked_text(request.rel_url.raw_path_qs, "the URL"))
        )
        headers = _end_to_end(request.headers)
        for name, value in headers.items():
            checked_text(value, name)
        headers[SUPERVISOR_HEADER] = supervisor_assertion(self._secret, request[CALLER])
        self._nodes.rotate()
        # A console session exists on one node only.
        for node in sorted(self._nodes, key=str) if is_console(request) else list(self._nodes):
            url = URL(f"http://{node}{target}", encoded=True)
            try:
                async with self._session.request(
                    method, url, headers=headers, data=body or None, allow_redirects=False
                ) as reply:
                    content = await reply.read()
            except aiohttp.ClientConnectorError:
                continue
            except aiohttp.ClientError, TimeoutError:
                raise _unanswered() from None
            if not _was_not_served(reply.status, content):
                answer = _end_to_end(reply.headers)
                answer.setdefault("Content-Type", NO_CONTENT_TYPE)
                return web.Response(status=reply.status, headers=answer, body=content)
        raise Refused(Error.NOT_READY, "no node is serving")


async def _send_changes_once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Keep aiohttp from repeating a PUT or DELETE on a lost connection. The retry's error would count as definite."""
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except aiohttp.ClientOSError, aiohttp.ServerDisconnectedError:
        if request.method in ("GET", "HEAD"):
            raise
        raise _unanswered() from None


def _unanswered() -> Refused:
    return Refused(Error.OUTCOME_UNKNOWN, message="The node stopped before it answered: the request may have happened.")


def _was_not_served(status: int, content: bytes) -> bool:
    return status == 503 and b'"definite":true' in content and any(name in content for name in _NOT_SERVING)


def _end_to_end(headers: CIMultiDictProxy[str]) -> CIMultiDict[str]:
    return CIMultiDict((name, value) for name, value in headers.items() if name.lower() not in _HOP_HEADERS)
