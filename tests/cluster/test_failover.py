"""What clients see when real nodes lose their leader."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from tallymq import AsyncTally
from tallymq.proto import FORWARD_KEY, admin_pb2, admin_pb2_grpc, messaging_pb2, messaging_pb2_grpc
from tests.support.nodes import Cluster, Node
from tests.support.service.running import SECONDS, batch, bodies
from tests.support.waiting import until

pytestmark = pytest.mark.long

TOPIC = "orders"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster.create(tmp_path / "cluster", settings={"balance_interval_ms": 0}, tls=False) as nodes:
        nodes.start()
        yield nodes


def roles(cluster: Cluster) -> tuple[int, Node, list[Node]]:
    """Create a topic of one queue. Return its shard, its leader and its followers."""
    shard = cluster.create_topic(TOPIC, 1).queue_shards[0]
    leader = cluster.node(cluster.wait_leaders()[shard])
    return shard, leader, [node for node in cluster.nodes if node is not leader]


def is_stuck(leader: Node, shard: int) -> bool:
    """Return whether a leader has an entry that it cannot commit, or has stepped down before it got one."""
    with leader.channel() as channel:
        report = (
            admin_pb2_grpc.AdminStub(channel).GetShard(admin_pb2.GetShardRequest(shard=shard), timeout=SECONDS).shard
        )
    return report.status.last_index > report.status.majority_index or not report.leads


@pytest.mark.parametrize("forwarding", ["never", pytest.param("always", marks=pytest.mark.soak)])
async def test_a_lease_that_outlives_its_leader_is_delivered_without_using_an_attempt(cluster, forwarding) -> None:
    shard, leader, followers = await asyncio.to_thread(roles, cluster)
    handled = []
    async with (
        AsyncTally(f"tally://{followers[0].client_address}", forwarding=forwarding) as consumer,
        AsyncTally(cluster.url) as producer,
    ):

        @consumer.consumer(TOPIC, group="readers", lease_s=3_600)
        async def handle(message):
            handled.append((message.body, message.attempt))

        await consumer.start()
        await producer.publish(TOPIC, b"before")
        async with asyncio.timeout(SECONDS):
            while not handled or (await producer.admin.describe_group("readers")).lag:
                await until(lambda: handled)
        # The entry with the message and its lease waits in the followers' sockets, and commits under the next leader.
        for node in followers:
            node.freeze()
        publishing = asyncio.ensure_future(producer.publish(TOPIC, b"stranded"))
        await until(lambda: is_stuck(leader, shard))
        leader.kill()
        for node in followers:
            node.thaw()
        await publishing
        await until(lambda: len(handled) > 1)
    assert handled == [(b"before", 1), (b"stranded", 1)]


@pytest.mark.soak
async def test_a_node_that_is_cut_off_refuses_a_call_before_its_deadline(cluster) -> None:
    _, leader, (cut_off, third) = await asyncio.to_thread(roles, cluster)
    for node in (leader, third):
        node.freeze()
    request = messaging_pb2.PublishRequest(batches=[batch(TOPIC, bodies("a"), 0, 1)])
    async with grpc.aio.insecure_channel(cut_off.client_address) as channel:
        publish = messaging_pb2_grpc.MessagingStub(channel).Publish
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await publish(request, metadata=((FORWARD_KEY, "leader"),), timeout=SECONDS)
    assert refused.value.code() == grpc.StatusCode.UNAVAILABLE
    assert "reaches too few nodes" in refused.value.details()
