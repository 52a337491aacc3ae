"""A consumer gives back the leases whose deliveries it never received, and no others."""

import asyncio

import pytest

from tallymq import AsyncTally
from tallymq._consume.buffer import Buffer
from tests.support.nodes import Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.parametrize("order", [None, "key"])
async def test_a_lost_delivery_comes_again_once_without_using_an_attempt(cluster: Cluster, order, monkeypatch):
    topic, handled, lost, finish = f"stranded-{order}", [], [], asyncio.Event()
    receive = Buffer.receive

    def lose_one(buffer, delivery, *others):
        if delivery.records.records[0].body == b"lost" and not lost:
            lost.append((buffer, delivery, *others))
        else:
            receive(buffer, delivery, *others)

    async def reconnect():
        await lost[0][0].subscription.pause()
        lost[0][0].subscription.resume()

    def on_engine(work):
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, lost[0][0]._cluster.loop))

    async def arrive_late():
        receive(*lost[0])

    monkeypatch.setattr(Buffer, "receive", lose_one)
    async with AsyncTally(cluster.url) as tally:
        await tally.admin.create_topic(topic, queues=1, order=order)

        @tally.consumer(topic, group=topic, concurrency=4, lease_s=600)
        async def handle(message):
            handled.append((message.body, message.attempt))
            if message.body == b"running":
                await finish.wait()

        await tally.start()
        await tally.publish(topic, b"running", key="a")
        await until(lambda: handled)
        await tally.publish(topic, b"lost", key="b")
        await until(lambda: lost)
        await on_engine(reconnect())
        await until(lambda: len(handled) == 2)
        await on_engine(arrive_late())
        await tally.publish(topic, b"last", key="b")
        await until(lambda: len(handled) >= 3)
        finish.set()
    assert handled == [(b"running", 1), (b"lost", 1), (b"last", 1)]
