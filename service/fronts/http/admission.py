"""Bounds the API calls in progress, and the memory and time that their bodies take in both directions."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial

from aiohttp import web
from aiohttp.http import HttpProcessingError

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.clients.sockets import address_text
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.shares.pools import Pools
from tallymq.service.fronts.http.guard import CALLER
from tallymq.service.fronts.http.problems import malformed
from tallymq.service.fronts.http.server import HEAD_BYTES_MAX, WRITE_S_MAX, Connection

BODY_S_MAX = 60.0
BODY_PAUSE_S_MAX = 10.0
UNCOUNTED_BYTES = 4 << 10
"""Bodies up to this size are not counted, so that decisions and acknowledgements pass a full budget."""
STRANGER_BYTES_MAX = 64 << 10
"""The most that is read from a caller without a credential where one is required: enough for the sign-in form."""


class Admission:
    """Admits `calls_max` calls at a time, and beyond that by the shares of `pools`."""

    def __init__(self, calls_max: int) -> None:
        self._calls_max = calls_max
        self.use(Pools())

    def use(self, pools: Pools) -> None:
        """Count new calls in these pools."""
        self._calls = pools.get("http_requests", self._calls_max, "requests", Error.TOO_MANY_STREAMS)
        self._bytes = pools.request_bytes
        self._turns = pools.turns

    @property
    def is_busy(self) -> bool:
        """Whether so many calls are in progress that it matters whose they are."""
        return self._calls.used >= self._calls.limit // 8

    async def serve(
        self, request: web.Request, name: str, body_bytes_max: int, answer: Callable[[bytes], Awaitable[web.Response]]
    ) -> web.Response:
        """Read the body that `name` sends, then send and return the response of `answer(body)`. Raises Refused."""
        connection = request.protocol
        assert isinstance(connection, Connection)
        _check_head(request, body_bytes_max)
        if not self._calls.take(name):
            raise Refused(
                Error.TOO_MANY_STREAMS,
                self._calls.refusal(name).detail,
                message="The server has reached its limit of HTTP requests in progress.",
                hint="Retry later, use fewer long polls, or raise `http_requests_max`.",
            )
        connection.in_call = True
        with ExitStack() as held:
            held.callback(self._calls.give_back, name)
            held.callback(setattr, connection, "in_call", False)
            await self._turns.wait(name)
            response = await answer(await self._read(request, name, body_bytes_max, held))
            if (size := response.content_length or 0) > UNCOUNTED_BYTES:
                # The call has taken effect, so its response is sent even if the budget is full.
                self._bytes.charge(name, size)
                held.callback(self._bytes.give_back, name, size)
            await _send(request, response, connection)
            return response

    async def _read(self, request: web.Request, name: str, bytes_max: int, held: ExitStack) -> bytes:
        body, budget, counted = bytearray(), self._bytes, 0
        held.callback(lambda: budget.give_back(name, counted))
        now_s = asyncio.get_running_loop().time
        end_s = now_s() + BODY_S_MAX
        while not request.content.at_eof():
            try:
                async with asyncio.timeout(min(BODY_PAUSE_S_MAX, end_s - now_s())):
                    body += await request.content.readany()
            except TimeoutError:
                raise Refused(Error.REQUEST_TOO_SLOW, f"{len(body)} bytes of the body arrived") from None
            except web.RequestPayloadError, HttpProcessingError, ConnectionError:
                raise malformed("the body is cut off, or its chunks are invalid") from None
            _check_size(len(body), bytes_max)
            if len(body) > UNCOUNTED_BYTES:
                budget.require(name, len(body) - counted)
                counted = len(body)
        return bytes(body)


def is_large(request: web.Request) -> bool:
    """Return whether a request's body may be larger than `STRANGER_BYTES_MAX`."""
    return request.body_exists and (request.content_length or math.inf) > STRANGER_BYTES_MAX


def register(request: web.Request, core: Core, principal: Principal) -> None:
    """List the connection of a request until it is lost."""
    connection = request.protocol
    assert isinstance(connection, Connection)
    if connection.transport is not None and (peer := connection.transport.get_extra_info("peername")):
        address = address_text(*peer[:2])
        core.clients.add(address, "http", principal, connection.abort, caller=request[CALLER])
        connection.on_lost = partial(core.clients.remove, address, "http")


def _check_head(request: web.Request, body_bytes_max: int) -> None:
    # The connection limits only heads that arrive in several parts.
    if sum(len(name) + len(value) for name, value in request.raw_headers) > HEAD_BYTES_MAX:
        raise Refused(Error.REQUEST_HEAD_TOO_LARGE)
    if request.headers.get("Content-Encoding", "identity").lower() != "identity":
        raise Refused(Error.UNSUPPORTED_MEDIA_TYPE, "Content-Encoding is not supported")
    _check_size(request.content_length or 0, body_bytes_max)


def _check_size(size: int, bytes_max: int) -> None:
    if size > bytes_max:
        raise Refused(Error.REQUEST_TOO_LARGE, f"this call takes at most {bytes_max:,} bytes")


async def _send(request: web.Request, response: web.Response, connection: Connection) -> None:
    try:
        async with asyncio.timeout(WRITE_S_MAX):
            await response.prepare(request)
            await response.write_eof()
    except TimeoutError, ConnectionError:
        connection.abort()
