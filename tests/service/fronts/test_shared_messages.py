"""Decisions travel with another request, and deliveries share a stream message."""

import asyncio
from contextlib import AsyncExitStack

import grpc
import pytest

from tallymq.proto import messaging_pb2
from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tallymq.txn.model.access import AccessKey
from tests.service.gateway.linked import as_peer, linked
from tests.support.service.access import ROOT, Secured, grants
from tests.support.service.consuming import Subscriber, publish, texts_of, visible
from tests.support.service.running import SECONDS, Running, batch, bodies, running

pytestmark = pytest.mark.sample(1, rest="long")

M = messaging_pb2


async def prepare_half(stream) -> M.Decision:
    """Prepare a half message as the first request of a stream, and return the decision that commits it."""
    prepare = M.PrepareRequest(
        identity=M.FrameIdentity(instance=7, sequence=1),
        producer_group="bank-a",
        batches=[batch("transfers", bodies("half"), 0, 1)],
    )
    await stream.write(M.ProduceRequest(correlation=1, prepare=prepare))
    first = await stream.read()
    assert first.accepts_piggyback
    (half,) = first.prepare.batches
    return M.Decision(shard=half.shard, index=half.index, batch=half.batch, instance=7, sequence=1, commit_bits=b"\1")


async def publish_with(stream, topic: str, group: str, commit: M.Decision) -> tuple[str, str]:
    """Send a publish that carries a decision, end the stream, and return the outcome of each."""
    await stream.write(
        M.ProduceRequest(
            correlation=2,
            publish=M.PublishRequest(batches=[batch(topic, bodies("plain"), 0, 1)]),
            piggyback=M.DecideRequest(producer_group=group, decisions=[commit]),
            piggyback_correlation=3,
        )
    )
    await stream.done_writing()
    found = {}
    while (reply := await stream.read()) is not grpc.aio.EOF:
        if reply.HasField("piggyback"):
            assert reply.piggyback.results == [M.DecisionResult()]
            found[reply.piggyback_correlation] = "decided"
        if kind := reply.WhichOneof("reply"):
            found[reply.correlation] = reply.refusal.name or kind
    assert found.keys() == {2, 3}
    return found[2], found[3]


@pytest.mark.parametrize(
    ("group", "topic", "outcomes", "texts"),
    [
        ("bank-a", "transfers", ("publish", "decided"), ["half", "plain"]),
        ("no such name", "transfers", ("publish", "ILLEGAL_NAME"), ["plain"]),
        ("bank-a", "nowhere", ("UNKNOWN_TOPIC", "decided"), ["half"]),
    ],
)
async def test_piggybacked_decisions_are_handled_first_and_independently(
    instant: Running, producers, group: str, topic: str, outcomes: tuple[str, str], texts: list[str]
) -> None:
    await instant.create_topic(queue_count=1)
    stream = await producers.open(instant.channel)
    assert await publish_with(stream, topic, group, await prepare_half(stream)) == outcomes
    assert await visible(instant) == texts


@pytest.mark.parametrize("through_gateway", [False, True])
async def test_piggybacked_decisions_need_the_grant_to_decide(tmp_path, authority, through_gateway: bool) -> None:
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(running(tmp_path, instant=True, **as_peer(authority.issue("node-1"))))
        await node.create_topic(queue_count=1)
        secured, keys = Secured(node), {}
        await secured.enable()
        for name, more in (("ann", ["decide producer_group bank-a"]), ("bob", [])):
            key_id, secret = generate_key()
            await secured.access.create_user(ROOT, name, AccessKey(key_id, digest_of(secret)))
            await secured.access.add_grants(ROOT, name, grants("publish topic transfers", *more))
            keys[name] = [("authorization", f"Bearer {key_id}:{secret}")]
        address = str(node.node.address)
        if through_gateway:
            own = as_peer(authority.issue("gateway-1", is_gateway=True))
            address = (await stack.enter_async_context(linked(address, **own))).gateway.address
        stub = MessagingStub(await stack.enter_async_context(grpc.aio.insecure_channel(address)))
        ann, bob = (stub.Produce(metadata=each, timeout=SECONDS) for each in keys.values())
        commit = await prepare_half(ann)
        assert await publish_with(bob, "transfers", "bank-a", commit) == ("publish", "PERMISSION_DENIED")
        assert await publish_with(ann, "transfers", "bank-a", commit) == ("publish", "decided")


@pytest.mark.parametrize(
    ("accepts", "size", "counts"), [(True, 1, [3]), (True, 100_000, [2, 1]), (False, 1, [1, 1, 1])]
)
async def test_deliveries_share_a_message_if_the_client_accepts_that_and_they_fit(
    instant: Running, accepts: bool, size: int, counts: list[int]
) -> None:
    await instant.create_topic(queue_count=1)
    texts = [letter * size for letter in "abc"]
    for text in texts:
        await publish(instant, text)
    subscriber = await Subscriber(instant, accepts_more_deliveries=accepts).start()
    replies = [await asyncio.wait_for(subscriber.stream.read(), SECONDS) for _ in counts]
    assert [1 + len(reply.more_deliveries) for reply in replies] == counts
    assert texts_of([each for reply in replies for each in (reply.delivery, *reply.more_deliveries)]) == texts
    subscriber.stream.cancel()
