"""Without a quorum, a caller quickly learns that there is no leader, and whether its message may be stored."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from tallymq import AsyncTally, DeliveryPath, OutcomeUnknown, TallyError, Unavailable
from tallymq.proto import messaging_pb2, messaging_pb2_grpc
from tests.support.nodes import Cluster, Node
from tests.support.sdk.banks import Bank
from tests.support.sdk.outbox import give_the_relay_lock_to_another, runtime_of, timed_spend
from tests.support.service.running import batch, bodies, error_info
from tests.support.waiting import until
from tests.workloads.publishing import browse_all

pytestmark = pytest.mark.long

TOPIC = "alone"
TIMEOUT_S = 72.0
SOON_S = 60.0
"""Less than the callers' timeout, so an error within this time was not caused by the timeout."""


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes, and a topic of one queue."""
    with Cluster.create(tmp_path / "cluster") as cluster:
        cluster.start()
        cluster.create_topic(TOPIC, 1)
        yield cluster


def leader(cluster: Cluster) -> Node:
    """The leader of the queue."""
    shard = cluster.create_topic(TOPIC, 1).queue_shards[0]
    return cluster.node(cluster.wait_leaders()[shard])


async def told(tally: AsyncTally, body: bytes) -> TallyError:
    """Return the error that a publish gets promptly."""
    with pytest.raises(TallyError) as caught:
        async with asyncio.timeout(SOON_S):
            await tally.publish(TOPIC, body)
    return caught.value


@pytest.mark.parametrize("survivor", ["leader", "follower"])
@pytest.mark.sample(1)
async def test_without_a_quorum_callers_soon_learn_that_there_is_no_leader(three: Cluster, survivor: str) -> None:
    led = await asyncio.to_thread(leader, three)
    left = led if survivor == "leader" else next(node for node in three.nodes if node is not led)
    async with AsyncTally(three.url, timeout_s=TIMEOUT_S) as tally:
        await tally.publish(TOPIC, b"before")
        gone = [node for node in three.nodes if node is not left]
        for node in gone:
            node.kill()
        # This publish is in flight while the leader steps down or dies, so it may be stored.
        first = await told(tally, b"perhaps")
        assert isinstance(first, Unavailable | OutcomeUnknown), repr(first)
        second = await told(tally, b"certainly not")
        assert isinstance(second, Unavailable), repr(second)
        assert second.definite
        assert second.retryable
        assert "No node leads shard" in second.message
        gone[0].start()
        await asyncio.to_thread(gone[0].wait_ready)
        await tally.publish(TOPIC, b"after")
    there = await asyncio.to_thread(lambda: browse_all(leader(three).client_address, TOPIC, 0))
    assert [body for body in there if body != b"perhaps"] == [b"before", b"after"]
    assert there.count(b"perhaps") <= (not first.definite)


@pytest.mark.parametrize("survivor", ["leader", "follower"])
@pytest.mark.soak
async def test_without_a_majority_transactions_wait_once_and_go_on_by_the_outbox(
    three: Cluster, survivor: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallymq._transport.leaders.FRESH_S", 0.5)  # The test waits for ten route refreshes.
    path = bank("lilei")
    led = await asyncio.to_thread(leader, three)
    left = led if survivor == "leader" else next(node for node in three.nodes if node is not led)
    options = {"group": "bank", "checker": f"sqlite:///{path}", "fallback": "outbox"}
    # Another client holds the relay lease, so this one cannot detect the outage by shipping.
    give_the_relay_lock_to_another(path)
    async with AsyncTally(three.url, **options, fallback_after_s=1.0) as tally:
        assert await timed_spend(tally, path, TOPIC) is DeliveryPath.SERVICE
        gone = [node for node in three.nodes if node is not left]
        for node in gone:
            node.kill()
        # A leader without a quorum keeps reporting itself as leader until it steps down.
        await until(lambda: not any(three.leaders().values()))
        engine = runtime_of(tally).engine
        tried = set()
        for _ in range(5):
            assert await timed_spend(tally, path, TOPIC) is DeliveryPath.OUTBOX
            tried.add(engine.frames_sent)
            asked = engine.routes._requests._count
            await until(lambda asked=asked: engine.routes._requests._count > asked + 1)
        assert len(tried) == 1
        gone[0].start()
        await asyncio.to_thread(gone[0].wait_ready)
        async with asyncio.timeout(SOON_S):
            while await timed_spend(tally, path, TOPIC) is not DeliveryPath.SERVICE:
                pass


async def test_a_node_without_a_leader_rejects_at_once_and_definitely(three: Cluster) -> None:
    left, *gone = three.nodes
    for node in gone:
        node.kill()
    await until(lambda: not any(three.leaders().values()))
    async with grpc.aio.insecure_channel(left.client_address) as channel:
        stub = messaging_pb2_grpc.MessagingStub(channel)
        request = messaging_pb2.PublishRequest(
            identity=messaging_pb2.FrameIdentity(instance=7, sequence=1), batches=[batch(TOPIC, bodies("no"), 0, 1)]
        )
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await stub.Publish(request, timeout=TIMEOUT_S)
    assert refused.value.code() is grpc.StatusCode.UNAVAILABLE
    facts = error_info(refused.value).metadata
    assert (facts["definite"], facts["retryable"], facts["leader_address"]) == ("true", "true", "")
