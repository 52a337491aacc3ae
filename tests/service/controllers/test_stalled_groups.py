"""A node finds the producer groups that answer no checks, and the lagging groups without consumers."""

from tallymq.proto import admin_pb2 as admin
from tallymq.proto import messaging_pb2 as messaging
from tallymq.txn.queries import lookup
from tests.support.service.checks import Clock, Producer, prepare
from tests.support.service.running import batch, bodies
from tests.support.waiting import until


async def report(node):
    await node.node.parts.monitors.group_lags.refresh()
    await node.node.parts.monitors.stalled_groups.refresh()
    return (await node.admin.GetNode(admin.GetNodeRequest())).report


async def test_a_producer_group_is_silent_from_its_first_unanswered_check_until_it_answers(instant_eager):
    node = instant_eager
    clock = Clock(node)
    await node.create_topic(queue_count=1)
    await prepare(node, "a")
    assert not (await report(node)).silent_producers
    clock.put(100_000)
    await until(lambda: any(half.unanswered for half in halves(node)))
    clock.put(500_000)
    (silent,) = (await report(node)).silent_producers
    assert silent.group == "bank-a"
    assert 400_000 <= silent.duration_ms <= 500_000
    assert b'tallymq_producer_group_unanswered_seconds{group="bank-a"}' in node.node.parts.core.metrics.page()
    producer = await Producer(node, instance=8).start()
    await producer.answer(await producer.check(), roll_back=b"\x01")
    await until(lambda: not halves(node))
    assert not (await report(node)).silent_producers


def halves(node):
    views = [shard.view for shard in node.host.shards.values()]
    return [half for view in views for half in lookup.halves(view, (0, 0), in_doubt_only=True, limit=9)]


async def test_a_lagging_group_is_idle_once_its_consumers_have_been_gone_for_a_while(instant, monkeypatch):
    presence = instant.node.parts.data.consumers.presence
    now_s = presence._now_s()
    monkeypatch.setattr(presence, "_now_s", lambda: now_s)
    clock = Clock(instant)
    await instant.create_topic(queue_count=1)
    await instant.messaging.Publish(messaging.PublishRequest(batches=[batch("transfers", bodies("a", "b"), 0, 1)]))
    await instant.messaging.Fetch(
        messaging.FetchRequest(consumer_group="bank", topic="transfers", consumer=1, records_max=1)
    )
    assert not (await report(instant)).idle_consumers
    clock.put(500_000)
    now_s += 400
    # Keep the periodic scan from measuring the lag again.
    instant.node.parts.monitors.group_lags.alarm.stop()
    await instant.node.parts.monitors.stalled_groups.refresh()
    assert not instant.node.parts.monitors.stalled_groups.idle_consumers, (
        "the lag was measured before the consumer left"
    )
    assert [*(await report(instant)).idle_consumers] == [admin.StalledGroup(group="bank", duration_ms=400_000)]
    assert b'tallymq_group_without_consumers_seconds{group="bank"} 400.0' in instant.node.parts.core.metrics.page()
    with presence.present("bank", "transfers"):
        assert not (await report(instant)).idle_consumers


async def test_a_group_that_was_created_for_a_topic_is_idle_and_others_are_unprotected(instant):
    await instant.create_topic(queue_count=1)
    await instant.admin.UpdateGroup(admin.UpdateGroupRequest(name="held", topic="transfers", create=True))
    await instant.admin.UpdateGroup(admin.UpdateGroupRequest(name="early", topic="not-yet", create=True))
    await instant.admin.PutGroup(admin.PutGroupRequest(name="bare"))
    await instant.admin.PutGroup(admin.PutGroupRequest(name="set", topic="transfers", settings={"attempts_max": 3}))
    await instant.messaging.Publish(messaging.PublishRequest(batches=[batch("transfers", bodies("a", "b"), 0, 1)]))
    found = await report(instant)
    assert [(each.group, each.messages) for each in found.group_lags] == [("held", 2)]
    assert [each.group for each in found.idle_consumers] == ["held"]
    assert [(each.group, each.topic) for each in found.unprotected_groups] == [("bare", ""), ("set", "transfers")]
    for group in ("bare", "set"):
        await instant.messaging.Fetch(
            messaging.FetchRequest(consumer_group=group, topic="transfers", consumer=1, records_max=1)
        )
    assert not (await report(instant)).unprotected_groups


async def test_a_new_group_is_not_idle_since_the_nodes_start(instant):
    instant.node.parts.data.consumers.presence._started_s -= 3_600
    Clock(instant)
    await instant.create_topic(queue_count=1)
    await instant.messaging.Publish(messaging.PublishRequest(batches=[batch("transfers", bodies("a"), 0, 1)]))
    await instant.admin.UpdateGroup(admin.UpdateGroupRequest(name="new", topic="transfers", create=True))
    assert [(each.group, each.duration_ms) for each in (await report(instant)).idle_consumers] == [("new", 0)]


async def test_a_group_is_not_unprotected_on_a_topic_that_it_has_left(instant):
    for topic in ("transfers", "clicks"):
        await instant.create_topic(topic, queue_count=1)
        await instant.admin.UpdateGroup(admin.UpdateGroupRequest(name="shop", topic=topic, create=True))
    await instant.admin.LeaveTopic(admin.LeaveTopicRequest(group="shop", topic="clicks"))
    assert not (await report(instant)).unprotected_groups
