"""Frames for an unknown topic wait in case it was just created. The wait and the number of frames are bounded."""

import asyncio
from typing import Any

import grpc
import pytest

from tallymq.proto import messaging_pb2
from tallymq.service.core import cluster
from tallymq.service.core.produce import metadata_wait, stale_routes
from tallymq.txn.model.commands import CreateTopic
from tests.support.service.running import SECONDS, Running, batch, bodies, error_info
from tests.support.waiting import until

M = messaging_pb2


def frame(*topics: str, records: int = 1) -> messaging_pb2.PublishRequest:
    made = [batch(topic, bodies("a")) for topic in topics]
    for each in made:
        each.header.record_lengths[:] = [each.header.record_lengths[0]] * records
    return M.PublishRequest(batches=made)


async def refusal(call: Any) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return error_info(caught.value).reason


@pytest.fixture
def waited(instant: Running, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Records, in order, what a follower of the metadata shard waits for."""
    instant.host.lead(0, "node-2")
    names: list[str] = []
    plain = instant.node.parts.cluster.wait_for_topic

    async def wait_for_topic(name: str) -> None:
        names.append(name)
        await plain(name)

    monkeypatch.setattr(instant.node.parts.cluster, "wait_for_topic", wait_for_topic)
    return names


def wait_at_most(seconds: float, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (cluster, metadata_wait):
        monkeypatch.setattr(module, "TOPIC_WAIT_S", seconds)


@pytest.mark.parametrize("call", ["Publish", "Prepare"])
async def test_a_frame_waits_once_however_many_topics_it_names(
    instant: Running, waited: list[str], monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    wait_at_most(0.05, monkeypatch)
    request = frame(*(f"invented-{number}" for number in range(20)))
    if call == "Prepare":
        request = M.PrepareRequest(producer_group="bank-a", batches=request.batches)
    assert await refusal(getattr(instant.messaging, call)(request, timeout=SECONDS)) == "METADATA_BEHIND"
    assert len(waited) == 1


async def test_a_frame_on_a_stream_waits_once_too(
    instant: Running, waited: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_at_most(0.05, monkeypatch)
    stream = instant.messaging.Produce(timeout=SECONDS)
    await stream.write(M.ProduceRequest(correlation=1, publish=frame(*(f"invented-{number}" for number in range(20)))))
    reply = await stream.read()
    stream.cancel()
    assert (reply.correlation, reply.refusal.name, len(waited)) == (1, "METADATA_BEHIND", 1)


async def test_an_invalid_frame_is_rejected_before_any_wait(instant: Running, waited: list[str]) -> None:
    assert await refusal(instant.messaging.Publish(frame("invented", records=2))) == "WRONG_RECORD_COUNT"
    assert waited == []


async def test_waiting_bytes_are_bounded_and_the_excess_is_answered_at_once(
    instant: Running, waited: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_at_most(10 * SECONDS, monkeypatch)
    first, other = frame("just-made"), frame("invented")
    instant.node.parts.core.pools.by_name["metadata_wait_bytes"].limit = first.ByteSize()
    waiting = asyncio.ensure_future(instant.messaging.Publish(first, timeout=SECONDS))
    await until(lambda: waited == ["just-made"])
    assert await refusal(instant.messaging.Publish(other, timeout=SECONDS)) == "METADATA_BEHIND"
    assert not waiting.done()
    # The node now knows the topic, whether or not its queue exists yet.
    instant.host.shards[0]._apply(CreateTopic("just-made", (1,), 3_600_000, 0), ())
    await asyncio.wait({waiting})
    assert waiting.exception() is None or error_info(waiting.exception()).reason == "TOPIC_NOT_READY"
    again = asyncio.ensure_future(instant.messaging.Publish(other, timeout=SECONDS))
    await until(lambda: waited == ["just-made", "invented"])
    again.cancel()


async def test_an_added_queue_is_not_called_unknown_while_the_metadata_replica_lags(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stale_routes, "BEHIND_S", 0)
    await instant.create_topic("growing", 2)
    request = M.PublishRequest(batches=[batch("growing", bodies("a"), 3, 4)])
    instant.host.lead(0, "")
    for _ in range(3):
        assert await refusal(instant.messaging.Publish(request, timeout=SECONDS)) == "METADATA_BEHIND"


async def test_a_replica_that_often_lags_briefly_still_calls_a_missing_queue_unknown(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stale_routes, "BEHIND_S", 0.3)
    await instant.create_topic("shrunk", 2)
    request, answer = M.PublishRequest(batches=[batch("shrunk", bodies("a"), 3, 4)]), "METADATA_BEHIND"
    async with asyncio.timeout(SECONDS):
        while answer == "METADATA_BEHIND":
            for leader in ("", "node-2"):
                instant.host.lead(0, leader)
                answer = await refusal(instant.messaging.Publish(request, timeout=SECONDS))
    assert answer == "UNKNOWN_QUEUE"
