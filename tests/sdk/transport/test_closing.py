"""Closing ends a task even if grpclib turns its cancellation into the failure of its stream."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest
from grpclib.exceptions import StreamTerminatedError
from grpclib.utils import Wrapper

from tallymq._base import tasks
from tallymq._outbox.shipper import Shipper
from tallymq._transactions.markers import MarkerCleaner
from tallymq._transport.leaders import Leaders
from tallymq._transport.nodes import PerNode
from tests.support.waiting import DEADLINE_S


async def test_a_stream_that_fails_while_it_is_closed_is_not_opened_again():
    streams = asyncio.Queue()

    async def serve(_address, _opened):
        stream = Wrapper()
        with stream:
            streams.put_nowait(stream)
            await asyncio.Event().wait()

    routes = SimpleNamespace(node_addresses=lambda: {"node:1"}, watch=SimpleNamespace(address=""))
    per_node = PerNode(Leaders(routes, None, polls=False), serve, "Session")
    per_node.start()
    async with asyncio.timeout(DEADLINE_S):
        (await streams.get()).cancel(StreamTerminatedError())
        await per_node.close()
    assert streams.empty()


@pytest.fixture
def retrying(monkeypatch):
    """A coroutine function that misses its first cancellation, and a queue of the tasks that run it."""
    monkeypatch.setattr(tasks, "CANCEL_AGAIN_S", 0.01)
    started = asyncio.Queue()

    async def retry(*_):
        started.put_nowait(asyncio.current_task())
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    return retry, started


async def test_the_outbox_relay_is_cancelled_until_it_ends(retrying):
    background_sql = SimpleNamespace(run=lambda _steps: asyncio.sleep(0))
    engine = SimpleNamespace(settings=SimpleNamespace(mode=""), loop=asyncio.get_running_loop())
    relay = Shipper(engine, background_sql, SimpleNamespace(group="bank"), None)
    relay.step, started = retrying
    relay.start()
    async with asyncio.timeout(DEADLINE_S):
        task = await started.get()
        await relay.close(deadline=0)
    assert task.cancelled()


async def test_the_marker_sweep_is_cancelled_until_it_ends(retrying):
    cleaner = MarkerCleaner(None, object())
    cleaner._sweep, started = retrying
    cleaner.start()
    async with asyncio.timeout(DEADLINE_S) as timeout:
        task = await started.get()
        await cleaner.close(timeout.when())
    assert task.cancelled()
