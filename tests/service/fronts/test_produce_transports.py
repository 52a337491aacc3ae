"""The rules for opening and ending a Produce stream hold on gRPC and on the light transport alike."""

import ssl

import grpc
import pytest

from tallymq.proto import messaging_pb2 as pb
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.clients.registry import SPARED_CALLS, ConnectionFilter
from tests.service.core.identity.support import Users
from tests.support.operations import admin_of
from tests.support.service.running import batch, running
from tests.support.service.streams import error_of, turns
from tests.support.waiting import until

OWN_CONNECTION = [("grpc.use_local_subchannel_pool", 1)]


def frame(topic="t", body=b"x"):
    return pb.ProduceRequest(correlation=1, publish={"batches": [batch(topic, [pb.Record(body=body)], 0, 1)]})


def bearer(key):
    return [("authorization", f"Bearer {key}")]


async def outcome(stream, request):
    await stream.write(request)
    reply = await stream.read()
    return reply.refusal.name or "stored"


async def listed(node, producers):
    return await node.node.parts.core.clients.find(ConnectionFilter(protocol=producers.transport), "", 100)


@pytest.fixture
async def key(instant):
    """The key of the user ann, on a node with the topic t that requires keys."""
    await instant.create_topic("t", 1)
    made = await Users(instant).add_key("ann")
    await Users(instant).enforce()
    return made


@pytest.fixture
async def tenant(instant):
    """The metadata of a user of the tenant acme, which has the topic acme/t and may use one connection."""
    await admin_of(instant.node.parts.broker).tenants.create_tenant(SYSTEM, "acme", {"connections": 1})
    await instant.create_topic("acme/t", 1)
    return bearer(await Users(instant).add_key("acme/bob"))


async def test_a_stream_needs_a_valid_key_and_the_right_cluster(instant, key, producers):
    await producers.prepare(instant.channel, bearer(key))
    wrong = key[:-1] + ("a" if key[-1] != "a" else "b")
    for metadata, name in [
        ([], "UNAUTHENTICATED"),
        (bearer(wrong), "UNAUTHENTICATED"),
        ([*bearer(key), ("tallymq-cluster", "other")], "OTHER_CLUSTER"),
    ]:
        assert await error_of((await producers.open(instant.channel, metadata)).read()) == name


async def test_deleting_a_key_ends_its_open_stream(instant, key, producers):
    stream = await producers.open(instant.channel, bearer(key))
    assert await outcome(stream, frame()) == "stored"
    await Users(instant).delete_key("ann", key)
    assert await error_of(stream.read()) == "UNAUTHENTICATED"


async def test_a_new_cluster_is_closed_to_a_stream_with_a_proxys_header(tmp_path, producers):
    async with running(tmp_path, instant=True, listen_http="127.0.0.1:0") as node:
        await node.create_topic("t", 1)
        assert await outcome(await producers.open(node.channel), frame()) == "stored"
        proxied = await producers.open(node.channel, [("x-forwarded-for", "192.0.2.1")])
        assert await error_of(proxied.read()) == "UNAUTHENTICATED"


async def test_a_connection_is_listed_with_its_transport_and_can_be_closed(instant, key, producers):
    stream = await producers.open(instant.channel, bearer(key))
    await outcome(stream, frame())
    (found,) = await listed(instant, producers)
    assert (found.user, found.credential) == ("ann", key.partition(":")[0])
    await instant.node.parts.core.clients.close(ConnectionFilter(address=found.address))
    with pytest.raises(grpc.aio.AioRpcError):
        await stream.read()


async def test_a_client_certificate_names_the_user(tmp_path, authority, producers):
    server, client = authority.issue("node-1"), authority.issue("ann")
    files = {"server_certificate": server.certificate, "server_key": server.key, "client_ca": server.ca}
    settings = {name: str(path) for name, path in files.items()} | {"client_certificate_required": "true"}
    credentials = grpc.ssl_channel_credentials(*(at.read_bytes() for at in (client.ca, client.key, client.certificate)))
    tls = ssl.create_default_context(cafile=client.ca)
    async with (
        running(tmp_path, instant=True, **settings) as node,
        grpc.aio.secure_channel(str(node.node.address), credentials) as channel,
    ):
        if producers.transport == "light":
            # gRPC refuses these in its handshake.
            assert await error_of((await producers.open(channel)).read()) == "TLS_REQUIRED"
            assert await error_of((await producers.open(channel, ssl=tls)).read()) == "CERTIFICATE_REQUIRED"
        tls.load_cert_chain(client.certificate, client.key)
        assert await outcome(await producers.open(channel, ssl=tls), pb.ProduceRequest()) == "MISSING_FIELD"
        assert [each.user for each in await listed(node, producers)] == ["ann"]


async def test_the_quota_counts_all_streams_of_a_grpc_connection_as_one(instant, tenant, producers):
    assert await outcome(await producers.open(instant.channel, tenant), frame("acme/t")) == "stored"
    assert await outcome(instant.messaging.Produce(metadata=tenant), frame("acme/t")) == "stored"
    async with grpc.aio.insecure_channel(str(instant.node.address), OWN_CONNECTION) as other:
        assert await outcome(await producers.open(other, tenant), frame("acme/t")) == "QUOTA_EXCEEDED"


async def test_a_stream_beyond_the_tenants_share_is_refused(instant, tenant, producers):
    await producers.prepare(instant.channel, tenant)
    streams = instant.node.parts.core.pools.by_name["Messaging.Produce"]
    with streams.hold("acme/other", streams.limit):
        assert await error_of((await producers.open(instant.channel, tenant)).read()) == "TOO_MANY_STREAMS"


async def test_a_frame_beyond_the_tenants_share_of_bytes_is_refused(instant, tenant, producers):
    stream = await producers.open(instant.channel, tenant)
    budget = instant.node.parts.core.pools.request_bytes
    with budget.hold("acme/other", budget.limit):
        assert await outcome(stream, frame("acme/t", bytes(30_000))) == "OVERLOADED"
        assert await outcome(stream, frame("acme/t")) == "stored"


async def test_the_memory_alarm_closes_the_streams_of_the_busiest_tenant(instant, tenant, producers):
    core = instant.node.parts.core
    streams = [await producers.open(instant.channel, tenant) for _ in range(SPARED_CALLS + 1)]
    await until(lambda: core.pools.by_name["Messaging.Produce"].used == len(streams))
    core.clients.shed(1)
    await until(lambda: core.pools.by_name["Messaging.Produce"].used == 0)


async def test_the_largest_frame_is_stored_and_a_larger_one_refused_by_itself(instant, producers):
    await instant.create_topic("t", 1)
    stream = await producers.open(instant.channel)
    assert await outcome(stream, frame(body=bytes(5 << 20))) == "BATCH_TOO_LARGE"
    assert await outcome(stream, frame(body=bytes(4_128_000))) == "stored"


async def test_a_drain_answers_the_frame_in_flight_and_takes_no_new_stream(instant, producers, monkeypatch):
    stream = await producers.open(instant.channel)
    core = instant.node.parts.core

    async def drain_and_fail(*_):
        core.draining.begun.set()
        await turns()
        raise TimeoutError

    monkeypatch.setattr(core.broker, "submit_publish", lambda *_: None)
    monkeypatch.setattr(core.broker, "publish", drain_and_fail)
    await stream.write(frame())
    assert (await stream.read()).correlation == 1
    assert await error_of(stream.read()) == "SHUTTING_DOWN"
    assert await error_of((await producers.open(instant.channel)).read()) == "SHUTTING_DOWN"
    await until(core.draining.idle.is_set)
