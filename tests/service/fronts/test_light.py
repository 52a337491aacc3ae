"""What only the light transport has: offers and tickets, its framing, heartbeats and its limit of connections."""

import socket
from contextlib import closing

import grpc
import pytest

from tallymq.proto import messaging_pb2 as pb
from tallymq.service.fronts.native.light import connection
from tallymq.service.fronts.native.produce import ProduceStream
from tests.service.gateway.linked import as_peer, linked
from tests.support.service.light import DATA, HEARTBEAT, LightCall, Producers, message, offer_on
from tests.support.service.running import batch, bodies, running
from tests.support.service.streams import error_of
from tests.support.waiting import until

FRAME = pb.ProduceRequest(correlation=1, publish={"batches": [batch("t", bodies("x"), 0, 1)]})


@pytest.fixture
async def producers():
    with closing(Producers("light")) as made:
        yield made


@pytest.fixture
async def stream(instant, producers):
    await instant.create_topic("t", 1)
    return await producers.open(instant.channel)


def pool(node, name):
    return node.node.parts.core.pools.by_name[name]


async def refusal_of(offer, metadata=(), **connection):
    call = await LightCall.open(offer, metadata, **connection)
    call.cancel()
    return await error_of(call.read())


async def test_a_node_offers_its_http_listener(instant):
    offer = await offer_on(instant.channel)
    assert f"http://{offer.host}:{offer.port}" == instant.node.api_url
    assert offer.grpc_port == instant.node.address.port


async def test_a_forwarded_or_proxied_stream_gets_no_offer(tmp_path):
    async with running(tmp_path, instant=True, insecure="true") as node:
        assert await offer_on(node.channel, [("tallymq-forward", "leader")]) is None
        assert await offer_on(node.channel, [("via", "1.1 proxy")]) is None


@pytest.mark.long
async def test_a_gateway_offers_nothing(tmp_path, authority):
    async with (
        running(tmp_path, instant=True, **as_peer(authority.issue("node-1"))) as node,
        linked(str(node.node.address), **as_peer(authority.issue("gateway-1", is_gateway=True))) as through,
        grpc.aio.insecure_channel(through.gateway.address) as channel,
    ):
        assert await offer_on(channel) is None


@pytest.mark.needs_linux
async def test_a_ticket_holds_only_unchanged_for_its_host_and_at_its_node(instant, tmp_path):
    offer = await offer_on(instant.channel)
    assert await refusal_of(offer, local_addr=("127.0.0.2", 0)) == "MALFORMED_REQUEST"
    for ticket in ("", "é", offer.ticket + "0"):
        assert await refusal_of(offer, {"tallymq-ticket": ticket}) == "MALFORMED_REQUEST"
    async with running(tmp_path / "namesake", instant=True) as namesake:
        assert (
            await refusal_of(await offer_on(namesake.channel), {"tallymq-ticket": offer.ticket}) == "MALFORMED_REQUEST"
        )


async def test_another_version_of_the_protocol_is_refused(instant):
    assert await refusal_of(await offer_on(instant.channel), {"Upgrade": "tallymq-light/2"}) == "MALFORMED_REQUEST"


async def test_light_connections_are_limited(instant):
    offer, connections = await offer_on(instant.channel), pool(instant, "light_connections")
    with connections.hold("", connections.limit):
        assert await refusal_of(offer) == "TOO_MANY_STREAMS"


@pytest.mark.parametrize(("head", "name"), [("00800001", "BATCH_TOO_LARGE"), ("47455420", "MALFORMED_REQUEST")])
async def test_a_wrong_head_ends_the_stream_at_once_but_after_the_earlier_replies(stream, head, name):
    stream.writer.write(message(DATA, FRAME.SerializeToString()) + bytes.fromhex(head))
    assert (await stream.read()).HasField("publish")
    assert await error_of(stream.read()) == name


async def test_an_incomplete_request_takes_what_has_arrived_from_the_budget_until_its_client_leaves(instant, stream):
    part = message(DATA, bytes(1 << 20))[:200_000]
    stream.writer.write(part)
    await until(lambda: pool(instant, "request_bytes").used == len(part))
    stream.cancel()
    await until(lambda: not any(pool(instant, each).used for each in ("request_bytes", "light_connections")))


async def test_an_incomplete_request_beyond_the_budget_ends_the_stream(instant, stream):
    budget = pool(instant, "request_bytes")
    with budget.hold("", budget.limit):
        stream.writer.write(message(DATA, bytes(1 << 20))[:200_000])
        assert await error_of(stream.read()) == "OVERLOADED"


async def test_a_heartbeat_is_answered(stream, monkeypatch):
    monkeypatch.setattr(connection, "HEARTBEAT_S", 0.01)
    stream.writer.write(message(HEARTBEAT))
    assert await stream.next_message() == (HEARTBEAT, b"")


async def test_a_silent_client_is_dropped(instant, producers, monkeypatch):
    monkeypatch.setattr(connection, "SILENT_S", 0.03)
    assert await error_of((await producers.open(instant.channel)).read()) == "lost"


async def test_a_node_that_does_not_read_sends_heartbeats_and_keeps_its_client(instant, producers, monkeypatch):
    monkeypatch.setattr(connection, "HEARTBEAT_S", 0.02)
    monkeypatch.setattr(connection, "SILENT_S", 0.3)
    await producers.prepare(instant.channel)
    # No frame is ever answered, so the stream stays at its limit.
    monkeypatch.setattr(ProduceStream, "_submit", lambda *_: None)
    stream = await producers.open(instant.channel)
    stream.writer.write(message(DATA) * 1_000 + message(DATA, bytes(1 << 20)))
    assert [await stream.next_message() for _ in range(30)] == [(HEARTBEAT, b"")] * 30


@pytest.mark.long
async def test_a_client_that_reads_no_replies_gets_backpressure_and_then_all_replies(instant, stream):
    (transport,) = next(each for each in instant.node._serving._fronts if hasattr(each, "_offers"))._open.values()
    # The kernel would take megabytes.
    transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
    stream.writer.transport.pause_reading()
    count = 3_000
    stream.writer.write(message(DATA, b"\xff" * 200) * count)
    await until(lambda: not (transport.is_reading() or transport.get_protocol()._may_write.is_set()))
    assert transport.get_write_buffer_size() < 100_000
    stream.writer.transport.resume_reading()
    assert {(await stream.read()).refusal.name for _ in range(count)} == {"MALFORMED_REQUEST"}
