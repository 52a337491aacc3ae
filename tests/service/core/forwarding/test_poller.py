"""Long polls through the forwarding broker of one node."""

import asyncio

import pytest

from tallymq.proto.broker_logic.model import ConsumerOptions, EncodedBatch, Frame
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.consume import watches as watches_module
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding import poller
from tests.support.operations import admin_of
from tests.support.service.bootstrapped import until
from tests.support.service.running import SECONDS

CALLER = Principal()


@pytest.fixture
async def broker(instant):
    await instant.create_topic("orders", 1)
    return instant.node.parts.core.forwarding


def publish(broker, *bodies):
    records = [Record(body=body) for body in bodies]
    encoded = EncodedBatch("orders", RecordBatch(records=records).SerializeToString(), [r.ByteSize() for r in records])
    return broker.publish(CALLER, Frame([encoded]))


def fetch(broker, records_max=0, wait_ms=50_000, consumer=1, **named):
    options = ConsumerOptions("readers", "orders", consumer, records_max=records_max)
    return asyncio.ensure_future(broker.fetch(CALLER, options, wait_ms=wait_ms, **named))


def bodies(found):
    return [record.body for each in found for record in RecordBatch.FromString(each.records).records]


def watches(instant):
    return instant.node.parts.data.consumers.watches.count("readers")


async def test_idle_fetches_share_one_watch_and_are_served_oldest_first(broker, instant):
    polls = [fetch(broker, 1) for _ in range(1_000)]
    await until(lambda: watches(instant) == 1)
    await publish(broker, b"a", b"b")
    assert [bodies(await poll) for poll in polls[:2]] == [[b"a"], [b"b"]]
    assert not any(poll.done() for poll in polls[2:])
    for poll in polls:
        poll.cancel()
    await until(lambda: watches(instant) == 0 and not broker._pollers)


@pytest.mark.long
async def test_messages_wake_only_as_many_consumers_as_they_need(broker, instant, monkeypatch):
    monkeypatch.setattr(poller, "WATCH_MS", 60_000)
    polls = [fetch(broker, 1, consumer=number) for number in range(1, 41)]
    await until(lambda: watches(instant) == len(polls))
    pollers = list(broker._pollers.values())
    rounds = sum(each._rounds for each in pollers)
    await publish(broker, b"a")
    await until(lambda: any(poll.done() for poll in polls) and watches(instant) == len(polls) - 1)
    # On a slow machine, some follow-ups come before the first lease.
    assert sum(each._rounds for each in pollers) - rounds <= 8 * watches_module.WOKEN_FIRST
    await publish(broker, *[b"b"] * (len(polls) - 1))
    assert [len(bodies(found)) for found in await asyncio.wait_for(asyncio.gather(*polls), 30)] == [1] * len(polls)


async def test_what_exceeds_a_fetch_s_bytes_goes_to_the_next_or_back_without_an_attempt(broker):
    await publish(broker, *(bytes([number]) * 1_000 for number in range(6)))
    small, single = await asyncio.gather(fetch(broker, record_bytes_max=500), fetch(broker, 1))
    rest = []
    while len(bodies(rest)) < 4:
        rest += await fetch(broker)
    assert [[body[0] for body in bodies(each)] for each in (small, single, rest)] == [[0], [1], [2, 3, 4, 5]]
    assert {each.attempt for each in rest} == {1}


async def test_messages_of_a_caller_that_leaves_as_they_arrive_are_released(broker):
    await publish(broker, b"c")
    leaving = fetch(broker)
    await asyncio.sleep(0)
    (waiter,) = next(iter(broker._pollers.values()))._waiters
    original = waiter.take
    waiter.take = lambda delivered: (leaving.cancel(), original(delivered))[1]
    await asyncio.wait({leaving})
    found = await fetch(broker)
    assert (leaving.cancelled(), bodies(found), found[0].attempt) == (True, [b"c"], 1)


async def test_a_short_wait_ends_empty_beside_a_long_one(broker):
    long = fetch(broker)
    assert await asyncio.wait_for(fetch(broker, wait_ms=20), SECONDS) == []
    await publish(broker, b"a")
    assert bodies(await long) == [b"a"]


async def test_deleting_the_topic_ends_its_fetches(broker, instant):
    poll = fetch(broker)
    await until(lambda: watches(instant) == 1)
    await admin_of(broker).topics.delete_topic(CALLER, "orders")
    with pytest.raises(Refused, match=r"TOPIC_DELETING|UNKNOWN_TOPIC"):
        await poll


async def test_draining_ends_fetches_empty(broker, instant):
    poll = fetch(broker)
    await until(lambda: watches(instant) == 1)
    broker.draining.begun.set()
    assert await asyncio.wait_for(poll, 20) == []
