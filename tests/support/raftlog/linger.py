"""Observes how the nodes of the hot-path harness delay their group commits."""

import asyncio
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path

from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.raftlog.node.shard import ShardHandle
from tallymq.service.core.consume.member import Member
from tallymq.service.core.consume.unsent import Unsent
from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import HotNode, running
from tests.hotpath.work import TOPIC, Stream, Work, prepared

QUIET_S = 0.04
"""Virtual seconds: longer than it takes to notify the metadata shard's followers, and shorter than a heartbeat."""


def on_nodes(
    kind: str, look: Callable[[HotNode, list[HotNode], Stream, int], Awaitable[None]], shard: int | None = None
) -> None:
    """Call `look(leader, nodes, stream, queue)` on three nodes with a topic, for queue 0 or the one on this shard."""

    async def run(folder: Path) -> None:
        with running(folder) as nodes:
            streams = await prepared(nodes, Work("", kind, 1, 1024, 1, 1))
            parts = streams[0].node.parts
            assert parts is not None
            queue = 0 if shard is None else parts.cluster.topic(TOPIC).queue_shards.index(shard)
            # Warm up: the first frame also creates the queue and the group's position.
            await streams[queue].frame(1, queue, kind)
            await look(streams[queue].node, nodes, streams[queue], queue)
            for stream in set(streams):
                await stream.end()

    with tempfile.TemporaryDirectory(prefix="tallymq-hot-") as folder, asyncio.Runner(loop_factory=VirtualLoop) as loop:
        loop.run(run(Path(folder)))


async def somebody_waits(leader: HotNode, queue: int) -> tuple[list[Delivered], ShardHandle]:
    """Let a consumer wait on the topic; return what it gets, and the queue's shard."""
    assert leader.parts is not None
    deliveries: list[Delivered] = []
    member = Member(
        ConsumerOptions("bank-b", TOPIC, 7, lease_ms=30_000, start_at_latest=True, records_max=100),
        Unsent(),
        deliveries.extend,
    )
    topic = leader.parts.cluster.topic(TOPIC)
    leader.parts.data.delivery.join(member, topic)
    member.add_credit(1_000, 1 << 20)
    # Let the group's position on the queue be created.
    await asyncio.sleep(QUIET_S)
    return deliveries, leader.host.shards[topic.queue_shards[queue]]
