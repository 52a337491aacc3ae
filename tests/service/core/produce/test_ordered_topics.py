"""Key-ordered topics: how the service validates each record, and places records that name no queue."""

from pathlib import Path
from struct import pack

import grpc
import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tests.support.service.bootstrapped import MEMBERS
from tests.support.service.publishing import QUEUES, keyed, keys_of_queue, make_ordered_topic
from tests.support.service.running import SECONDS, Running, batch, error_info, running

M = messaging_pb2


async def refused(node: Running, made: messaging_pb2.Batch) -> tuple[str, bool]:
    before = node.state()
    with pytest.raises(grpc.aio.AioRpcError) as failed:
        await node.messaging.Publish(M.PublishRequest(batches=[made]), timeout=SECONDS)
    info = error_info(failed.value)
    assert node.state() == before
    return info.reason, info.metadata["definite"] == "true"


async def test_a_topic_says_that_it_is_ordered(instant: Running) -> None:
    assert (await make_ordered_topic(instant)).settings.order == admin_pb2.TOPIC_ORDER_KEY
    shown = await instant.admin.GetTopic(admin_pb2.GetTopicRequest(name="rows"), timeout=SECONDS)
    assert shown.topic.settings.order == admin_pb2.TOPIC_ORDER_KEY
    await instant.create_topic("plain")
    route = await instant.messaging.Route(M.RouteRequest(topics=["rows", "plain"]), timeout=SECONDS)
    assert {topic.topic: topic.ordered_by_key for topic in route.topics} == {"rows": True, "plain": False}
    with pytest.raises(grpc.aio.AioRpcError) as otherwise:
        await instant.create_topic("rows", QUEUES)
    assert error_info(otherwise.value).reason == "TOPIC_EXISTS"
    request = admin_pb2.CreateTopicRequest(name="x", settings=admin_pb2.TopicSettings(order=7))
    with pytest.raises(grpc.aio.AioRpcError) as unheard_of:
        await instant.admin.CreateTopic(request, timeout=SECONDS)
    assert error_info(unheard_of.value).reason == "OUT_OF_RANGE"


async def test_a_record_without_a_key_or_of_another_queue_is_refused_for_certain(instant: Running) -> None:
    await make_ordered_topic(instant)
    (here, there) = keys_of_queue(0, 1) + keys_of_queue(1, 1)
    assert await refused(instant, batch("rows", keyed(here, ""), 0, QUEUES)) == ("KEY_MISSING", True)
    assert await refused(instant, batch("rows", keyed(here, there), 0, QUEUES)) == ("WRONG_QUEUE", True)
    assert await refused(instant, batch("rows", keyed(there), 0, QUEUES)) == ("WRONG_QUEUE", True)
    assert await refused(instant, batch("rows", keyed(here), 0, QUEUES + 1)) == ("QUEUE_COUNT_CHANGED", True)
    assert await refused(instant, batch("rows", keyed(here, there))) == ("WRONG_QUEUE", True)


async def test_the_service_knows_the_queue_of_a_key(instant: Running) -> None:
    await make_ordered_topic(instant)
    for queue in range(QUEUES):
        made = batch("rows", keyed(*keys_of_queue(queue, 3)))
        reply = await instant.messaging.Publish(M.PublishRequest(batches=[made]), timeout=SECONDS)
        assert (reply.batches[0].queue, reply.batches[0].visible_count) == (queue, 3)


async def test_a_half_holds_back_its_own_key_and_operators_see_how_many(instant: Running) -> None:
    await make_ordered_topic(instant)
    waits, goes = keys_of_queue(0, 2)
    identity = M.FrameIdentity(instance=7, sequence=1)
    half = await instant.messaging.Prepare(
        M.PrepareRequest(identity=identity, producer_group="bank", batches=[batch("rows", keyed(waits), 0, QUEUES)]),
        timeout=SECONDS,
    )
    made = batch("rows", keyed(waits, goes, waits), 0, QUEUES)
    stored = await instant.messaging.Publish(M.PublishRequest(batches=[made]), timeout=SECONDS)
    assert (stored.batches[0].first_offset, stored.batches[0].visible_count) == (0, 1)
    shown = await instant.admin.GetTopic(admin_pb2.GetTopicRequest(name="rows"), timeout=SECONDS)
    assert [queue.held for queue in shown.topic.queues if queue.queue == 0] == [2]
    (prepared,) = half.batches
    handle = M.Handle(shard=prepared.shard, index=prepared.index, batch=prepared.batch, instance=7, sequence=1)
    await instant.messaging.RollBack(M.RollBackRequest(producer_group="bank", handles=[handle]), timeout=SECONDS)
    shown = await instant.admin.GetTopic(admin_pb2.GetTopicRequest(name="rows"), timeout=SECONDS)
    assert [(queue.held, queue.next_offset) for queue in shown.topic.queues if queue.queue == 0] == [(0, 3)]


async def test_the_timeline_of_a_message_says_that_it_waits_for_another_of_its_key(instant: Running) -> None:
    await make_ordered_topic(instant)
    (key,) = keys_of_queue(0, 1)
    frame = {"identity": M.FrameIdentity(instance=7, sequence=1), "producer_group": "bank"}
    prepare = M.PrepareRequest(batches=[batch("rows", keyed(key, key), 0, QUEUES)], **frame)
    (half,) = (await instant.messaging.Prepare(prepare, timeout=SECONDS)).batches
    where = {"shard": half.shard, "index": half.index, "batch": half.batch, "instance": 7, "sequence": 1}
    handles = [M.Handle(record=record, **where) for record in (0, 1)]
    await instant.messaging.Commit(M.CommitRequest(producer_group="bank", handles=handles), timeout=SECONDS)
    fetch = M.FetchRequest(consumer_group="bank-b", topic="rows", consumer=1)
    (delivery,) = (await instant.messaging.Fetch(fetch, timeout=SECONDS)).deliveries
    assert (delivery.first_offset, delivery.count) == (0, 1)
    asked = admin_pb2.GetTransactionRequest(transaction_id=pack(">QII", 7, 1, 1))
    events = (await instant.admin.GetTransaction(asked, timeout=SECONDS)).events
    assert (events[-1].kind, events[-1].by) == (admin_pb2.TRANSACTION_EVENT_KIND_WAITING, "bank-b")
    assert events[-1].text == "waits for another message of its key"


async def test_a_consumer_gets_several_messages_of_a_key(tmp_path: Path) -> None:
    async with running(tmp_path, instant=True, members=MEMBERS) as node:
        node.host.connected |= {"node-2", "node-3"}
        await make_ordered_topic(node)
        (key,) = keys_of_queue(0, 1)
        await node.messaging.Publish(M.PublishRequest(batches=[batch("rows", keyed(*[key] * 4))]), timeout=SECONDS)
        fetch = M.FetchRequest(consumer_group="bank-b", topic="rows", consumer=1, key_records_max=2)
        for offsets in ([0, 1], [2, 3]):
            deliveries = (await node.messaging.Fetch(fetch, timeout=SECONDS)).deliveries
            assert [each.first_offset + number for each in deliveries for number in range(each.count)] == offsets
            ranges = [
                M.LeasedRange(topic="rows", queue=0, lease=each.lease, first_offset=each.first_offset, count=each.count)
                for each in deliveries
            ]
            await node.messaging.Acknowledge(
                M.AcknowledgeRequest(consumer_group="bank-b", ranges=ranges), timeout=SECONDS
            )


async def test_a_client_that_is_too_old_to_keep_the_order_of_keys_is_refused(instant: Running) -> None:
    await make_ordered_topic(instant)
    start = M.SubscribeStart(consumer_group="bank-b", topic="rows", consumer=1, key_records_max=16)
    stream = instant.messaging.Subscribe(timeout=SECONDS)
    await stream.write(M.SubscribeRequest(start=start))
    with pytest.raises(grpc.aio.AioRpcError, match="library is too old"):
        await stream.read()


@pytest.mark.long
async def test_an_unreadable_message_holds_back_later_ones_of_its_key(instant: Running) -> None:
    await make_ordered_topic(instant)
    key, other = keys_of_queue(0, 2)
    for each in (key, other, key):
        await instant.messaging.Publish(M.PublishRequest(batches=[batch("rows", keyed(each))]), timeout=SECONDS)
    (bodies,) = [shard._bodies for shard in instant.host.shards.values() if shard._bodies]
    first = min(bodies)
    whole, bodies[first] = bodies[first], b"damaged"
    fetch = M.FetchRequest(consumer_group="bank-b", topic="rows", consumer=1, lease_ms=1_000, key_records_max=3)
    deliveries = (await instant.messaging.Fetch(fetch, timeout=SECONDS)).deliveries
    assert [delivery.first_offset for delivery in deliveries] == [1], "other keys go on"
    bodies[first] = whole
    fetch.wait_ms = 60_000
    deliveries = (await instant.messaging.Fetch(fetch, timeout=2 * SECONDS)).deliveries
    assert 0 in [delivery.first_offset for delivery in deliveries]
    assert 2 not in [delivery.first_offset for delivery in deliveries]
