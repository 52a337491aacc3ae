"""Bad, large, slow and numerous requests get a named error, change nothing and leave /health reachable."""

import asyncio
import logging
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import structlog

from tallymq.proto.refusals import Error
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.http import admission, api
from tallymq.service.fronts.http.problems import status_of
from tallymq.service.fronts.http.routes import MESSAGES_BODY_BYTES_MAX
from tallymq.service.fronts.http.server import SPARE_CONNECTIONS
from tests.service.fronts.http.client import Http, exchange, http_node, problem_in
from tests.support.waiting import until

PUBLISH, SEND = "POST /v1/topics/orders/messages", "POST /v1/messages"
RECEIVE = "POST /v1/topics/orders/groups/billing/receive"
HEAD = f"{PUBLISH} HTTP/1.1\r\nHost: localhost\r\n".encode()
MALFORMED = (400, "MALFORMED_REQUEST")
SECRET = "confidential"


def one(**fields: object) -> dict[str, object]:
    """Return a batch whose second message has these fields."""
    return {"json": {"messages": [{"topic": "orders", "body": SECRET}, {"topic": "orders", **fields}]}}


BAD_REQUESTS = [
    (SEND, {"data": b'{"messages": [' + SECRET.encode()}, MALFORMED),
    (SEND, {"data": b'{"messages": [{"topic": "orders", "body": "\xe9"}]}'}, MALFORMED),
    (SEND, {"data": b'{"messages": [{"topic": "orders", "key": "\\ud800"}]}'}, MALFORMED),
    (SEND, {"data": b"[" * 900_000}, MALFORMED),
    (SEND, {}, MALFORMED),
    (SEND, one(bdy=SECRET), MALFORMED),
    (SEND, one(body={"a": SECRET}), MALFORMED),
    (SEND, one(body=SECRET, json=1), MALFORMED),
    (SEND, one(body_base64=SECRET + "!"), MALFORMED),
    (SEND, one(delivery_time_ms=2**64), MALFORMED),
    (SEND, one(key="k" * 2_000), (400, "KEY_TOO_LONG")),
    (SEND, one(topic="missing"), (404, "UNKNOWN_TOPIC")),
    (SEND, {"json": {"messages": [{"topic": "orders"}] * 1_001}}, (400, "TOO_MANY_ITEMS")),
    (SEND, one() | {"headers": {"Content-Type": "application/xml"}}, (415, "UNSUPPORTED_MEDIA_TYPE")),
    (PUBLISH, {"data": b"a", "headers": {"Content-Encoding": "gzip"}}, (415, "UNSUPPORTED_MEDIA_TYPE")),
    (PUBLISH, {"headers": {"Tallymq-Kye": "a"}}, MALFORMED),
    (PUBLISH, {"headers": {"Tallymq-Key": "%FF"}}, MALFORMED),
    (f"{PUBLISH}?key=a", {"headers": {"Tallymq-Key": "b"}}, MALFORMED),
    (f"{PUBLISH}?kye=a", {}, MALFORMED),
    (f"{PUBLISH}?key=%FF", {}, MALFORMED),
    (f"{PUBLISH}?header=a", {}, MALFORMED),
    (f"{PUBLISH}?delivery_time_ms=soon", {}, MALFORMED),
    ("POST /v1/topics/a%20b/messages", {}, (400, "ILLEGAL_NAME")),
    ("POST /v1/topics/a/b/c/messages", {}, (404, "UNKNOWN_PATH")),
    (f"{RECEIVE}?wait_ms=60001", {}, (400, "OUT_OF_RANGE")),
    (f"{RECEIVE}?format=cloudevents&max_messages=2", {}, MALFORMED),
    (RECEIVE, {"json": {"max_messages": 2}}, MALFORMED),
    ("GET /v1/topics/orders/groups/billing/receive", {}, (405, "METHOD_NOT_ALLOWED")),
    ("POST /v1/ack", {"json": {"receipts": ["made-up"]}}, (400, "ILLEGAL_RECEIPT")),
    (f"POST /v1/transactions/{'0' * 32}/commit", {}, (400, "ILLEGAL_TRANSACTION_ID")),
    ("POST /v1/nodes?dry_run=true", {"json": {"node": "node-2"}}, MALFORMED),
    ("PUT /v1/topics/new", {"json": {"queue_count": 2**32}}, MALFORMED),
]
BAD_BYTES = [
    (HEAD + f"Content-Length: {MESSAGES_BODY_BYTES_MAX + 1}\r\n\r\n".encode(), (413, "REQUEST_TOO_LARGE")),
    (HEAD + b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n" + SECRET.encode() + b"\r\n", MALFORMED),
    (HEAD + b"Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", MALFORMED),
    (HEAD + b"Connection: close\r\nTallymq-Header-A: \xff\r\n\r\n", MALFORMED),
    (HEAD + b"Connection: close\r\nTallymq-\xff: a\r\n\r\n", MALFORMED),
    (b"POST /v1/topics/\xff/messages HTTP/1.0\r\n\r\n", MALFORMED),
    (
        HEAD + b"Connection: close\r\n" + (b"A: " + b"b" * 7_300 + b"\r\n") * 9 + b"\r\n",
        (431, "REQUEST_HEAD_TOO_LARGE"),
    ),
]


async def first_answer(port: int, *parts: bytes) -> tuple[int, str]:
    """Send a request that may be unfinished, and return its problem without waiting for the server to close."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.writelines(parts)
        return problem_in(await reader.readuntil(b"}\n"))
    finally:
        writer.close()


def test_every_error_has_an_http_status() -> None:
    assert all(400 <= status_of(Refused(error)) < 600 for error in Error)


@pytest.mark.long
async def test_bad_requests_are_named_change_nothing_and_leave_no_body_in_the_log(
    http: Http, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    before = http.node.state()
    with structlog.testing.capture_logs() as events:
        for line, options, problem in BAD_REQUESTS:
            reply = await http.send(line, **options)
            assert (reply.problem, SECRET.encode() in reply.body) == (problem, False), (line, reply)
        for request, problem in BAD_BYTES:
            assert await first_answer(http.port, request) == problem, request
    assert http.node.state() == before
    assert SECRET not in caplog.text + repr(events)


async def test_a_chunked_body_is_cut_off_at_the_limit(http: Http) -> None:
    chunks = [b"100000\r\n" + bytes(1 << 20) + b"\r\n"] * 7
    assert await first_answer(http.port, HEAD, b"Transfer-Encoding: chunked\r\n\r\n", *chunks) == (
        413,
        "REQUEST_TOO_LARGE",
    )


async def test_a_broken_chunk_after_the_head_is_named(http: Http) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", http.port)
    writer.write(HEAD + b"Transfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n1\r\na\r\n")
    await reader.readuntil(b"Continue\r\n\r\n")
    writer.write(b"no size\r\n")
    assert problem_in(await reader.readuntil(b"}\n")) == MALFORMED
    writer.close()


async def test_a_slow_or_cut_off_body_stores_nothing(http: Http, monkeypatch: pytest.MonkeyPatch) -> None:
    half = HEAD + b"Content-Length: 10\r\n\r\n12345"
    assert await exchange(http.port, half, half_close=True) == b""
    monkeypatch.setattr(admission, "BODY_PAUSE_S_MAX", 0.05)
    assert await first_answer(http.port, half) == (408, "REQUEST_TOO_SLOW")
    assert await http.receive() == []


async def test_bodies_in_transit_share_one_budget(http: Http) -> None:
    budget = http.node.node.parts.core.pools.request_bytes
    with budget.hold("", budget.limit - 10_000):
        assert (await http.send(PUBLISH, data=bytes(10_001))).problem == (429, "OVERLOADED")
        for _ in range(3):
            await http.ok(PUBLISH, data=bytes(9_000))


async def test_a_call_ends_at_its_deadline(http: Http, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api, "CALL_S_MAX", -60)
    assert (await http.send(f"{RECEIVE}?wait_ms=50000")).problem == (504, "TIMED_OUT")


@pytest.mark.long
async def test_long_polls_fill_the_limit_and_lock_out_nobody_from_health(tmp_path: Path) -> None:
    async with http_node(tmp_path, http_requests_max="100") as http, AsyncExitStack() as stack:
        await http.ok("PUT /v1/topics/orders")
        draining = http.node.node.parts.data.draining
        for _ in range(100):
            _, writer = await asyncio.open_connection("127.0.0.1", http.port)
            stack.callback(writer.close)
            writer.write(f"{RECEIVE}?wait_ms=60000 HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        await until(lambda: draining.in_flight == 100)
        assert (await http.send(RECEIVE)).problem == (429, "TOO_MANY_STREAMS")
        for _ in range(3 * SPARE_CONNECTIONS):
            stack.callback((await asyncio.open_connection("127.0.0.1", http.port))[1].close)
        assert (await exchange(http.port, b"GET /health HTTP/1.1\r\n\r\n")).startswith(b"HTTP/1.1 200 ")
        assert draining.in_flight == 100, "idle connections are dropped, not calls"
        await stack.aclose()
        await until(lambda: not draining.in_flight)
        await http.ok(PUBLISH, data=b"a")
