"""What gRPC holds for a client: replies that it does not read, and the buffers of its open calls."""

import asyncio
import sys
from contextlib import suppress

import grpc
import pytest
from h2.connection import H2Connection
from h2.events import PingAckReceived

from tallymq.proto import admin_pb2, broker_pb2, messaging_pb2
from tallymq.proto.admin_pb2_grpc import AdminStub
from tallymq.proto.broker_pb2_grpc import BrokerStub
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tallymq.service.core.clients.registry import SPARED_CALLS
from tallymq.service.core.shares import memory
from tallymq.service.fronts.native.produce import ProduceStream
from tests.support.service.running import SECONDS
from tests.support.service.streams import error_of
from tests.support.waiting import until

BODY = bytes(1 << 20)


async def send(server, stub, tenant):
    await stub.Send(broker_pb2.SendRequest(messages=[{"topic": f"{tenant}/t", "body": BODY}]), **server.options(tenant))


def read_of(tenant):
    return broker_pb2.BroadcastRequest(topic=f"{tenant}/t", start_at_earliest=True)


async def unread_calls(server, tenant, count):
    """Start broadcast reads whose replies the client does not take."""
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.http2.bdp_probe", 0)]
    channel = await server.stack.enter_async_context(grpc.aio.insecure_channel(server.address, options))
    read = channel.unary_stream("/tallymq.v1.Broker/Read")
    return [read(read_of(tenant).SerializeToString(), **server.options(tenant)) for _ in range(count)]


@pytest.mark.long
async def test_a_tenant_that_reads_no_replies_gets_no_more_messages_but_can_acknowledge(node_server):
    server, pool = node_server, node_server.core.pools.reply_bytes
    channel, acme = await server.channel(), server.options("acme")
    stub, native = BrokerStub(channel), MessagingStub(channel)
    for tenant in ("acme", "bolt"):
        await send(server, stub, tenant)
    receive = broker_pb2.ReceiveRequest(topic="acme/t", consumer_group="acme/g", wait_ms=10_000)
    (message,) = (await stub.Receive(receive, **acme)).messages
    await until(lambda: pool.used == 0)
    pool.limit = 64 << 20
    with pool.hold("acme/other", pool.limit - (5 << 19)):
        unread = await unread_calls(server, "acme", 4)
        await until(lambda: pool.rejections == 2 and sum(each.done() for each in unread) == 2)
        assert pool.limit - len(BODY) < pool.used <= pool.limit
        fetch = messaging_pb2.FetchRequest(topic="acme/t", consumer_group="acme/g", consumer=1)
        for call in (
            stub.Receive(receive, **acme),
            native.Fetch(fetch, **acme),
            native.Read(messaging_pb2.ReadRequest(topic="acme/t", start_at_earliest=True), **acme),
            AdminStub(channel).Browse(admin_pb2.BrowseRequest(topic="acme/t"), **acme),
        ):
            assert await error_of(call) == "OVERLOADED"
        await stub.Ack(broker_pb2.AckRequest(receipts=[message.receipt]), **acme)
        assert (await stub.Read(read_of("bolt"), **server.options("bolt"))).messages
        receive = broker_pb2.ReceiveRequest(topic="bolt/t", consumer_group="bolt/g", wait_ms=10_000)
        assert (await stub.Receive(receive, **server.options("bolt"))).messages
        first, second = (each for each in unread if not each.done())
        assert len(await first.read()) > len(BODY)
        second.cancel()
    await until(lambda: pool.used == 0)


@pytest.mark.long
async def test_growth_under_the_alarm_closes_the_connections_of_the_tenant_with_most_calls(
    node_server, gateway_server, monkeypatch
):
    servers, threshold = (node_server, gateway_server), node_server.http.node.node.parts.memory.threshold_bytes
    await send(node_server, BrokerStub(await node_server.channel()), "acme")
    shed, kept = [], []
    for server in servers:
        for tenant, count, streams in (("acme", 1, shed), ("bolt", 1, kept), ("admin", 3, kept)):
            stub = MessagingStub(await server.channel())
            streams += [stub.Produce(**server.options(tenant)) for _ in range(SPARED_CALLS + count)]
        # Calls count until their replies are sent.
        shed += await unread_calls(server, "acme", 1)
        pools = server.core.pools
        await until(lambda pools=pools: pools.by_name["Messaging.Produce"].used == 3 * SPARED_CALLS + 5)
        await until(lambda pools=pools: pools.reply_bytes.used)
    monkeypatch.setattr(memory, "used_bytes", lambda: int(threshold * 1.1))
    await until(lambda: not any(server.core.pools.reply_bytes.used for server in servers))
    for server in servers:
        await until(lambda pools=server.core.pools: pools.by_name["Messaging.Produce"].used == len(kept) // 2)
        # The tenant may connect again, and consume.
        assert (await BrokerStub(await server.channel()).Read(read_of("acme"), **server.options("acme"))).messages
    assert await shed[0].code() == grpc.StatusCode.UNAVAILABLE
    assert not any(each.done() for each in kept)
    for each in shed + kept:
        each.cancel()
    await until(lambda: not any(server.core.clients._calls for server in servers))


async def send_partly(server, size):
    """Open a connection, and send all but the last byte of a frame. Return once the server has received that."""
    reader, writer = await asyncio.open_connection(*server.address.split(":"))
    server.stack.callback(writer.close)
    headers = {":method": "POST", ":scheme": "http", ":authority": "x", ":path": "/tallymq.v1.Messaging/Produce"}
    headers |= {"content-type": "application/grpc", "te": "trailers"} | server.headers("admin")
    http2 = H2Connection()
    http2.initiate_connection()
    http2.send_headers(1, list(headers.items()))
    http2.send_data(1, size.to_bytes(5) + bytes(size - 1))
    http2.ping(bytes(8))
    writer.write(http2.data_to_send())
    while not any(isinstance(each, PingAckReceived) for each in http2.receive_data(await reader.readexactly(1))):
        pass
    return reader


@pytest.mark.long
async def test_growth_under_the_alarm_brings_partly_sent_messages_within_the_byte_budget(
    node_server, gateway_server, monkeypatch
):
    servers, parts = (node_server, gateway_server), node_server.http.node.node.parts
    await send(gateway_server, BrokerStub(await gateway_server.channel()), "acme")
    links = set(parts.core.clients.links)
    monkeypatch.setattr(memory, "DIVISOR", parts.core.pools.request_bytes.limit // 20_000)

    async def grow(part, streams, closed):
        pools = [server.core.pools.by_name["Messaging.Produce"] for server in servers]
        await until(lambda: all(pool.used == streams for pool in pools))
        monkeypatch.setattr(memory, "used_bytes", lambda: int(parts.memory.threshold_bytes * part))
        for reader in closed:
            with suppress(ConnectionResetError):
                await reader.read()
        await until(lambda: all(pool.used == streams - len(closed) // 2 for pool in pools))

    async with asyncio.timeout(SECONDS):
        old = [await send_partly(server, 16_000) for server in servers]
        await grow(1.01, 1, [])
        for server in servers:
            await until(lambda server=server: server.core.clients._sent_before_alarm)
            await server.core.clients._sent_before_alarm
        large = [await send_partly(server, 15_000) for server in servers]
        small = [await send_partly(server, 6_000) for server in servers]
        await grow(1.1, 3, large)
        await grow(1.2, 2, old)
    assert not any(reader.at_eof() for reader in small)
    assert parts.core.clients.links == links


async def test_an_idle_produce_stream_does_not_keep_its_last_frame(node_server, producers, monkeypatch):
    stream = await producers.open(await node_server.channel(), node_server.options("acme")["metadata"])
    frames, take = [], ProduceStream._take
    monkeypatch.setattr(ProduceStream, "_take", lambda self, raw: (frames.append(raw), take(self, raw)))
    await stream.write(messaging_pb2.ProduceRequest(correlation=1))
    await stream.read()
    frames.append(bytes(100))
    counts = [sys.getrefcount(each) for each in frames]
    assert counts[0] == counts[1]
    stream.cancel()
