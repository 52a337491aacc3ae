"""What a consumer sets up before it consumes: its group's position, and its retry policy for the topic."""

import grpc
import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.txn.queries import lookup
from tests.support.service.consuming import Subscriber, fetch, publish, texts_of
from tests.support.service.running import SECONDS, error_info
from tests.support.waiting import until

GROUP, TOPIC = "bank-b", "transfers"


def join(shard):
    return messaging_pb2.JoinGroupRequest(
        consumer_group=GROUP, topic=TOPIC, shard=shard, start_at=messaging_pb2.START_AT_LATEST
    )


def positions(node, route):
    views = [node.host.shards[shard].view for shard in route.queue_shards]
    found = [lookup.group_queue(view, GROUP, TOPIC, queue) for queue, view in enumerate(views)]
    return [each and each.next_offset for each in found]


async def put(node, **fields):
    return await node.admin.PutGroup(admin_pb2.PutGroupRequest(name=GROUP, **fields), timeout=SECONDS)


async def shown(node):
    return (await node.admin.GetGroup(admin_pb2.GetGroupRequest(name=GROUP), timeout=SECONDS)).group


def policies(node):
    groups = [lookup.group(shard.view, GROUP) for shard in node.host.shards.values()]
    return {group and tuple((each.topic, each.attempts_max) for each in group.policies) for group in groups}


async def test_a_group_that_joined_at_the_latest_gets_all_that_is_published_afterwards(node):
    route = await node.create_topic(queue_count=4)
    for text in ("before", "after"):
        for queue in range(4):
            await publish(node, text, queue=queue, queue_count=4)
        for shard in set(route.queue_shards):
            await node.messaging.JoinGroup(join(shard), timeout=SECONDS)
    assert positions(node, route) == [1] * 4
    consumer = await Subscriber(node, start_at=messaging_pb2.START_AT_LATEST).start()
    assert await consumer.texts(4) == ["after"] * 4


async def test_joining_on_a_follower_names_the_leader(leader):
    (shard,) = (await leader.create_topic(queue_count=1)).queue_shards
    leader.host.lead(shard, "node-2")
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await leader.messaging.JoinGroup(join(shard), timeout=SECONDS)
    info = error_info(refused.value)
    assert info.reason == "NOT_LEADER"
    assert "127.0.0.1:7270" in info.metadata.values()


async def test_a_follower_redirects_the_topic_policy_of_a_new_group(leader):
    await leader.create_topic(queue_count=1)
    settings = admin_pb2.GroupSettings(attempts_max=3)
    # The first policy in a cluster raises the state machine version, which is redirected in any case.
    await leader.admin.PutGroup(
        admin_pb2.PutGroupRequest(name="other", topic=TOPIC, settings=settings), timeout=SECONDS
    )
    leader.host.lead(0, "node-2")
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await put(leader, topic=TOPIC, settings=settings)
    assert error_info(refused.value).reason == "NOT_LEADER"


async def test_a_subscription_without_credit_fixes_the_position(instant):
    route = await instant.create_topic(queue_count=4)
    consumer = await Subscriber(instant, start_at=messaging_pb2.START_AT_LATEST).start(records=0)
    await until(lambda: positions(instant, route) == [0] * 4)
    await publish(instant, "a", queue_count=4)
    await consumer.credit(1)
    assert await consumer.texts(1) == ["a"]


async def test_a_fetch_that_does_not_wait_fixes_the_position_on_every_queue(instant, monkeypatch):
    monkeypatch.setattr("tallymq.service.core.consume.consumers.GATHER_S", 0)
    route = await instant.create_topic(queue_count=16)
    reply = await instant.messaging.Fetch(fetch(start_at=messaging_pb2.START_AT_LATEST), timeout=SECONDS)
    assert (texts_of(reply.deliveries), positions(instant, route)) == ([], [0] * 16)


async def test_topic_policies_reach_every_shard_and_outlast_the_groups_settings(node):
    reply = await put(node, topic=TOPIC, settings={"attempts_max": 2})
    assert reply.group.settings.attempts_max == 2
    await put(node, topic="mail", settings={"attempts_max": 5})
    await put(node, settings={"attempts_max": 9, "lease_ms": 5_000})
    await until(lambda: policies(node) == {(("mail", 5), (TOPIC, 2))})
    group = await shown(node)
    by_topic = [(each.topic, each.settings.attempts_max, each.settings.lease_ms) for each in group.topic_settings]
    assert (group.settings.attempts_max, by_topic) == (9, [("mail", 5, 5_000), (TOPIC, 2, 5_000)])
    await put(node, topic="mail")
    await put(node, topic=TOPIC)
    await until(lambda: policies(node) == {()})


async def test_a_group_shows_a_topic_policy_as_its_settings_while_it_reads_no_other_topic(instant):
    await instant.create_topic("mail", 1)
    await put(instant, topic=TOPIC, settings={"attempts_max": 2})
    group = await shown(instant)
    (listed,) = (await instant.admin.ListGroups(admin_pb2.ListGroupsRequest())).groups
    assert (group.settings.attempts_max, listed.settings.attempts_max, group.default_settings.attempts_max) == (
        2,
        2,
        16,
    )
    await instant.messaging.Fetch(fetch(topic="mail"), timeout=SECONDS)
    assert (await shown(instant)).settings.attempts_max == 16
