"""Settings, receiving, settling, renewal and dead letters."""

import asyncio

import pytest

from tallymq import AsyncTally
from tallymq.proto import rocketmq_pb2 as pb
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.groups import GroupSettings
from tallymq.proto.broker_logic.scanning import filter_update
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.fronts.rocketmq.messages import milliseconds
from tests.service.fronts.rocketmq.support import Client, handle_of, message, named
from tests.support.waiting import until

DEAD = "%DLQ%readers"


def push_settings(*topics, **fields):
    subscription = pb.Subscription(group=named("readers"), subscriptions=[{"topic": named(each)} for each in topics])
    return {"client_type": pb.PUSH_CONSUMER, "subscription": subscription, **fields}


async def test_the_default_filter_does_not_erase_an_operators(client, admin):
    await admin.groups.update_group(SYSTEM, filter_update("readers", "orders", Filter("paid")), create=True)
    assert (await client.poll())[0] == pb.ILLEGAL_FILTER_EXPRESSION
    assert (await client.poll(filter_expression=pb.FilterExpression(expression="paid")))[0] == pb.MESSAGE_NOT_FOUND


async def test_a_push_consumer_gets_its_groups_policy_in_the_form_that_it_understands(client, admin):
    await admin.groups.put_group(SYSTEM, "readers", GroupSettings(5, 0, 2_000, 10_000), "accounts")
    _, answer = await client.telemetry(**push_settings("accounts"))
    policy = answer.settings.backoff_policy
    assert (answer.settings.subscription.fifo, policy.max_attempts) == (True, 5)
    assert [*map(milliseconds, policy.customized_backoff.next)] == [2_000, 4_000, 8_000, 10_000]
    stream, answer = await client.telemetry(**push_settings("orders", user_agent={"language": pb.NODE_JS}))
    assert (answer.settings.subscription.fifo, answer.settings.backoff_policy.max_attempts) == (False, 16)
    assert answer.settings.backoff_policy.exponential_backoff.max.seconds == 300
    assert await stream.read() == answer


async def test_settings_that_cannot_be_served_get_their_codes(client):
    cases = (
        (pb.UNRECOGNIZED_CLIENT_TYPE, {}),
        (pb.NOT_IMPLEMENTED, push_settings("orders", client_type=pb.LITE_PUSH_CONSUMER)),
        (pb.ILLEGAL_TOPIC, push_settings("a b")),
        (pb.BAD_REQUEST, push_settings(*["orders"] * 257)),
    )
    assert [(await client.telemetry(**given))[1].status.code for _, given in cases] == [code for code, _ in cases]


async def test_illegal_receives_get_their_codes_and_change_nothing(node, client):
    await client.store(message())
    filters = ({"type": pb.SQL, "expression": "a >"}, {"type": 9}, {"expression": "t" * 2_049})
    cases = [
        (pb.ILLEGAL_TOPIC, {"topic": "%DLQ%"}),
        (pb.TOPIC_NOT_FOUND, {"topic": "missing"}),
        *[(pb.ILLEGAL_CONSUMER_GROUP, {"group": each}) for each in ("", "a b", "g" * 256)],
        *[(pb.ILLEGAL_INVISIBLE_TIME, {"invisible_ms": each}) for each in (-1, 999, 43_200_001)],
        *[(pb.ILLEGAL_FILTER_EXPRESSION, {"filter_expression": each}) for each in filters],
        (pb.ILLEGAL_FILTER_EXPRESSION, {"topic": DEAD, "filter_expression": {"expression": "paid"}}),
        (pb.ILLEGAL_POLLING_TIME, {"wait_ms": -1}),
        (pb.BAD_REQUEST, {"batch_size": 0}),
    ]
    before = node.state()
    assert [await client.poll(**fields) for _, fields in cases] == [(code, []) for code, _ in cases]
    assert node.state() == before


async def test_a_handle_works_only_for_its_topic_group_and_lease(client):
    assert await client.poll() == (pb.MESSAGE_NOT_FOUND, [])
    await client.store(message())
    old = handle_of((await client.receive())[0])
    for wrong in (
        *[client.ack(each) for each in ("", "S", "garbage", old[:-1], "D" + old[1:])],
        client.ack(old, topic="accounts"),
        client.ack(old, group="others"),
        client.ack(old, topic=DEAD),
    ):
        assert (await wrong).status.code == pb.INVALID_RECEIPT_HANDLE
    failed = await client.change(old, 43_200_001)
    assert (failed.status.code, failed.receipt_handle) == (pb.ILLEGAL_INVISIBLE_TIME, old)
    await client.change(old, 0)
    new = handle_of((await client.receive())[0])
    reply = await client.ack(old, new, new)
    assert reply.status.code == pb.MULTIPLE_RESULTS
    assert [each.status.code for each in reply.entries] == [pb.INVALID_RECEIPT_HANDLE, pb.OK, pb.OK]


async def test_a_message_returns_when_its_invisible_time_ends_whatever_the_groups_backoff(client, admin):
    await admin.groups.put_group(SYSTEM, "readers", GroupSettings(0, 0, 3_600_000, 3_600_000))
    await client.store(message())
    await client.change(handle_of((await client.receive())[0]), 1_000)
    (again,) = await client.receive()
    assert again.system_properties.delivery_attempt == 2


async def test_a_push_consumers_failure_is_retried_after_its_delay(client):
    await client.store(message())
    (failed,) = await client.receive(auto_renew=True)
    assert (await client.change(handle_of(failed), 1_000)).status.code == pb.OK
    assert (await client.ack(handle_of(failed))).status.code == pb.INVALID_RECEIPT_HANDLE
    (again,) = await client.receive(auto_renew=True)
    assert again.system_properties.delivery_attempt == 2


async def test_a_message_group_waits_for_its_earlier_message(client):
    for body in (b"first", b"second"):
        await client.store(message("accounts", body, message_type=pb.FIFO, message_group="lilei"))
    (first,) = await client.receive("accounts")
    assert await client.poll("accounts") == (pb.MESSAGE_NOT_FOUND, [])
    assert [await client.forward(handle_of(first), "accounts") for _ in range(2)] == [pb.OK, pb.OK]
    (second,) = await client.receive("accounts")
    assert (first.body, second.body, second.system_properties.message_group) == (b"first", b"second", "lilei")


async def test_a_push_consumer_that_stops_gives_its_messages_back(client):
    await client.store(message())
    await client.receive(auto_renew=True)
    await client.call("NotifyClientTermination", b"")
    (again,) = await client.receive()
    assert again.system_properties.delivery_attempt == 1


@pytest.fixture
def renewed(node, monkeypatch):
    """The results of the renewals so far. Each renews a lease after 0.1 s, which then lasts for the test."""
    forwarding, results = node.node.parts.core.forwarding, []
    renew = forwarding.renew

    async def recorded(*arguments, **named):
        results.append(await renew(*arguments, **named))
        return results[-1]

    monkeypatch.setattr(forwarding, "renew", recorded)
    monkeypatch.setattr("tallymq.service.core.simple.renewals.TICK_S", 0.01)
    monkeypatch.setattr("tallymq.service.core.simple.renewals.DUE_SHARE", 0.1 / 600)
    return results


async def test_a_lease_is_renewed_until_its_message_is_acknowledged_elsewhere(node, client, admin, renewed):
    await admin.groups.put_group(SYSTEM, "readers", GroupSettings(lease_ms=600_000))
    await client.store(message())
    (received,) = await client.receive(auto_renew=True)
    await until(lambda: len(renewed) >= 2)
    assert set(map(tuple, renewed)) == {(True,)}
    await Client(node.channel, "elsewhere").ack(handle_of(received))
    await until(lambda: renewed[-1] == [False] and not node.node.parts.core.simple.renewals.count)


async def test_the_messages_of_a_reply_that_was_lost_are_no_longer_renewed(node, client, admin):
    renewals = node.node.parts.core.simple.renewals
    await admin.groups.put_group(SYSTEM, "readers", GroupSettings(lease_ms=600_000))
    for attempt_id in ("", "arrived", "lost"):
        await client.store(message())
        await client.receive(auto_renew=True, attempt_id=attempt_id)
    for attempt_id, count in (("", 3), ("new", 3), ("lost", 2)):
        await client.poll(auto_renew=True, attempt_id=attempt_id)
        assert renewals.count == count


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("topic", ["orders", DEAD])
async def test_a_reply_is_limited_by_the_size_of_its_decompressed_bodies(node, client, monkeypatch, topic):
    monkeypatch.setattr("tallymq.service.core.simple.records.PLAIN_BYTES_MAX", 250_000)
    async with AsyncTally(f"tally://{node.node.address}", compression="zstd") as tally:
        for number in range(5):
            await tally.publish("orders", bytes([number]) * 100_000)
    for each in await client.receive(wanted=5) if topic == DEAD else ():
        await client.forward(handle_of(each))
    received = []
    while len(received) < 5:
        reply = await client.receive(topic)
        assert len(reply) <= 2
        received += reply
    assert sorted(each.body for each in received) == [bytes([number]) * 100_000 for number in range(5)]
    assert {each.system_properties.delivery_attempt for each in received} == {1}


@pytest.mark.long
async def test_the_lease_of_a_client_that_has_disconnected_expires(node, client, admin):
    await admin.groups.put_group(SYSTEM, "readers", GroupSettings(0, 1_000, 1, 1))
    stream, _ = await client.telemetry(**push_settings("orders"))
    await client.store(message())
    await client.receive(auto_renew=True)
    stream.cancel()
    (again,) = await Client(node.channel, "successor").receive()
    assert again.system_properties.delivery_attempt == 2
    await until(lambda: not node.node.parts.core.simple.renewals.count)


async def test_dead_letters_of_all_topics_are_leased_and_deleted_by_an_ack(client, admin):
    assert await client.poll(DEAD, "repair") == (pb.MESSAGE_NOT_FOUND, [])
    sent = {}
    for topic, fields in (("orders", {}), ("accounts", {"message_group": "lilei"})):
        sent[topic] = (await client.store(message(topic, **fields))).message_id
        await client.forward(handle_of((await client.receive(topic))[0]), topic)
    letters = await client.receive(DEAD, "repair", wanted=2)
    origins = [each.system_properties.dead_letter_queue for each in letters]
    assert {each.topic: each.message_id for each in origins} == sent
    assert {each.topic.name for each in letters} == {DEAD}
    assert await client.poll(DEAD, "repair") == (pb.MESSAGE_NOT_FOUND, [])

    await client.change(handle_of(letters[0]), 0, DEAD, "repair")
    (again,) = await client.receive(DEAD, "repair")
    assert again.system_properties.dead_letter_queue == origins[0]
    replies = await asyncio.gather(*[client.ack(handle_of(each), topic=DEAD) for each in (*letters, again)])
    assert {each.status.code for each in replies} == {pb.OK}
    assert not sum(each.dead_letters for _, each in (await admin.groups.get_group(SYSTEM, "readers")).queues)
