"""The server pre-requests calls, so that it accepts them while the loop is busy, and releases them when it stops."""

import asyncio
import gc
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from tallymq.service.fronts.grpc import server as grpc_server
from tallymq.service.fronts.grpc.accepting import CALLS_AHEAD, make_server
from tests.support.loop_iterations import most_in_one_iteration
from tests.support.service.running import SECONDS, running

# Drop calls that arrive before the server requests them, so that the test can tell them from pre-requested ones.
NONE_WAITS = ("grpc.server_max_unrequested_time_in_server", 0)


class Echo(grpc.GenericRpcHandler):
    """Echoes each request, and counts the calls that started."""

    def __init__(self) -> None:
        self.begun: list[int] = []

    def service(self, _details: object) -> Any:
        self.begun.append(1)
        return grpc.unary_unary_rpc_method_handler(self._answer)

    async def _answer(self, request: bytes, _context: object) -> bytes:
        return request


@asynccontextmanager
async def calling(address: str, method: str) -> AsyncIterator[Any]:
    """Yield a blocking stub for the method, on an established connection, that does not need the event loop."""
    # A server that has just started requests its calls in the next loop iteration.
    await asyncio.sleep(0)
    with grpc.insecure_channel(address) as channel:
        call = channel.unary_unary(method)
        await asyncio.to_thread(call, b"", timeout=SECONDS)
        yield call


@asynccontextmanager
async def serving(echo: Echo) -> AsyncIterator[tuple[grpc.aio.Server, Any]]:
    server = make_server(())
    server.add_generic_rpc_handlers([echo])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with calling(f"127.0.0.1:{port}", "/test.Echo/Echo") as call:
            yield server, call
    finally:
        async with asyncio.timeout(SECONDS):
            await server.stop(0)


def while_the_loop_is_held(call: Any, count: int = CALLS_AHEAD) -> list[Any]:
    """Start `count` calls, and return them once they have reached the server."""
    calls = [call.future(b"", timeout=SECONDS) for _ in range(count)]
    # This call follows the others on their connection, and gRPC rejects it without the event loop.
    last = call.future(b"", timeout=SECONDS, metadata=[("too-long", "x" * 100_000)])
    assert last.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
    return calls


async def codes_of(calls: list[Any]) -> Counter[grpc.StatusCode]:
    return await asyncio.to_thread(lambda: Counter(each.code() for each in calls))


async def test_a_node_accepts_a_fixed_number_of_calls_each_time_its_loop_is_blocked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grpc_server, "GRPC_OPTIONS", (*grpc_server.GRPC_OPTIONS, NONE_WAITS))
    async with (
        running(tmp_path, instant=True) as started,
        calling(str(started.node.address), "/tallymq.v1.Messaging/Route") as call,
    ):
        for _ in range(3):
            assert await codes_of(while_the_loop_is_held(call)) == {grpc.StatusCode.OK: CALLS_AHEAD}


async def test_calls_that_have_arrived_begin_in_the_same_loop_iteration() -> None:
    echo = Echo()
    async with serving(echo) as (_, call):
        # gRPC's thread may deliver one burst call by call. A server that needs an iteration per call does so every
        # time.
        for _ in range(20):
            together = await most_in_one_iteration(echo.begun, codes_of(while_the_loop_is_held(call)))
            if together > 1:
                break
    assert together > 1


@pytest.mark.long
async def test_each_of_many_more_calls_at_once_gets_its_own_answer() -> None:
    async with serving(Echo()) as (_, call):
        bodies = [b"%d" % number for number in range(20 * CALLS_AHEAD)]
        calls = [call.future(body, timeout=SECONDS) for body in bodies]
        assert await asyncio.to_thread(lambda: [each.result() for each in calls]) == bodies


@pytest.mark.parametrize("count", [1, CALLS_AHEAD])
@pytest.mark.parametrize("turns", range(6))
@pytest.mark.sample(3, rest="long")
async def test_a_server_stops_with_calls_that_never_began_and_none_is_left_waiting(count: int, turns: int) -> None:
    async with serving(Echo()) as (server, call):
        calls = while_the_loop_is_held(call, count)
        for _ in range(turns):
            await asyncio.sleep(0)
        calls += while_the_loop_is_held(call, count)
        async with asyncio.timeout(SECONDS):
            await server.stop(0)
        assert grpc.StatusCode.DEADLINE_EXCEEDED not in await codes_of(calls)


async def test_a_server_that_has_stopped_leaves_no_error_to_be_logged(caplog: pytest.LogCaptureFixture) -> None:
    async with serving(Echo()):
        pass
    gc.collect()
    assert "never retrieved" not in caplog.text
