"""Publishes keyed and compressed records to a node in this process."""

import xxhash

from tallymq._base.compression import compress
from tallymq.proto import admin_pb2, messaging_pb2
from tests.support.service.running import SECONDS, Running, batch

QUEUES = 4


async def make_ordered_topic(node: Running) -> admin_pb2.Topic:
    settings = admin_pb2.TopicSettings(order=admin_pb2.TOPIC_ORDER_KEY)
    request = admin_pb2.CreateTopicRequest(name="rows", queue_count=QUEUES, settings=settings)
    return (await node.admin.CreateTopic(request, timeout=SECONDS)).topic


def keyed(*keys: str) -> list[messaging_pb2.Record]:
    return [messaging_pb2.Record(key=key.encode(), body=b"b") for key in keys]


def keys_of_queue(queue: int, count: int) -> list[str]:
    found = (f"row-{number}" for number in range(1_000))
    return [key for key in found if xxhash.xxh64_intdigest(key.encode(), 0) % QUEUES == queue][:count]


def compressed(body, algorithm="zstd", **fields):
    record = messaging_pb2.Record(body=body, **fields)
    compress(record, algorithm)
    return record


def publish_records(node, *records):
    return node.messaging.Publish(messaging_pb2.PublishRequest(batches=[batch("orders", records)]), timeout=SECONDS)
