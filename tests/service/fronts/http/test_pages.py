"""/metrics and /health, and the limits on connections that keep them reachable."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from tallymq.raftlog.errors import DiskFull
from tallymq.raftlog.transport.acceptor import HANDSHAKES_MAX
from tallymq.service.config.loading import load
from tallymq.service.fronts.http import server
from tallymq.service.fronts.http.front import HttpFront
from tallymq.service.fronts.http.pages import Pages
from tests.service.fronts.http.client import exchange, problem_in, tls_options
from tests.support.certificates import Authority
from tests.support.ports import free_port
from tests.support.service.running import Running

HEALTH = b"GET /health HTTP/1.1\r\nHost: here\r\n\r\n"


@asynccontextmanager
async def serving(*, is_healthy: bool = True, **options: str) -> AsyncIterator[int]:
    """Run a front without a core, and yield its port."""

    async def health():
        # A supervisor's page takes several loop iterations too.
        return await asyncio.to_thread(lambda: (is_healthy, {"node": "node-1"}))

    port = free_port()
    settings = load(None, {}, {"listen_metrics": f"127.0.0.1:{port}", **options})
    front = HttpFront(settings, Pages(lambda: b"tallymq_calls 1\n", health), calls_max=1)
    await front.bind()
    try:
        yield port
    finally:
        await front.stop(0)


async def idle(stack: AsyncExitStack, port: int, count: int) -> list[asyncio.StreamReader]:
    """Open connections that send nothing."""
    readers = []
    for _ in range(count):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        stack.callback(writer.close)
        readers.append(reader)
    return readers


async def test_health_says_why_a_node_that_serves_takes_no_writes(instant: Running) -> None:
    assert instant.node._report()[1]["refusal"] is None
    instant.host.write_error = DiskFull("the disk is nearly full")
    is_well, details = instant.node._report()
    assert (is_well, details["refusal"]) == (True, "the disk is nearly full")


@pytest.mark.parametrize(
    ("request_bytes", "content_type", "body"),
    [
        (HEALTH, "text/plain; charset=utf-8", b'ok\n{"status": "ok", "node": "node-1"}\n'),
        (b"HEAD /health HTTP/1.1\r\n\r\n", "text/plain; charset=utf-8", b""),
        (
            b"GET /health HTTP/1.0\r\nAccept: application/json\r\n\r\n",
            "application/json",
            b'{"status": "ok", "node": "node-1"}\n',
        ),
        (
            b"GET /metrics?name=x HTTP/1.1\r\nHost: 10.0.0.7:7072\r\nOrigin: https://other.example\r\n\r\n",
            "text/plain; version=0.0.4; charset=utf-8",
            b"tallymq_calls 1\n",
        ),
    ],
    ids=["health", "head without host", "json", "metrics by address"],
)
async def test_the_pages_answer_any_probe_and_close(request_bytes: bytes, content_type: str, body: bytes) -> None:
    async with serving() as port:
        for half_close in (False, True):
            head, _, found = (await exchange(port, request_bytes, half_close=half_close)).partition(b"\r\n\r\n")
            assert (head.split()[1], found) == (b"200", body)
            assert f"\r\nContent-Type: {content_type}\r\n".encode() in head


async def test_an_unhealthy_node_answers_503() -> None:
    async with serving(is_healthy=False) as port:
        answer = await exchange(port, HEALTH)
    assert answer.startswith(b"HTTP/1.1 503 ")
    assert json.loads(answer.splitlines()[-1])["status"] == "not ok"


@pytest.mark.long
@pytest.mark.parametrize("uses_tls", [False, True])
async def test_health_is_answered_while_hundreds_of_connections_are_idle(
    authority: Authority, uses_tls: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "HEAD_S_MAX", 600)
    context = ssl.create_default_context(cafile=authority.path) if uses_tls else None
    async with serving(**(tls_options(authority) if uses_tls else {})) as port, AsyncExitStack() as stack:
        readers = await idle(stack, port, 5 * max(HANDSHAKES_MAX, server.SPARE_CONNECTIONS))
        for _ in range(3):
            assert (await exchange(port, HEALTH, context)).startswith(b"HTTP/1.1 200 OK")
        # The oldest connections were closed first.
        assert await readers[0].read() == b""


@pytest.mark.parametrize("uses_tls", [False, True])
async def test_a_silent_connection_is_closed(
    authority: Authority, uses_tls: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "HEAD_S_MAX", 0.05)
    async with serving(**(tls_options(authority) if uses_tls else {})) as port:
        assert await exchange(port, b"") == b""


async def test_a_slow_head_gets_a_named_error(monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving() as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /nowhere HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await reader.readuntil(b"}\n")
        monkeypatch.setattr(server, "HEAD_S_MAX", 0.05)
        writer.write(b"GET /v1/topics HT")
        assert problem_in(await reader.read()) == (408, "REQUEST_TOO_SLOW")
        writer.close()


@pytest.mark.parametrize(
    ("head", "problem"),
    [
        (b"GET /etc/passwd HTTP/1.0\r\n\r\n", (404, "UNKNOWN_PATH")),
        (b"POST /health HTTP/1.0\r\n\r\n", (405, "METHOD_NOT_ALLOWED")),
        (b"GET /v1/topics HTTP/1.0\r\n\r\n", (503, "NOT_READY")),
        (b"\xff\xfe\r\n\r\n", (400, "MALFORMED_REQUEST")),
        (
            b"GET /x HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nExpect: more\r\n\r\n",
            (400, "MALFORMED_REQUEST"),
        ),
        (b"GET /" + b"x" * 2 * server.LINE_BYTES_MAX, (431, "REQUEST_HEAD_TOO_LARGE")),
        (b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * 2 * server.HEADER_LINES_MAX, (431, "REQUEST_HEAD_TOO_LARGE")),
        (b"GET / HTTP/1.1\r\n" + (b"A: " + b"b" * 7_300 + b"\r\n") * 9, (431, "REQUEST_HEAD_TOO_LARGE")),
    ],
    ids=["path", "method", "starting", "garbage", "expect", "long line", "many lines", "large head"],
)
async def test_other_requests_get_a_problem_document(head: bytes, problem: tuple[int, str]) -> None:
    async with serving() as port:
        assert problem_in(await exchange(port, head)) == problem
