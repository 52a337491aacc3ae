"""A consumer never holds more messages than its credit, however often its connections break."""

import asyncio
from collections.abc import AsyncIterator

import grpc

from tallymq import AsyncTally, Message
from tallymq.proto import messaging_pb2, messaging_pb2_grpc

PREFETCH = 32
DELIVERED = 3


class Breaking(messaging_pb2_grpc.MessagingServicer):
    """A node whose first subscribe stream breaks once it has delivered some messages."""

    def __init__(self) -> None:
        self.address = ""
        self.credits: asyncio.Queue[int] = asyncio.Queue()
        self.has_delivered = False

    async def Route(self, request: messaging_pb2.RouteRequest, context: object) -> messaging_pb2.RouteReply:
        return messaging_pb2.RouteReply(
            node="node-1",
            shards=[messaging_pb2.RouteShard(shard=0, leader="node-1", term=1)],
            nodes=[messaging_pb2.RouteNode(node="node-1", client_address=self.address)],
            topics=[messaging_pb2.RouteTopic(topic="t", queue_shards=[0])],
        )

    async def Subscribe(
        self, requests: AsyncIterator[messaging_pb2.SubscribeRequest], context: object
    ) -> AsyncIterator[messaging_pb2.SubscribeReply]:
        async for request in requests:
            if request.HasField("credit"):
                self.credits.put_nowait(request.credit.records)
                if not self.has_delivered:
                    self.has_delivered = True
                    records = [messaging_pb2.Record(body=b"x")] * DELIVERED
                    yield messaging_pb2.SubscribeReply(
                        delivery=messaging_pb2.Delivery(
                            topic="t", lease=1, records=messaging_pb2.RecordBatch(records=records)
                        )
                    )
                    return


async def test_messages_held_across_a_reconnect_count_against_the_new_credit() -> None:
    node = Breaking()
    server = grpc.aio.server()
    messaging_pb2_grpc.add_MessagingServicer_to_server(node, server)
    node.address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    may_end = asyncio.Event()
    async with AsyncTally(f"tally://{node.address}", shutdown_timeout_s=1) as tally:

        @tally.consumer("t", group="g", concurrency=1, prefetch=PREFETCH)
        async def handle(_message: Message) -> None:
            await may_end.wait()

        await tally.start()
        async with asyncio.timeout(30):
            granted = [await node.credits.get(), await node.credits.get()]
        may_end.set()
    await server.stop(None)
    assert granted == [PREFETCH, PREFETCH - DELIVERED]
