"""A leaderless shard does not affect a consumer's leases on the other shards."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from tallymq import AsyncTally, Message
from tallymq._consume import buffer, leases
from tallymq.proto import messaging_pb2, messaging_pb2_grpc
from tests.support.sdk.fake_nodes import serving
from tests.support.waiting import until

TOPIC = "transfers"
LEADERLESS, LED = 1, 2
LEASE_MS = 1_000
"""The minimum lease."""


class Node(messaging_pb2_grpc.MessagingServicer):
    """Leads the second of two shards. It delivered messages of both before the first lost its leader."""

    def __init__(self, each: int) -> None:
        self.address = ""
        self.each = each
        self.extended: list[messaging_pb2.ExtendRequest] = []
        self.released: list[messaging_pb2.ReleaseRequest] = []

    async def Route(self, request: messaging_pb2.RouteRequest, context: object) -> messaging_pb2.RouteReply:
        return messaging_pb2.RouteReply(
            node="node-1",
            nodes=[messaging_pb2.RouteNode(node="node-1", client_address=self.address)],
            shards=[
                messaging_pb2.RouteShard(shard=LEADERLESS),
                messaging_pb2.RouteShard(shard=LED, leader="node-1", term=1),
            ],
            topics=[messaging_pb2.RouteTopic(topic=TOPIC, queue_shards=[LEADERLESS, LED])],
        )

    async def Subscribe(
        self, requests: AsyncIterator[messaging_pb2.SubscribeRequest], context: object
    ) -> AsyncIterator[messaging_pb2.SubscribeReply]:
        records = messaging_pb2.RecordBatch(records=[messaging_pb2.Record(body=b"100")] * self.each)
        for queue in (0, 1):
            yield messaging_pb2.SubscribeReply(
                delivery=messaging_pb2.Delivery(
                    topic=TOPIC, queue=queue, count=self.each, attempt=1, lease=1, instance=1 + queue, records=records
                )
            )
        async for _request in requests:
            pass

    async def Release(self, request: messaging_pb2.ReleaseRequest, context: object) -> messaging_pb2.LeaseReply:
        self.released.append(request)
        return messaging_pb2.LeaseReply(results=[messaging_pb2.LEASE_RESULT_OK] * len(request.ranges))

    async def Extend(self, request: messaging_pb2.ExtendRequest, context: object) -> messaging_pb2.LeaseReply:
        self.extended.append(request)
        return messaging_pb2.LeaseReply(results=[messaging_pb2.LEASE_RESULT_OK] * len(request.ranges))


@pytest.mark.long
async def test_leases_of_a_led_shard_are_extended_while_another_has_no_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "GIVE_UP_S", 3_600.0)
    node = Node(each=1)
    async with (
        serving(node) as node.address,
        AsyncTally(f"tally://{node.address}", shutdown_timeout_s=0.1) as tally,
    ):

        @tally.consumer(TOPIC, group="slow", concurrency=2, lease_s=LEASE_MS / 1_000)
        async def handle(message: Message) -> None:
            await asyncio.get_running_loop().create_future()

        await tally.start()
        # Several extensions: a client that waits for the other shard in between would be late for the next one.
        await until(lambda: len(node.extended) >= 3, "extensions of the shard that is led", 30)
    assert {leased.queue for request in node.extended for leased in request.ranges} == {1}


async def test_a_client_that_closes_releases_messages_though_another_shard_has_no_leader() -> None:
    node = Node(each=2)
    handled: list[Message] = []
    async with (
        serving(node) as node.address,
        AsyncTally(f"tally://{node.address}", shutdown_timeout_s=0.1) as tally,
    ):

        @tally.consumer(TOPIC, group="closing", concurrency=1, lease_s=3_600)
        async def handle(message: Message) -> None:
            handled.append(message)
            if len(handled) > 1:
                await asyncio.get_running_loop().create_future()

        await tally.start()
        assert tally._runtime is not None
        (consumer,) = tally._runtime._started.values()
        # On the leaderless shard, one message is done but cannot be acknowledged, one is running, and the rest wait.
        await until(lambda: len(handled) == 2 and len(consumer._buffer.held) == 3, "what is held")
    (released,) = node.released
    assert [(leased.queue, leased.first_offset, leased.count) for leased in released.ranges] == [(1, 0, 2)]


class NodeWithKeys(Node):
    """Delivers from both shards. The leaderless one has two messages of one key with another key's between them."""

    async def Subscribe(
        self, requests: AsyncIterator[messaging_pb2.SubscribeRequest], context: object
    ) -> AsyncIterator[messaging_pb2.SubscribeReply]:
        for queue, keys in ((0, (b"a", b"b", b"a")), (1, (b"c",))):
            records = messaging_pb2.RecordBatch(records=[messaging_pb2.Record(key=key, body=key) for key in keys])
            yield messaging_pb2.SubscribeReply(
                delivery=messaging_pb2.Delivery(
                    topic=TOPIC,
                    queue=queue,
                    count=len(keys),
                    attempt=1,
                    lease=1,
                    instance=1 + queue,
                    records=records,
                    ordered_by_key=True,
                )
            )
        async for _request in requests:
            pass


@pytest.mark.long
async def test_a_keys_failure_is_not_cleared_by_another_shard(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "GIVE_UP_S", 3_600.0)
    monkeypatch.setattr(buffer, "BUFFERED_S_MAX", 3_600.0)  # Otherwise the waiting messages would be released.
    node = NodeWithKeys(each=0)
    handled: list[bytes] = []
    async with (
        serving(node) as node.address,
        AsyncTally(f"tally://{node.address}", shutdown_timeout_s=0.1) as tally,
    ):

        @tally.consumer(TOPIC, group="keys", concurrency=1, lease_s=LEASE_MS / 1_000)
        async def handle(message: Message) -> None:
            handled.append(message.body)
            if message.body == b"a":
                raise LookupError
            if message.body == b"b":
                # Leases are extended every half lease. By now the other shard has dropped the failed keys of expired
                # leases.
                await until(lambda: len(node.extended) >= 6, "extensions of the shard that is led", 30)

        await tally.start()
        await until(lambda: b"c" in handled, "the message behind them", 60)
    assert handled == [b"a", b"b", b"c"]
