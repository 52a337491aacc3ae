"""A recreated topic is a new topic, and consumers of the old one do not block it."""

import asyncio
from collections.abc import Sequence
from typing import Any

import grpc
import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.fronts.grpc import calls
from tallymq.service.fronts.native.subscription import SubscribeStream
from tallymq.txn.model.commands import Command, CreateTopic, PutGroup
from tallymq.txn.model.outcomes import Result
from tallymq.txn.queries import lookup
from tests.support.service.running import SECONDS, Running, batch, bodies, error_info
from tests.support.waiting import until

M = messaging_pb2
TOPIC, GROUP = "transfers", "bank-b"
START = M.SubscribeStart(consumer_group=GROUP, topic=TOPIC, consumer=1, lease_ms=600_000)


class Hung:
    """A subscribed consumer connection that reads nothing."""

    def __init__(self) -> None:
        credit = M.Credit(records=1_000, record_bytes=1 << 20)
        self._requests = [M.SubscribeRequest(start=START), M.SubscribeRequest(credit=credit)]
        self.is_written_to = False

    async def read(self) -> bytes:
        if not self._requests:
            await asyncio.get_running_loop().create_future()
        return self._requests.pop(0).SerializeToString()

    async def write(self, _reply: bytes) -> None:
        self.is_written_to = True
        await asyncio.get_running_loop().create_future()


async def make(node: Running, shard: int) -> None:
    """Create the topic with its only queue on this shard."""
    await node.host.shards[0].propose(CreateTopic(TOPIC, (shard,), 3_600_000, 0))
    await until(lambda: lookup.queue(node.host.shards[shard].view, TOPIC, 0) is not None)


async def delete(node: Running) -> None:
    await node.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name=TOPIC), timeout=SECONDS)


async def publish(node: Running, text: str) -> None:
    await node.messaging.Publish(M.PublishRequest(batches=[batch(TOPIC, bodies(text), 0, 1)]), timeout=SECONDS)


async def fetch(node: Running, consumer: int = 1) -> list[str]:
    request = M.FetchRequest(consumer_group=GROUP, topic=TOPIC, consumer=consumer, wait_ms=60_000)
    reply = await node.messaging.Fetch(request, timeout=SECONDS)
    return [record.body.decode() for delivery in reply.deliveries for record in delivery.records.records]


async def refusal(call: Any) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return error_info(caught.value).reason


async def test_a_fetch_ends_when_its_topic_is_deleted(instant: Running) -> None:
    await make(instant, 1)
    waiting = asyncio.ensure_future(fetch(instant))
    await until(lambda: lookup.group(instant.host.shards[1].view, GROUP) is not None)
    await delete(instant)
    # Well before the fetch would time out.
    assert await refusal(asyncio.wait_for(waiting, SECONDS / 2)) == "UNKNOWN_TOPIC"


@pytest.mark.parametrize("shard", [1, 2])
async def test_a_recreated_topic_is_consumed_while_a_consumer_of_the_old_one_remains(
    instant: Running, monkeypatch: pytest.MonkeyPatch, shard: int
) -> None:
    # Let a write to the old consumer block without limit, instead of for a second at most.
    monkeypatch.setattr(calls, "WRITE_S", None)
    await make(instant, 1)
    hung: Any = Hung()
    serving = asyncio.create_task(SubscribeStream(instant.node.parts.broker, hung, Principal()).run())
    await publish(instant, "old")
    await until(lambda: hung.is_written_to)
    await delete(instant)
    await make(instant, shard)
    await publish(instant, "new")
    assert await fetch(instant, consumer=2) == ["new"]
    assert not serving.done()
    serving.cancel()


class HeldUp:
    """Delays group creation on the metadata shard until `goes_on` is set."""

    def __init__(self, node: Running, monkeypatch: pytest.MonkeyPatch) -> None:
        self.begun, self.goes_on = asyncio.Event(), asyncio.Event()
        self._propose = node.host.shards[0].propose
        monkeypatch.setattr(node.host.shards[0], "propose", self._hold)

    def _hold(self, command: Command, bodies: Sequence[bytes] = ()) -> asyncio.Future[Result]:
        if isinstance(command, PutGroup):
            return asyncio.ensure_future(self._later(command))
        return self._propose(command, bodies)

    async def _later(self, command: PutGroup) -> Result:
        self.begun.set()
        await self.goes_on.wait()
        return await self._propose(command)


async def test_a_subscription_fails_if_its_topic_is_deleted_during_group_creation(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    await make(instant, 1)
    group = HeldUp(instant, monkeypatch)
    stream = instant.messaging.Subscribe()
    await stream.write(M.SubscribeRequest(start=START))
    await group.begun.wait()
    await delete(instant)
    group.goes_on.set()
    assert await refusal(asyncio.wait_for(stream.read(), SECONDS)) == "UNKNOWN_TOPIC"


async def test_a_fetch_succeeds_if_its_topic_is_recreated_during_group_creation(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    await make(instant, 1)
    group = HeldUp(instant, monkeypatch)
    fetching = asyncio.ensure_future(fetch(instant))
    await group.begun.wait()
    await delete(instant)
    await make(instant, 2)
    await publish(instant, "new")
    group.goes_on.set()
    assert await fetching == ["new"]
