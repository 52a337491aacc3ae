"""What a transaction and an idle second cost in clusters of several sizes, with all controllers running."""

import asyncio
import random
import tempfile
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from benchmarks.frames import FrameMaker
from tallymq._shared.cluster.shard_advice import shards_for
from tallymq.proto import admin_pb2
from tallymq.proto.favoured_queues import FAVOUR_ABOVE_NODES, favoured_queue
from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import SEED, HotNode, connected, wall_ms
from tests.hotpath.work import TOPIC, Calls, Stream, counted, create_topic

NODE_COUNTS = (3, 9, 32)
CLIENTS_PER_NODE = 24
TRANSACTIONS_PER_CLIENT = 4
SETTLE_S = 5
IDLE_S = 10
"""The interval of the monitor, so that its share is counted."""


def name_of(size: int) -> str:
    """The name under which a size's counts are saved."""
    return f"{size} nodes"


def run(size: int) -> dict[str, float]:
    """Return the calls and peer messages of all nodes for a transaction, and those of one node for an idle second."""
    with tempfile.TemporaryDirectory(prefix="tallymq-hot-") as folder, asyncio.Runner(loop_factory=VirtualLoop) as loop:
        return loop.run(_run(size, Path(folder)))


async def _run(size: int, folder: Path) -> dict[str, float]:
    async with _cluster(size, folder) as nodes:
        request = admin_pb2.CreateTopicRequest(name=TOPIC, queue_count=shards_for(size) - 1, spread=True)
        clients = Clients(nodes, await create_topic(nodes, request))
        await asyncio.sleep(SETTLE_S)
        found = await _count(nodes, lambda: asyncio.sleep(IDLE_S), size * IDLE_S, "for a node's idle second")
        await clients.send()
        transactions = size * CLIENTS_PER_NODE * TRANSACTIONS_PER_CLIENT
        found |= await _count(nodes, clients.send, transactions, "for a transaction")
        await clients.end()
    return found


@asynccontextmanager
async def _cluster(size: int, folder: Path) -> AsyncIterator[list[HotNode]]:
    """Yield a cluster of the shape that `tallymq plan` advises, in which all nodes lead equally many shards."""
    names = [f"node-{number:02}" for number in range(size)]
    async with AsyncExitStack() as stack:
        nodes = stack.enter_context(connected(folder, names, shard_count=shards_for(size), replication_factor=3))
        for node in nodes:
            await asyncio.create_task(node.parts.components.start(), context=node.links.context)
            stack.push_async_callback(node.parts.components.stop)
        for shard in nodes[0].host.shards:
            await _lead(nodes, shard)
        yield nodes


async def _lead(nodes: list[HotNode], shard: int) -> None:
    """Make the first node of a shard's placement its leader. Balancing would take minutes."""
    wanted = nodes[shard % len(nodes)]
    while not wanted.host.shards[shard].is_leader:
        for node in nodes:
            if node.host.shards[shard].is_leader:
                await node.links.context.run(node.host.shards[shard].transfer, wanted.settings.node)
        await asyncio.sleep(0.01)


async def _count(nodes: list[HotNode], work: Callable[[], Awaitable[None]], units: int, unit: str) -> dict[str, float]:
    by_node: Calls = defaultdict(Counter)
    sent_before = sum(node.links.messages for node in nodes)
    with counted(by_node):
        await work()
    sent = sum(node.links.messages for node in nodes) - sent_before
    calls = sum(each.total() for each in by_node.values())
    return {f"calls {unit}": calls / units, f"peer messages {unit}": sent / units}


class Clients:
    """Clients with one transaction at a time. Each chooses queues as the libraries do for messages without a key."""

    def __init__(self, nodes: list[HotNode], topic: admin_pb2.Topic) -> None:
        self._nodes = nodes
        self._queue_shards = list(topic.queue_shards)
        self._random = random.Random(SEED)
        count = len(self._queue_shards)
        makers = {queue: FrameMaker(TOPIC, queue, count, [bytes(1024)], "hot", wall_ms) for queue in range(count)}
        self._streams = {node.settings.node: Stream(node, makers) for node in nodes}

    async def send(self) -> None:
        """Let all clients send their transactions."""
        await asyncio.gather(*map(self._client, range(1, len(self._nodes) * CLIENTS_PER_NODE + 1)))

    async def end(self) -> None:
        """Close the streams."""
        for stream in self._streams.values():
            await stream.end()

    async def _client(self, number: int) -> None:
        for _ in range(TRANSACTIONS_PER_CLIENT):
            queue = self._random.randrange(len(self._queue_shards))
            if len(self._nodes) > FAVOUR_ABOVE_NODES:
                queue = favoured_queue(queue, self._queue_shards, self._leader, wall_ms())
            await self._streams[self._leader(self._queue_shards[queue])].frame(number, queue, "transactions")

    def _leader(self, shard: int) -> str:
        return self._nodes[shard % len(self._nodes)].settings.node
