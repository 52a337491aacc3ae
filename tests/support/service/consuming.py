"""Fetches from a node in this process, and subscribes to it, at the wire level."""

import asyncio

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.txn.queries import lookup
from tests.support.service.running import SECONDS, Running, batch, bodies

GROUP = "bank-b"
TOPIC = "transfers"
LONG_MS = 600_000


async def publish(node: Running, *texts: str, queue: int = 0, queue_count: int = 1) -> None:
    made = batch("transfers", bodies(*texts), queue, queue_count)
    await node.messaging.Publish(messaging_pb2.PublishRequest(batches=[made]), timeout=SECONDS)


def fetch(**fields: object) -> messaging_pb2.FetchRequest:
    plain = {"consumer_group": "bank-b", "topic": "transfers", "consumer": 1}
    return messaging_pb2.FetchRequest(**plain | fields)


def leased(delivery: messaging_pb2.Delivery, **changes: int) -> messaging_pb2.LeasedRange:
    plain = {
        "topic": delivery.topic,
        "queue": delivery.queue,
        "lease": delivery.lease,
        "first_offset": delivery.first_offset,
        "count": delivery.count,
    }
    return messaging_pb2.LeasedRange(**plain | changes)


def texts_of(deliveries: list[messaging_pb2.Delivery]) -> list[str]:
    return [record.body.decode() for delivery in deliveries for record in delivery.records.records]


class Subscriber:
    """A subscribe stream."""

    def __init__(self, node: Running, **fields: object) -> None:
        plain = {"consumer_group": "bank-b", "topic": "transfers", "consumer": 1}
        self._start = messaging_pb2.SubscribeRequest(start=messaging_pb2.SubscribeStart(**plain | fields))
        self.stream = node.messaging.Subscribe()

    async def start(self, records: int = 1_000, record_bytes: int = 1 << 20) -> Subscriber:
        await self.stream.write(self._start)
        await self.credit(records, record_bytes)
        return self

    async def credit(self, records: int, record_bytes: int = 1 << 20) -> None:
        await self.stream.write(
            messaging_pb2.SubscribeRequest(credit=messaging_pb2.Credit(records=records, record_bytes=record_bytes))
        )

    async def acknowledge(self, delivery: messaging_pb2.Delivery, **changes: int) -> None:
        done = messaging_pb2.AcknowledgeRequest(consumer_group="bank-b", ranges=[leased(delivery, **changes)])
        await self.stream.write(messaging_pb2.SubscribeRequest(correlation=1, acknowledge=done))

    async def read(self) -> messaging_pb2.SubscribeReply:
        return await asyncio.wait_for(self.stream.read(), SECONDS)

    async def texts(self, count: int) -> list[str]:
        found: list[str] = []
        while len(found) < count:
            found += texts_of([(await self.read()).delivery])
        return found


async def one_queue(node):
    """Create the topic and return the shard of its one queue."""
    return node.host.shards[(await node.create_topic(queue_count=1)).queue_shards[0]]


def standing(shard):
    found = lookup.group_queue(shard.view, GROUP, TOPIC, 0)
    return found and (found.leased, found.waiting)


async def fetched(node, **fields):
    return (await node.messaging.Fetch(fetch(wait_ms=30_000, **fields), timeout=SECONDS)).deliveries


async def fetch_as_group(node: Running, group: str, records_max: int) -> None:
    """Fetch and acknowledge up to `records_max` messages."""
    request = messaging_pb2.FetchRequest(consumer_group=group, topic=TOPIC, consumer=1, records_max=records_max)
    found = (await node.messaging.Fetch(request, timeout=SECONDS)).deliveries
    leases = [
        messaging_pb2.LeasedRange(
            topic=TOPIC, queue=each.queue, lease=each.lease, first_offset=each.first_offset, count=each.count
        )
        for each in found
    ]
    await node.messaging.Acknowledge(messaging_pb2.AcknowledgeRequest(consumer_group=group, ranges=leases))


async def visible(node: Running) -> list[str]:
    reply = await node.admin.Browse(admin_pb2.BrowseRequest(topic="transfers", records_max=1_000))
    return [record.body.decode() for delivery in reply.deliveries for record in delivery.records.records]
