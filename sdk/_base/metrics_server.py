"""Serves /metrics and /health for a command that keeps running. The client has no Prometheus or HTTP library."""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Mapping, Sequence

from tallymq.exceptions import ConfigurationError

REQUEST_S = 5.0
REQUEST_BYTES_MAX = 16 * 1024
CONNECTIONS_MAX = 32


def listen(address: str) -> socket.socket:
    """Listen on the address of --listen-http. Raises ValueError if it is malformed, and ConfigurationError."""
    host, _, port = address.rpartition(":")
    if not (host and port.isdecimal() and 0 < int(port) < 65_536):
        raise ValueError("--listen-http is HOST:PORT, such as 127.0.0.1:7074.")
    family = socket.AF_INET6 if host.startswith("[") else socket.AF_INET
    try:
        return socket.create_server((host.strip("[]"), int(port)), family=family)
    except OSError as error:
        raise ConfigurationError(f"Cannot listen on {address}: {error.strerror}.") from None


def page_of(metrics: Mapping[str, tuple[str, str]], labels: Mapping[str, str], values: Sequence[float]) -> str:
    """Return a page in Prometheus's text format.

    `metrics` maps each name to its type and help text, and `values` has their values in the same order. Metrics beyond
    the last value are left out.
    """
    named = ",".join(f'{name}="{value}"' for name, value in labels.items())
    return "".join(
        f"# HELP {name} {meaning}\n# TYPE {name} {kind}\n{name}{{{named}}} {value}\n"
        for (name, (kind, meaning)), value in zip(metrics.items(), values, strict=False)
    )


class MetricsServer:
    """A minimal HTTP server.

    `page` returns the metrics in Prometheus's text format. `problem` returns why the command is unhealthy, or "".
    `readiness_problem` does the same for /ready, if the command has that page. `remarks` returns lines for a probe that
    succeeds.
    """

    def __init__(
        self,
        page: Callable[[], str],
        problem: Callable[[], str],
        readiness_problem: Callable[[], str] | None = None,
        remarks: Callable[[], str] = lambda: "",
    ) -> None:
        self._remarks = remarks
        self._page = page
        self._probes = {"/health": problem}
        if readiness_problem is not None:
            self._probes["/ready"] = readiness_problem
        self._connections = 0

    async def start(self, listener: socket.socket) -> asyncio.Server:
        """Begin to serve."""
        return await asyncio.start_server(self._answer, sock=listener, limit=REQUEST_BYTES_MAX)

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer one HTTP request and close the connection."""
        self._connections += 1
        try:
            with contextlib.suppress(OSError, EOFError, asyncio.LimitOverrunError):
                async with asyncio.timeout(REQUEST_S if self._connections <= CONNECTIONS_MAX else 0):
                    request = await reader.readuntil(b"\r\n\r\n")
                    is_head = request.startswith(b"HEAD ")
                    status, text = self._reply(b"GET" + request.removeprefix(b"HEAD") if is_head else request)
                    body = text.encode()
                    head = (
                        f"HTTP/1.1 {status}\r\n"
                        "Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"
                        f"Content-Length: {len(body)}\r\n"
                        "Connection: close\r\n\r\n"
                    )
                    writer.write(head.encode() + (b"" if is_head else body))
        finally:
            self._connections -= 1
            writer.close()

    def _reply(self, request: bytes) -> tuple[str, str]:
        if _asks_for("/metrics", request):
            return "200 OK", self._page()
        for path, probe in self._probes.items():
            if _asks_for(path, request):
                problem = probe()
                return ("503 Service Unavailable", f"{problem}\n") if problem else ("200 OK", f"ok\n{self._remarks()}")
        return "404 Not Found", f"There are only GET /metrics and GET {' and '.join(self._probes)}.\n"


def _asks_for(path: str, request: bytes) -> bool:
    """Return whether a request is a GET of this path, with any query."""
    return request.startswith((f"GET {path} ".encode(), f"GET {path}?".encode()))
