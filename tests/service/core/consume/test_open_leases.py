"""Leases whose messages may never have reached their consumer."""

import asyncio
import contextlib

import grpc
import pytest

from tallymq.proto import FORWARD_KEY, messaging_pb2
from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.raftlog.errors import OutcomeUnknown
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.tasks import wait_up_to
from tallymq.txn.model.commands import Lease
from tallymq.txn.queries import open_leases
from tests.support.service.consuming import (
    GROUP,
    LONG_MS,
    TOPIC,
    Subscriber,
    fetched,
    leased,
    one_queue,
    publish,
    standing,
    texts_of,
)
from tests.support.service.running import error_info
from tests.support.waiting import until


async def subscribed(node, *, forwarded=False, records=0, **fields):
    subscriber = Subscriber(node, **{"accepts_open_leases": True, "lease_ms": LONG_MS} | fields)
    if forwarded:
        subscriber.stream.cancel()
        subscriber.stream = node.messaging.Subscribe(metadata=((FORWARD_KEY, "leader"),))
    return await subscriber.start(records)


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("forwarded", [False, True], ids=["direct", "forwarded"])
async def test_a_new_stream_learns_of_its_own_unsettled_leases(instant, forwarded, monkeypatch):
    monkeypatch.setattr(open_leases, "PAGE_RANGES", 2)
    await one_queue(instant)
    await publish(instant, *"abcdefg")
    found = [(await fetched(instant, consumer=who, records_max=1, lease_ms=LONG_MS))[0] for who in (1, 2, 2, 2, 1, 1)]
    await instant.messaging.Acknowledge(
        messaging_pb2.AcknowledgeRequest(consumer_group=GROUP, ranges=[leased(found[4])])
    )
    consumer = await subscribed(instant, forwarded=forwarded)
    assert list((await consumer.read()).open_leases) == [leased(found[0]), leased(found[5])]


async def test_a_new_leader_reports_open_leases_only_to_streams_that_accept_them(instant):
    shard = await one_queue(instant)
    await publish(instant, "a", "b")
    old = await subscribed(instant, consumer=2, accepts_open_leases=False, records=1)
    await old.read()
    new = await subscribed(instant, records=1)
    delivery = (await new.read()).delivery
    instant.host.lead(shard.number, "node-2")
    instant.host.lead(shard.number, "node-1")
    assert list((await new.read()).open_leases) == [leased(delivery)]
    await publish(instant, "c")
    await old.credit(1)
    assert texts_of([(await old.read()).delivery]) == ["c"]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("forwarded", [False, True], ids=["direct", "forwarded"])
async def test_a_new_stream_ends_the_consumer_s_earlier_one(instant, forwarded):
    await one_queue(instant)
    earlier = await subscribed(instant, records=100)
    await until(lambda: instant.node.parts.data.consumers.count() == 1)
    later = await subscribed(instant, forwarded=forwarded, records=100)
    with pytest.raises(grpc.aio.AioRpcError) as ended:
        await earlier.read()
    assert error_info(ended.value).reason == "STREAM_OUT_OF_ORDER"
    await publish(instant, "a")
    assert await later.texts(1) == ["a"]


async def test_a_forwarded_stream_leases_only_after_its_first_report(instant, monkeypatch):
    """A report that overtook a delivery would make the consumer release it, and so reorder a healthy stream."""
    shard = await one_queue(instant)
    await publish(instant, "a")
    leases, reported = instant.node.parts.data.consumers.open_leases, []
    find = leases.find

    async def find_late(*arguments):
        await wait_up_to(0.2, until(lambda: standing(shard) == (1, 0)))
        reported.append(await find(*arguments))
        return reported[0]

    monkeypatch.setattr(leases, "find", find_late)
    monkeypatch.setattr("tallymq.service.core.forwarding.broker.SLOW_S", 600.0)
    consumer = await subscribed(instant, forwarded=True, records=1)
    await until(lambda: reported)
    assert reported == [{}]
    assert await consumer.texts(1) == ["a"]


def lose_first_lease(instant, shard, how, monkeypatch):
    """Let the next lease be applied, and keep its messages from the server that fetches them."""
    if how == "reply lost":
        consumers = instant.node.parts.data.consumers

        async def fetch(*arguments):
            monkeypatch.undo()
            await consumers.fetch(*arguments)
            raise Refused(Error.OUTCOME_UNKNOWN)

        monkeypatch.setattr(consumers, "fetch", fetch)
        return

    def propose(command, bodies=()):
        assert isinstance(command, Lease)
        monkeypatch.undo()
        shard._apply(command, bodies)
        instant.host.lead(shard.number, "")
        failed = asyncio.get_running_loop().create_future()
        failed.set_exception(OutcomeUnknown())
        return failed

    monkeypatch.setattr(shard, "propose", propose)


async def test_a_failed_fetch_is_released_although_its_shard_is_out_of_reach_at_first(instant, monkeypatch):
    """The reply was lost on a cut link, and the leader has yet to hand over."""
    shard = await one_queue(instant)
    broker, options = instant.node.parts.core.forwarding, ConsumerOptions(GROUP, TOPIC, 1, LONG_MS)
    await publish(instant, "lost")
    lose_first_lease(instant, shard, "reply lost", monkeypatch)
    call = broker.lost_fetches._call

    async def cut_off_once(*_arguments, **_named):
        broker.lost_fetches._call = call
        raise Refused(Error.NOT_LEADER)

    broker.lost_fetches._call = cut_off_once
    with pytest.raises(Refused):
        await broker.fetch(Principal(), options)
    (again,) = await broker.fetch(Principal(), options, wait_ms=20_000)
    assert (again.first_offset, again.attempt) == (0, 1)


@pytest.mark.parametrize("how", ["reply lost", "leader deposed"])
async def test_a_forwarding_server_releases_what_a_failed_fetch_has_leased(instant, how, monkeypatch):
    shard = await one_queue(instant)
    broker, options = instant.node.parts.core.forwarding, ConsumerOptions(GROUP, TOPIC, 1, LONG_MS)
    await publish(instant, "held")
    await broker.fetch(Principal(), options)
    await publish(instant, "lost")
    lose_first_lease(instant, shard, how, monkeypatch)
    with contextlib.suppress(Refused):
        assert await broker.fetch(Principal(), options) == []
    instant.host.lead(shard.number, "node-1")
    await until(lambda: standing(shard) == (1, 1))
    (again,) = await fetched(instant)
    assert (texts_of([again]), again.attempt) == (["lost"], 1)
