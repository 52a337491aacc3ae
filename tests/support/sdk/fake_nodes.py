"""Servers and hooks that answer a client with chosen routes, leaders or refusals."""

import asyncio
import functools
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

import grpc

from tallymq.proto import messaging_pb2, messaging_pb2_grpc
from tallymq.proto import messaging_pb2 as pb
from tests.support.faulty_broker import FaultyBroker, Frame

NEVER_S = 3_600.0
PATIENCE_S = 60.0


class Knowing(messaging_pb2_grpc.MessagingServicer):
    """A fake node that reports the given shard leaders, and counts route queries."""

    def __init__(self, leaders: Mapping[int, str], cluster: str = "", address: str = "127.0.0.1:9") -> None:
        self.leaders = leaders
        self.cluster = cluster
        self.address = address
        self.asked = 0
        self.topics: list[str] = []
        """The topics of the last query."""

    async def Route(self, request: messaging_pb2.RouteRequest, context: object) -> messaging_pb2.RouteReply:
        self.asked += 1
        self.topics = list(request.topics)
        return messaging_pb2.RouteReply(
            node="node-1",
            cluster=self.cluster,
            shards=[messaging_pb2.RouteShard(shard=shard, leader=name, term=1) for shard, name in self.leaders.items()],
            # Two, since a client ignores the address that a single node advertises.
            nodes=[messaging_pb2.RouteNode(node=name, client_address=self.address) for name in ("node-2", "node-3")],
        )


@asynccontextmanager
async def serving(node: Knowing) -> AsyncIterator[str]:
    server = grpc.aio.server()
    messaging_pb2_grpc.add_MessagingServicer_to_server(node, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(None)


class Member(Knowing):
    """A fake node that names `leader` for the one shard, and answers requests while `serves` is set."""

    def __init__(self, addresses: dict[str, str]) -> None:
        super().__init__({})
        self.addresses = addresses
        self.leader, self.term = "old", 1
        self.serves = asyncio.Event()
        self.requests: list[object] = []

    async def Route(self, request, context):
        self.asked += 1
        return pb.RouteReply(
            node="node-1",
            cluster="ours",
            nodes=[pb.RouteNode(node=name, client_address=at) for name, at in self.addresses.items()],
            shards=[pb.RouteShard(shard=0, leader=self.leader, term=self.term)],
            topics=[pb.RouteTopic(topic="t", queue_shards=[0])],
        )

    async def Produce(self, requests, context):
        async for request in requests:
            await self.Acknowledge(request, context)
            yield pb.ProduceReply(correlation=request.correlation, publish=pb.PublishReply(batches=[{}]))

    async def Acknowledge(self, request, context):
        self.requests.append(request)
        await self.serves.wait()
        return pb.LeaseReply()


class Advertising(Knowing):
    """A cluster whose nodes advertise these addresses. The last node leads the shard of the topic "t"."""

    def __init__(self, *addresses: str) -> None:
        super().__init__({})
        self.addresses = addresses

    async def Route(self, request: messaging_pb2.RouteRequest, context: object) -> messaging_pb2.RouteReply:
        nodes = [messaging_pb2.RouteNode(node=f"node-{n}", client_address=at) for n, at in enumerate(self.addresses)]
        return messaging_pb2.RouteReply(
            node="node-1",
            nodes=nodes,
            shards=[messaging_pb2.RouteShard(shard=0, leader=nodes[-1].node, term=1)],
            topics=[messaging_pb2.RouteTopic(topic="t", queue_shards=[0])],
        )


class Refusing:
    """Rejects frames with messages of topic "a", using up one error name each time."""

    def __init__(self, broker: FaultyBroker, name: str) -> None:
        self.names = [name] * 10_000
        """Taken from the end."""
        self.seen: list[set[str]] = []
        self.held: list[Callable[[], None]] | None = None
        """While this is a list, rejections are held back in it."""
        broker.on_frame = self._take

    async def _take(self, frame: Frame) -> None:
        self.seen.append(frame.topics)
        if "a" not in frame.topics or not self.names:
            await frame.deliver()
        elif self.held is None:
            frame.refuse(self.names.pop())
        else:
            self.held.append(functools.partial(frame.refuse, self.names.pop()))
