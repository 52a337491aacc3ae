"""Piggybacked leases, which are proposed together with their messages, and the cases where none is proposed."""

import grpc

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.raftlog.errors import DiskFull
from tallymq.service.core.consume.delivery import ORDERED_PIGGYBACK_MAX, Dispatcher
from tallymq.service.core.produce.piggyback import Piggyback
from tallymq.txn.model.types import Batch
from tallymq.txn.queries import lookup
from tests.support.service.consuming import Subscriber
from tests.support.service.running import SECONDS, Running, batch
from tests.support.waiting import until

M = messaging_pb2
TOPIC = "transfers"
STORED = (Batch(TOPIC, 0, 1, 1, 0, 10, 0),)


async def an_idle_dispatcher(node: Running, order: int = admin_pb2.TOPIC_ORDER_NONE) -> Dispatcher:
    """Create a topic and a waiting consumer that has already received the first message."""
    settings = admin_pb2.TopicSettings(order=order)
    await node.admin.CreateTopic(
        admin_pb2.CreateTopicRequest(name=TOPIC, queue_count=1, settings=settings), timeout=SECONDS
    )
    subscriber = await Subscriber(node).start()
    published = M.PublishRequest(batches=[batch(TOPIC, [M.Record(key=b"k", body=b"first")], 0, 1)])
    await node.messaging.Publish(published, timeout=SECONDS)
    reply = await subscriber.read()
    assert reply is not grpc.aio.EOF
    assert reply.delivery.count == 1
    assert node.node.parts is not None
    dispatcher = node.node.parts.data.delivery._dispatchers[TOPIC, 0]["bank-b"]
    await until(lambda: dispatcher._task is None)
    return dispatcher


def expected(node: Running) -> Piggyback:
    assert node.node.parts is not None
    return node.node.parts.data.frames._piggyback


async def test_a_waiting_consumer_gets_a_piggybacked_lease(instant: Running) -> None:
    dispatcher = await an_idle_dispatcher(instant)
    expected(instant).published(STORED)
    assert dispatcher._task is not None


async def test_an_ordered_topic_piggybacks_a_lease_only_for_a_few_messages(instant: Running) -> None:
    dispatcher = await an_idle_dispatcher(instant, admin_pb2.TOPIC_ORDER_KEY)
    dispatcher.expect(ORDERED_PIGGYBACK_MAX + 1)
    assert dispatcher._task is None
    expected(instant).published(STORED)
    assert dispatcher._task is not None


async def test_a_piggybacked_lease_does_not_take_a_key_that_is_leased(instant: Running) -> None:
    dispatcher = await an_idle_dispatcher(instant, admin_pb2.TOPIC_ORDER_KEY)
    records = [M.Record(key=key, body=b"second") for key in (b"k", b"other")]
    await instant.messaging.Publish(M.PublishRequest(batches=[batch(TOPIC, records, 0, 1)]), timeout=SECONDS)
    await until(lambda: dispatcher._task is None)
    progress = lookup.group_queue(dispatcher.shard.view, "bank-b", TOPIC, 0)
    assert progress is not None
    assert progress.leased == 2, "the first message of each key"


async def test_where_messages_are_refused_nothing_is_leased_for_them(instant: Running) -> None:
    dispatcher = await an_idle_dispatcher(instant)
    instant.host.write_error = DiskFull("full")
    expected(instant).published(STORED)
    assert dispatcher._task is None
