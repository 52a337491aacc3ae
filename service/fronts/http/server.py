"""Serves an aiohttp application with bounded connections. Only this module uses aiohttp's internals.

aiohttp limits neither the number of connections nor the total size and duration of a request head, and it answers and
logs a request that it cannot parse with a quotation from it. `Connection` adds the limits and replaces those answers.
"""

import asyncio
import re
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http import HTTPStatus
from typing import Any

import structlog
from aiohttp import web
from aiohttp.http_exceptions import LineTooLong  # noqa: TID251

from tallymq.raftlog.transport.acceptor import HANDSHAKES_MAX, Acceptor, address_text, first_of_busiest
from tallymq.raftlog.transport.tls import why
from tallymq.service.core.errors import Error, Refused
from tallymq.service.fronts.http.problems import PROBLEM_TYPE, malformed, problem_document, problem_response, status_of

SPARE_CONNECTIONS = 64
"""Connections beyond those that API calls may occupy, so that /health is always reachable."""
HEAD_BYTES_MAX = 64 << 10
LINE_BYTES_MAX = 8 << 10
HEADER_LINES_MAX = 192
HEAD_S_MAX = 5.0
"""Time for a request head: from the connect for the first request, from its first byte for later ones."""
IDLE_S_MAX = 75.0
"""Longer than the 60 s for which load balancers commonly reuse an idle connection."""
WRITE_S_MAX = 60.0
READ_BUFFER_BYTES = 32 << 10
NO_CONTENT_TYPE = "none/none"
"""Makes a response go out without a Content-Type, for which aiohttp has no option."""

_PAGE_REQUEST = re.compile(rb"(GET|HEAD) /(health|metrics)[ ?]")

log = structlog.get_logger("tallymq.service.fronts.http")


class HttpServer:
    """One listener. At its limit it drops the oldest connection of the busiest host that is not in an API call."""

    def __init__(self, application: web.Application, calls_max: int = 0) -> None:
        """`calls_max` is the number of connections that the application may mark as `in_call`."""
        application.on_response_prepare.append(_set_common_headers)
        self._runner = web.AppRunner(application, handler_cancellation=True)
        self._calls_max = calls_max
        self._acceptor: Acceptor | None = None
        self._open: dict[Connection, str] = {}

    async def start(self, host: str, port: int, tls: ssl.SSLContext | None, *, allows_plain: bool = False) -> int:
        """Listen, and return the port. `allows_plain` also accepts connections without TLS. Raises OSError."""
        await self._runner.setup()
        manager = self._runner.server
        assert manager is not None
        self._acceptor = Acceptor(
            lambda: Connection(manager, self),
            _log_failed_handshake,
            tls,
            HEAD_S_MAX,
            handshakes_max=max(HANDSHAKES_MAX, self._calls_max // 4),
            allows_plain=allows_plain,
        )
        await self._acceptor.start(host, port)
        return self._acceptor.port

    def use_tls(self, context: ssl.SSLContext | None) -> None:
        """After `start`, use this context for new connections."""
        assert self._acceptor is not None
        self._acceptor.tls = context

    async def stop(self, grace_s: float = 0) -> None:
        """Stop listening, and close the connections once their responses are sent or `grace_s` has passed."""
        if self._acceptor is not None:
            self._acceptor.close()
            await self._acceptor.wait_closed()
        if self._runner.server is None:
            return
        self._runner.server.pre_shutdown()
        if grace_s:
            await self._runner.server.shutdown(grace_s / 2)
        for connection in list(self._open):
            connection.abort()
        await self._runner.cleanup()

    def add(self, connection: Connection, address: str) -> None:
        """Count a new connection, and make space for it."""
        if len(self._open) >= self._calls_max + SPARE_CONNECTIONS:
            evicted = first_of_busiest({each: peer for each, peer in self._open.items() if not each.in_call})
            self.remove(evicted)
            evicted.abort()
        self._open[connection] = address

    def remove(self, connection: Connection) -> None:
        """Forget a connection."""
        self._open.pop(connection, None)


class Connection(web.RequestHandler):  # noqa: TID251
    """aiohttp's protocol for one connection, with limits on request heads and problem documents for its errors."""

    def __init__(self, manager: web.Server, server: HttpServer) -> None:
        super().__init__(
            manager,
            loop=asyncio.get_running_loop(),
            keepalive_timeout=IDLE_S_MAX,
            access_log=None,  # type: ignore[arg-type]  # As aiohttp documents it.
            max_line_size=LINE_BYTES_MAX,
            max_field_size=LINE_BYTES_MAX,
            max_headers=HEADER_LINES_MAX,
            read_bufsize=READ_BUFFER_BYTES,
            auto_decompress=False,
        )
        self.in_call = False
        self.on_lost: Callable[[], None] = lambda: None
        self._server = server
        self._socket: Any = None
        self._answered = 0
        self._head_bytes = 0
        self._head_timer: asyncio.TimerHandle | None = None
        self._asks_for_page = False

    def abort(self) -> None:
        """Close at once, even if the client has not read everything."""
        self._socket.abort()

    @contextmanager
    def uncounted(self) -> Iterator[None]:
        """Exempt the connection from the listener's limit while another front serves it."""
        self._server.remove(self)
        try:
            yield
        finally:
            if not self._socket.is_closing():
                self._server.add(self, address_text(self._socket.get_extra_info("peername")))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start waiting for the first request."""
        super().connection_made(transport)
        self._socket = transport
        self._server.add(self, address_text(transport.get_extra_info("peername")))
        self._start_head_timer()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Cancel the request in progress."""
        self._stop_head_timer()
        self._server.remove(self)
        self.on_lost()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Parse, and keep track of an unfinished request head."""
        if self._request_count == self._head_bytes == 0 and _PAGE_REQUEST.match(data):
            self._asks_for_page = True
            data = _with_host(data)
        super().data_received(data)
        current = self._current_request
        if current is not None and not current.content.is_eof() and self._request_count > self._answered + 1:
            # aiohttp queues a broken chunk as the next request, and would let this one wait for the rest of its body.
            current.content.set_exception(web.RequestPayloadError())
        if self._request_count > self._answered:
            self._stop_head_timer()
        elif data:
            self._head_bytes += len(data)
            self._start_head_timer()
            if self._head_bytes > HEAD_BYTES_MAX:
                self._reject(Refused(Error.REQUEST_HEAD_TOO_LARGE))

    def eof_received(self) -> bool:  # type: ignore[override]  # asyncio allows a result.
        """Still answer a probe that closes its side early, as `nc` does. Any other client has left."""
        return self._asks_for_page and self._request_count == 1 and self.ssl_context is None

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send a response, unless its handler already has."""
        if isinstance(resp, web.HTTPExpectationFailed):
            resp = problem_response(malformed("the only supported Expect header is 100-continue"))
        if not request.content.is_eof():
            resp.force_close()
        try:
            async with asyncio.timeout(WRITE_S_MAX):
                finished = await super().finish_response(request, resp, start_time)
        except TimeoutError:
            self.abort()
            return resp, True
        if resp.keep_alive:
            self._answered += 1
        return finished

    def handle_error(
        self, request: web.BaseRequest, status: int = 500, exc: BaseException | None = None, message: str | None = None
    ) -> web.StreamResponse:
        """Answer a request that could not be parsed, or whose handler failed."""
        if status != HTTPStatus.BAD_REQUEST:
            log.error("HTTP request failed", exc_info=exc)
            refused = Refused(Error.INTERNAL_ERROR, type(exc).__name__)
        elif isinstance(exc, LineTooLong) or (message or "").startswith("Too many headers"):
            refused = Refused(Error.REQUEST_HEAD_TOO_LARGE)
        else:
            refused = malformed("not valid HTTP/1.1")
        if request.writer.output_size:
            raise ConnectionError("the response has already begun")
        response = problem_response(refused)
        response.force_close()
        return response

    def log_exception(self, *_args: object, **details: object) -> None:
        """Log only the type of an error in a discarded body: its text quotes the body."""
        log.debug("HTTP connection failed", error=type(details.get("exc_info")).__name__)

    def _start_head_timer(self) -> None:
        if self._head_timer is None:
            self._head_timer = asyncio.get_running_loop().call_later(HEAD_S_MAX, self._head_timed_out)

    def _stop_head_timer(self) -> None:
        self._head_bytes = 0
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None

    def _head_timed_out(self) -> None:
        if self._head_bytes:
            self._reject(Refused(Error.REQUEST_TOO_SLOW, f"no complete head within {HEAD_S_MAX:g} s"))
        else:
            self.force_close()

    def _reject(self, refused: Refused) -> None:
        """Answer and close before aiohttp has a request to answer."""
        status, body = HTTPStatus(status_of(refused)), problem_document(refused)
        head = f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: {PROBLEM_TYPE}\r\n"
        if self.transport is not None:
            self.transport.write(f"{head}Content-Length: {len(body)}\r\nConnection: close\r\n\r\n".encode() + body)
        self.force_close()


def _with_host(request: bytes) -> bytes:
    """Add the Host header that aiohttp requires and that hand-written health probes often lack."""
    if request.endswith(b"\r\n\r\n") and b"\r\nhost:" not in request.lower():
        return request.replace(b"\r\n", b"\r\nHost: localhost\r\n", 1)
    return request


async def _set_common_headers(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers["Server"] = "TallyMQ"
    response.headers["X-Content-Type-Options"] = "nosniff"
    if response.headers.get("Content-Type") == NO_CONTENT_TYPE:
        del response.headers["Content-Type"]


def _log_failed_handshake(address: str, error: Exception) -> None:
    # Usually a scanner, or a browser that does not trust the certificate: nothing for the operator to fix.
    log.debug("TLS handshake with an HTTP client failed", address=address, reason=why(error))
