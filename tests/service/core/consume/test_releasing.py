"""Releases, expiry refunds, and what becomes of leased messages when a subscription or fetch ends."""

import asyncio

import grpc
import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.fronts.grpc import calls
from tallymq.txn.model.commands import Lease
from tallymq.txn.queries import lookup
from tests.support.service.consuming import (
    GROUP,
    LONG_MS,
    TOPIC,
    Subscriber,
    fetch,
    fetched,
    leased,
    one_queue,
    publish,
    standing,
    texts_of,
)
from tests.support.service.running import SECONDS, error_info
from tests.support.waiting import until


async def release(node, delivery):
    request = messaging_pb2.ReleaseRequest(consumer_group=GROUP, ranges=[leased(delivery)])
    return list((await node.messaging.Release(request, timeout=SECONDS)).results)


async def begin_attempt(node, delivery):
    request = messaging_pb2.ExtendRequest(
        consumer_group=GROUP, ranges=[leased(delivery)], lease_ms=1_000, begin_attempt=True
    )
    assert (await node.messaging.Extend(request, timeout=SECONDS)).results == [messaging_pb2.LEASE_RESULT_OK]


def expire_leases(node, shard):
    shard.stamped_ms = shard.clock_ms + 2 * LONG_MS
    node.node.events.leadership(shard.number, True)


def hold_leases(shard):
    """Apply Lease commands, but keep them in flight until the returned event is set."""
    plain, answer = shard.propose, asyncio.Event()
    settle = shard._settle
    tasks = []

    async def later(*arguments):
        await answer.wait()
        settle(*arguments)

    def propose(command, bodies=()):
        if isinstance(command, Lease):
            shard._settle = lambda *arguments: tasks.append(asyncio.create_task(later(*arguments)))
        try:
            return plain(command, bodies)
        finally:
            shard._settle = settle

    shard.propose = propose
    return answer


@pytest.mark.long
async def test_released_messages_go_to_a_waiting_consumer_in_the_same_attempt(node):
    await one_queue(node)
    await publish(node, "a", "b")
    (first,) = await fetched(node, lease_ms=LONG_MS)
    other = await Subscriber(node, consumer=2, lease_ms=LONG_MS).start()
    assert await release(node, first) == [messaging_pb2.LEASE_RESULT_OK]
    again = (await other.read()).delivery
    assert (texts_of([again]), again.attempt, again.lease > first.lease) == (["a", "b"], 1, True)
    assert await release(node, first) == [messaging_pb2.LEASE_RESULT_LOST]
    await other.stream.write(
        messaging_pb2.SubscribeRequest(
            release=messaging_pb2.ReleaseRequest(consumer_group=GROUP, ranges=[leased(again)])
        )
    )
    replies = [await other.read(), await other.read()]
    assert [reply.delivery.attempt for reply in replies if reply.HasField("delivery")] == [1]


async def test_of_an_expired_lease_only_the_message_whose_attempt_began_is_given_up(instant):
    shard = await one_queue(instant)
    await instant.admin.PutGroup(admin_pb2.PutGroupRequest(name=GROUP, settings={"attempts_max": 1}))
    await publish(instant, "a", "poison", "c")
    consumer = await Subscriber(instant, refund_expired=True, lease_ms=LONG_MS).start()
    assert not (await consumer.read()).delivery.suspect
    expire_leases(instant, shard)
    suspects = [(await consumer.read()).delivery for _ in range(3)]
    assert [(each.count, each.attempt, each.suspect) for each in suspects] == [(1, 1, True)] * 3
    await begin_attempt(instant, suspects[1])
    expire_leases(instant, shard)
    assert await consumer.texts(2) == ["a", "c"]
    await until(lambda: [each.offset for each in lookup.dead_letters(shard.view, GROUP, TOPIC, 0, -1, 9)] == [1])


@pytest.mark.long
async def test_a_message_that_cannot_be_read_is_not_refunded_forever(instant):
    shard = await one_queue(instant)
    await instant.admin.PutGroup(admin_pb2.PutGroupRequest(name=GROUP, settings={"attempts_max": 1}))
    await publish(instant, "damaged")
    shard._bodies.clear()
    consumer = await Subscriber(instant, refund_expired=True, lease_ms=LONG_MS).start()
    await until(lambda: standing(shard) == (1, 0))
    expire_leases(instant, shard)
    await until(lambda: any(getattr(command, "begin_attempt", False) for command in shard.commands))
    expire_leases(instant, shard)
    await until(lambda: lookup.dead_letters(shard.view, GROUP, TOPIC, 0, -1, 9))
    consumer.stream.cancel()


async def test_a_half_closed_subscription_is_sent_what_was_being_leased(instant):
    shard = await one_queue(instant)
    consumer = await Subscriber(instant, lease_ms=LONG_MS).start()
    await publish(instant, "a")
    assert await consumer.texts(1) == ["a"]
    answer = hold_leases(shard)
    await publish(instant, "b")
    await consumer.stream.done_writing()
    (subscription,) = instant.node.parts.data.consumers._subscriptions
    await until(lambda: subscription.member.is_paused)
    await publish(instant, "c")
    answer.set()
    assert await consumer.texts(1) == ["b"]
    assert await consumer.read() is grpc.aio.EOF
    assert standing(shard) == (2, 0)


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("ending", ["cancelled fetch", "cancelled subscription", "drain"])
async def test_a_lease_in_flight_is_released_when_its_call_ends(instant, ending):
    shard = await one_queue(instant)
    consumers = instant.node.parts.data.consumers
    await instant.messaging.JoinGroup(
        messaging_pb2.JoinGroupRequest(consumer_group=GROUP, topic=TOPIC, shard=shard.number)
    )
    await publish(instant, "a")
    answer = hold_leases(shard)
    if ending == "cancelled fetch":
        call = instant.messaging.Fetch(fetch(lease_ms=LONG_MS))
    else:
        call = (await Subscriber(instant, lease_ms=LONG_MS).start()).stream
    await until(lambda: standing(shard) == (1, 0))
    if ending == "drain":
        instant.node.parts.data.draining.begun.set()
    else:
        call.cancel()
    await until(lambda: not consumers._subscriptions and not consumers._fetches)
    answer.set()
    await until(lambda: standing(shard) == (0, 1))
    if ending == "drain":
        with pytest.raises(grpc.aio.AioRpcError) as ended:
            await call.read()
        assert error_info(ended.value).reason == "SHUTTING_DOWN"


@pytest.mark.parametrize(("ending", "still_leased"), [("cancel", 0), ("drain", 1)])
async def test_deliveries_behind_a_blocked_write_are_released(instant, monkeypatch, ending, still_leased):
    async def blocked(*_):
        await asyncio.Event().wait()

    monkeypatch.setattr(calls.Writer, "write", blocked)
    shard = await one_queue(instant)
    await publish(instant, "a", "b", "c")
    consumer = await Subscriber(instant, lease_ms=LONG_MS, delivery_records_max=1).start()
    await until(lambda: standing(shard) == (3, 0))
    if ending == "drain":
        instant.node.parts.data.draining.begun.set()
    else:
        consumer.stream.cancel()
    await until(lambda: standing(shard) == (still_leased, 3 - still_leased))


async def test_calls_about_a_deleted_topic_do_not_touch_its_successor(leader):
    await one_queue(leader)
    await publish(leader, "old")
    consumer = await Subscriber(leader, lease_ms=LONG_MS).start()
    old = (await consumer.read()).delivery
    await leader.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name=TOPIC), timeout=SECONDS)
    for call in (consumer.read(), release(leader, old)):
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await call
        assert error_info(refused.value).reason == "UNKNOWN_TOPIC"
    shard = leader.host.shards[(await leader.create_topic(queue_count=3)).queue_shards[0]]
    await publish(leader, "new", queue_count=3)
    await fetched(leader, lease_ms=LONG_MS)
    assert await release(leader, old) == [messaging_pb2.LEASE_RESULT_LOST]
    assert standing(shard) == (1, 0)
