"""A stream that waits sends heartbeats, but only to a client that asks for them."""

import asyncio

import pytest

from tallymq.proto import broker_pb2, messaging_pb2
from tests.service.core.simple.calls import failure, message, prepare
from tests.support.service.running import SECONDS, running


@pytest.fixture
async def node(tmp_path):
    async with running(tmp_path, instant=True, orphan_after_ms="0") as started:
        await started.create_topic("orders", 1)
        yield started


async def checks(node, heartbeat_ms, group="idle"):
    request = broker_pb2.ChecksRequest(producer_group=group, heartbeat_ms=heartbeat_ms)
    return node.simple.Checks(request, timeout=SECONDS)


async def session(node, heartbeat_ms):
    stream = node.messaging.Session(timeout=SECONDS)
    hello = {"producer_group": "native", "instance": 1, "heartbeat_ms": heartbeat_ms}
    await stream.write(messaging_pb2.SessionRequest(hello=hello))
    return stream


async def subscribe(node, heartbeat_ms):
    stream = node.messaging.Subscribe(timeout=SECONDS)
    start = {"consumer_group": "readers", "topic": "orders", "consumer": 1, "heartbeat_ms": heartbeat_ms}
    await stream.write(messaging_pb2.SubscribeRequest(start=start))
    return stream


@pytest.mark.long
async def test_heartbeats_go_only_to_streams_that_ask(node):
    asking = [await open_stream(node, 1_000) for open_stream in (checks, session, subscribe)]
    plain = await checks(node, 0, "shop")
    assert (await asking[1].read()).HasField("welcome")
    for _ in range(2):
        for reply in await asyncio.gather(*(stream.read() for stream in asking)):
            assert reply == type(reply)(heartbeat=True)
    prepared = await prepare(node.simple, message(), check_after_ms=1_000)
    assert (await plain.read()).id == prepared.id


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("open_stream", [checks, session, subscribe])
async def test_an_interval_out_of_range_is_refused(node, open_stream):
    for heartbeat_ms in (999, 60_001):
        assert await failure((await open_stream(node, heartbeat_ms)).read()) == ("OUT_OF_RANGE", True)
