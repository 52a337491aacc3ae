"""Calls that come while the loop is busy: the server has asked for them already, and lets go of them when it stops."""

import asyncio
import gc
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest

from tallymq.service.accepting import CALLS_AHEAD, NextCall, make_server

# A call that comes before it is asked for is dropped, instead of waiting: so it can be told from one that was.
NONE_WAITS = ("grpc.server_max_unrequested_time_in_server", 0)
DEADLINE_S = 60


async def echo(request: bytes, _context: object) -> bytes:
    return request


@asynccontextmanager
async def serving(*options: tuple[str, int]) -> AsyncIterator[tuple[grpc.aio.Server, Any]]:
    """A server, and how it is called without the loop."""
    server = make_server(options)
    methods = {"Echo": grpc.unary_unary_rpc_method_handler(echo)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Echo", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        call = channel.unary_unary("/test.Echo/Echo")
        await asyncio.to_thread(call, b"first", timeout=DEADLINE_S)
        yield server, call
    await server.stop(0)


def while_the_loop_is_held(call: Any) -> list[Any]:
    """Begin as many calls as are asked for, and return them once they have reached the server."""
    calls = [call.future(b"", timeout=DEADLINE_S) for _ in range(CALLS_AHEAD)]
    # It follows them on their connection, and gRPC refuses it without the loop.
    last = call.future(b"", timeout=DEADLINE_S, metadata=[("too-long", "x" * 100_000)])
    assert last.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
    return calls


async def codes_of(calls: list[Any]) -> Counter[grpc.StatusCode]:
    return await asyncio.to_thread(lambda: Counter(each.code() for each in calls))


async def test_so_many_calls_are_taken_while_the_loop_is_held_again_and_again() -> None:
    async with serving(NONE_WAITS) as (_, call):
        for _ in range(3):
            assert await codes_of(while_the_loop_is_held(call)) == {grpc.StatusCode.OK: CALLS_AHEAD}


async def test_who_waits_for_a_call_that_is_there_loses_no_turn_of_the_loop() -> None:
    call, turns = NextCall(), []
    call.set_result(None)
    asyncio.get_running_loop().call_soon(turns.append, "another")
    await asyncio.wait([call], return_when=asyncio.FIRST_COMPLETED)
    assert turns == []


async def test_each_of_many_more_calls_at_once_gets_its_own_answer() -> None:
    async with serving() as (_, call):
        bodies = [b"%d" % number for number in range(20 * CALLS_AHEAD)]
        calls = [call.future(body, timeout=DEADLINE_S) for body in bodies]
        assert await asyncio.to_thread(lambda: [each.result() for each in calls]) == bodies


@pytest.mark.parametrize("turns", range(8))
async def test_a_server_stops_with_calls_that_never_began_and_none_is_left_waiting(turns: int) -> None:
    async with serving() as (server, call):
        calls = while_the_loop_is_held(call)
        for _ in range(turns):
            await asyncio.sleep(0)
        async with asyncio.timeout(DEADLINE_S):
            await server.stop(0)
        assert grpc.StatusCode.DEADLINE_EXCEEDED not in await codes_of(calls)


async def test_a_server_that_has_stopped_leaves_no_error_to_be_logged(caplog: pytest.LogCaptureFixture) -> None:
    async with serving():
        pass
    gc.collect()
    assert "never retrieved" not in caplog.text
