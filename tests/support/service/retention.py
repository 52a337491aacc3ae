"""A topic whose messages expire, on a node in this process."""

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.txn.queries import lookup
from tests.support.service.running import Running, batch, bodies

SECONDS = 30.0
TOPIC = "transfers"


async def made(node: Running, **settings: int) -> None:
    request = admin_pb2.CreateTopicRequest(name=TOPIC, queue_count=1, settings=admin_pb2.TopicSettings(**settings))
    await node.admin.CreateTopic(request, timeout=SECONDS)
    await node.messaging.Route(messaging_pb2.RouteRequest(topics=[TOPIC]), timeout=SECONDS)


async def publish(node: Running, text: str) -> None:
    request = messaging_pb2.PublishRequest(batches=[batch(TOPIC, bodies(text), 0, 1)])
    await node.messaging.Publish(request, timeout=SECONDS)


def first_offset(node: Running) -> int:
    for shard in node.host.shards.values():
        info = lookup.queue(shard.view, TOPIC, 0)
        if info is not None:
            return info.first_offset
    return -1
