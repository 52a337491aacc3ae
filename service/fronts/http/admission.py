"""Bounds the API calls in progress, and the memory and time that their bodies take in both directions."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from aiohttp import web
from aiohttp.http import HttpProcessingError

from tallymq.service.core.errors import Error, Refused
from tallymq.service.fronts.http.problems import malformed
from tallymq.service.fronts.http.server import HEAD_BYTES_MAX, WRITE_S_MAX, Connection

BUFFERED_BYTES_MAX = 256 << 20
"""Request and response bodies of all calls together."""
BODY_S_MAX = 60.0
BODY_PAUSE_S_MAX = 10.0


class Admission:
    """Admits up to `calls_max` calls at a time."""

    def __init__(self, calls_max: int) -> None:
        self.calls_max = calls_max
        self._buffered: dict[Connection, int] = {}
        self._buffered_bytes = 0

    async def serve(
        self, request: web.Request, body_bytes_max: int, answer: Callable[[bytes], Awaitable[web.Response]]
    ) -> web.Response:
        """Read the body, then send and return the response of `answer(body)`. Raises Refused."""
        connection = request.protocol
        assert isinstance(connection, Connection)
        _check_head(request, body_bytes_max)
        if len(self._buffered) >= self.calls_max:
            raise Refused(
                Error.TOO_MANY_STREAMS,
                f"{self.calls_max} requests",
                message="The server has reached its limit of HTTP requests in progress.",
                hint="Retry later, use fewer long polls, or raise `http_requests_max`.",
            )
        self._buffered[connection], connection.in_call = 0, True
        try:
            response = await answer(await self._read(request, connection, body_bytes_max))
            self._count(connection, response.content_length or 0)
            await _send(request, response, connection)
            return response
        finally:
            self._buffered_bytes -= self._buffered.pop(connection)
            connection.in_call = False

    async def _read(self, request: web.Request, connection: Connection, bytes_max: int) -> bytes:
        body = bytearray()
        now_s = asyncio.get_running_loop().time
        end_s = now_s() + BODY_S_MAX
        while self._buffered_bytes <= BUFFERED_BYTES_MAX:
            if request.content.at_eof():
                return bytes(body)
            try:
                async with asyncio.timeout(min(BODY_PAUSE_S_MAX, end_s - now_s())):
                    chunk = await request.content.readany()
            except TimeoutError:
                raise Refused(Error.REQUEST_TOO_SLOW, f"{len(body)} bytes of the body arrived") from None
            except (web.RequestPayloadError, HttpProcessingError, ConnectionError):
                raise malformed("the body is cut off, or its chunks are invalid") from None
            body += chunk
            _check_size(len(body), bytes_max)
            self._count(connection, len(chunk))
        raise Refused(Error.OVERLOADED, "too many HTTP bodies are in transit")

    def _count(self, connection: Connection, size: int) -> None:
        self._buffered[connection] += size
        self._buffered_bytes += size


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
    except (TimeoutError, ConnectionError):
        connection.abort()
