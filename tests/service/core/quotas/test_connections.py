"""The quota on connections, on a node and on a gateway."""

import asyncio
from contextlib import AsyncExitStack

import grpc
import pytest

from tallymq import AsyncTally
from tallymq.proto import messaging_pb2 as pb
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tallymq.service.core.access.authorizer import SYSTEM
from tests.service.core.identity.support import Users
from tests.service.gateway.linked import as_peer, linked
from tests.support.operations import admin_of
from tests.support.service.running import SECONDS, batch, bodies, error_info, running
from tests.support.waiting import until

PUBLISH = pb.ProduceRequest(publish=pb.PublishRequest(batches=[batch("acme/t", bodies("x"), 0, 1)]))


@pytest.fixture
async def instant(tmp_path, authority):
    """A node whose gateways have certificates, and may therefore name their clients."""
    async with running(tmp_path, instant=True, **as_peer(authority.issue("node-1"))) as node:
        yield node


async def ask(stream, request):
    await stream.write(request)
    return await stream.read()


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize(("through_gateway", "user"), [(False, ""), (True, "acme/bob")])
async def test_a_connection_beyond_the_quota_can_only_decide(instant, authority, through_gateway, user):
    tenants = admin_of(instant.node.parts.broker).tenants
    await tenants.create_tenant(SYSTEM, "acme", {})
    await (tenants.update_user_quotas if user else tenants.update_tenant)(SYSTEM, user or "acme", {"connections": 1})
    await instant.create_topic("acme/t", 1)
    given = {"metadata": [("authorization", f"Bearer {await Users(instant).add_key('acme/bob')}")], "timeout": SECONDS}
    async with AsyncExitStack() as stack:
        address, core = str(instant.node.address), instant.node.parts.core
        if through_gateway:
            own = as_peer(authority.issue("gateway-1", is_gateway=True))
            gateway = (await stack.enter_async_context(linked(address, **own))).gateway
            address, core = gateway.address, gateway.core
        channels = [grpc.aio.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1)]) for _ in range(2)]
        first, second = [MessagingStub(await stack.enter_async_context(each)) for each in channels]
        admitted = [first.Produce(**given), first.Produce(**given)]
        for reply in await asyncio.gather(*(ask(each, PUBLISH) for each in admitted)):
            assert reply.HasField("publish")

        excess = second.Produce(**given)
        refusal = (await ask(excess, PUBLISH)).refusal
        assert (refusal.name, refusal.retry_after_ms) == ("QUOTA_EXCEEDED", 1_000)
        assert ("user acme/bob" if user else "tenant acme") in refusal.message
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await second.Subscribe(**given).read()
        assert error_info(caught.value).reason == "QUOTA_EXCEEDED"
        decide = pb.DecideRequest(producer_group="acme/g", decisions=[{"index": 1, "commit_bits": b"\1"}])
        assert (await ask(excess, pb.ProduceRequest(decide=decide))).HasField("decide")
        carrier = pb.ProduceRequest(publish=PUBLISH.publish, piggyback=decide)
        replies = [await ask(excess, carrier)]
        if not (replies[0].HasField("refusal") and replies[0].HasField("piggyback")):
            replies.append(await excess.read())
        assert (replies[0].refusal.name, replies[-1].HasField("piggyback")) == ("QUOTA_EXCEEDED", True)

        for each in admitted:
            await each.done_writing()
        await until(lambda: not core.connections.counts)
        assert (await ask(excess, PUBLISH)).HasField("publish")


@pytest.mark.long
async def test_a_consumer_warns_of_the_quota_and_starts_once_a_connection_is_free(instant, caplog):
    await admin_of(instant.node.parts.broker).tenants.create_tenant(SYSTEM, "acme", {"connections": 1})
    await instant.create_topic("acme/t", 1)
    users, received = Users(instant), []
    given = {"credential": await users.add_key("acme/bob"), "timeout_s": SECONDS}
    first, second = AsyncTally(users.url, **given), AsyncTally(users.url, **given)

    @second.consumer("acme/t", group="acme/g")
    async def handle(message):
        received.append(message)

    async with AsyncExitStack() as stack:
        async with first:
            await first.publish("acme/t", "x")
            await stack.enter_async_context(second)
            await second.start()
            await until(lambda: "1 connections per node or gateway" in caplog.text)
            assert not received
        await until(lambda: received)
