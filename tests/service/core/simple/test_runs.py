"""Runs of one key, and postponing, through the simple and the native API."""

import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tests.service.core.simple.calls import (
    ack,
    create_topic,
    failure,
    message,
    nack,
    receive,
    receive_all,
    release,
    send,
)
from tests.support.service.running import SECONDS

HOUR_MS = 3_600_000


async def store(node, keys, body="", **fields):
    """Store a message for each letter of `keys` on a key-ordered queue."""
    await create_topic(node.admin, "rows", 1, ordered=True)
    return await send(node.simple, *(message(body, "rows", key=key, **fields) for key in keys))


def offsets(messages):
    return [each.offset for each in messages]


@pytest.mark.parametrize("tags", ["", "paid"])
async def test_each_delivery_of_a_key_has_a_higher_fencing_token(node, stub, tags):
    await store(node, "aabaaa", tag="paid")
    first = await receive(stub, "rows", max_per_key=3, tags=tags)
    assert offsets(first) == [0, 1, 2, 3]
    await ack(stub, *first)
    second = await receive(stub, "rows", tags=tags)
    assert offsets(second) == [4]
    tokens = [each.fencing_token for each in first + second if each.key == "a"]
    assert tokens == sorted(set(tokens))


async def test_a_topic_without_key_order_has_no_runs_and_no_tokens(stub):
    await send(stub, *[message(key="a")] * 3)
    assert [each.fencing_token for each in await receive(stub, max_per_key=2)] == [0, 0, 0]


async def test_a_run_that_exceeds_the_size_of_a_reply_continues_in_the_next(node, stub):
    await store(node, "aaaa", body="x" * 900_000)
    found = []
    while len(found) < 4:
        part = await receive_all(stub, 1, "rows", max_per_key=4)
        assert len(part) < 4
        await ack(stub, *part)
        found += part
    assert offsets(found) == [0, 1, 2, 3]
    assert {each.attempt for each in found} == {1}


async def test_a_whole_run_can_be_given_back_and_only_its_first_message_fails(node, stub):
    await store(node, "aaa")
    await release(stub, *await receive(stub, "rows", max_per_key=3))
    await nack(stub, *await receive(stub, "rows", max_per_key=3), delay_ms=1)
    (retried,) = await receive_all(stub, 1, "rows", max_per_key=3)
    assert retried.attempt == 2
    await ack(stub, retried)
    assert [each.attempt for each in await receive(stub, "rows", max_per_key=3)] == [1, 1]


async def test_a_nack_before_the_earlier_acks_keeps_the_order_and_costs_one_more_delivery(node, stub):
    await store(node, "aaa")
    first, second, third = await receive(stub, "rows", max_per_key=3)
    await nack(stub, second, delay_ms=HOUR_MS)
    assert await failure(ack(stub, third)) == ("LEASE_LOST", True)
    await ack(stub, first)
    again = await receive(stub, "rows", max_per_key=3)
    assert offsets(again) == [1, 2]
    await nack(stub, again[0], delay_ms=HOUR_MS)
    assert await receive(stub, "rows") == []


async def test_a_postponed_message_keeps_its_last_attempt_and_holds_back_its_key(node, stub):
    await node.admin.PutGroup(admin_pb2.PutGroupRequest(name="readers", settings={"attempts_max": 1}), timeout=SECONDS)
    await store(node, "aa")
    assert not (await release(stub, *await receive(stub, "rows"))).delayed
    for delay_ms in (50, HOUR_MS):
        (leased,) = await receive_all(stub, 1, "rows")
        assert leased.offset == 0
        assert leased.last_attempt
        assert (await release(stub, leased, delay_ms=delay_ms)).delayed
    assert await receive(stub, "rows") == []

    request = admin_pb2.TraceQueueRequest(topic="rows", key=leased.id)
    (delivery,) = (await node.admin.TraceQueue(request, timeout=SECONDS)).messages[0].groups
    assert delivery.state == admin_pb2.DELIVERY_STATE_WAITING
    assert delivery.detail == "postponed by its handler"
    assert delivery.time_ms >= leased.visible_time_ms + HOUR_MS


async def test_runs_and_delays_have_limits(node, stub):
    await store(node, "a")
    assert await failure(receive(stub, "rows", max_per_key=1_001)) == ("OUT_OF_RANGE", True)
    (leased,) = await receive(stub, "rows")
    assert await failure(release(stub, leased, delay_ms=24 * HOUR_MS + 1)) == ("OUT_OF_RANGE", True)


@pytest.mark.parametrize("metadata", [(), (("tallymq-forward", "leader"),)], ids=["direct", "forwarded"])
async def test_a_subscription_sizes_its_runs_with_its_credit_and_can_postpone(node, metadata):
    await store(node, "aaaaab")
    stream = node.messaging.Subscribe(timeout=SECONDS, metadata=metadata)
    start = {"consumer_group": "readers", "topic": "rows", "consumer": 1, "accepts_more_deliveries": True}
    await stream.write(messaging_pb2.SubscribeRequest(start=start))

    async def grant(records, key_run_max):
        credit = messaging_pb2.Credit(records=records, record_bytes=1 << 20, key_run_max=key_run_max)
        await stream.write(messaging_pb2.SubscribeRequest(credit=credit))
        return await stream.read()

    assert (await grant(1, key_run_max=1_025)).refusal.name == "OUT_OF_RANGE"
    first = (await grant(2, key_run_max=2)).delivery
    assert first.count == 2
    ranges = [messaging_pb2.LeasedRange(topic="rows", lease=first.lease, count=2)]
    await node.messaging.Acknowledge(messaging_pb2.AcknowledgeRequest(consumer_group="readers", ranges=ranges))
    second = (await grant(3, key_run_max=3)).delivery
    assert second.count == 3
    assert second.lease > first.lease + 1

    ranges = [messaging_pb2.LeasedRange(topic="rows", lease=second.lease, first_offset=2, count=1)]
    request = messaging_pb2.PostponeRequest(consumer_group="readers", ranges=ranges, delay_ms=HOUR_MS)
    reply = await node.messaging.Postpone(request, timeout=SECONDS, metadata=metadata)
    assert reply.results == [messaging_pb2.LEASE_RESULT_OK]
    assert (await grant(9, key_run_max=0)).delivery.first_offset == 5
    stream.cancel()
