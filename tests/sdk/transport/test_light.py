"""The client moves its produce stream to the light transport where it may, and otherwise stays on gRPC."""

import asyncio
import logging
import os
import random
import socket
import stat
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import pytest

from tallymq import AsyncTally, Tls
from tallymq._produce import move
from tallymq._transport import http2, keepalive, light
from tallymq._transport.channel import MESSAGING, Channels
from tallymq.proto import messaging_pb2
from tallymq.service.core.clients.registry import ConnectionFilter
from tallymq.service.fronts.native.light import connection
from tallymq.service.fronts.native.offers import Offers
from tallymq.service.fronts.native.produce import ProduceStream
from tests.service.core.identity.support import Users
from tests.support.certificates import Authority
from tests.support.sdk.channels import protocol_of
from tests.support.sdk.processes import in_forked_child
from tests.support.service.consuming import visible
from tests.support.service.running import SECONDS, running
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import until

TOPIC = "transfers"


@pytest.fixture(autouse=True)
def without_delay(monkeypatch):
    monkeypatch.setattr(move, "DELAY_S", 0)


@pytest.fixture
async def node(tmp_path):
    async with running(tmp_path, instant=True) as started:
        await started.create_topic(TOPIC, 1)
        yield started


def client(node, address="", **options):
    return AsyncTally(f"tally://{address or node.node.address}", timeout_s=SECONDS, **options)


def used(node, pool):
    return node.node.parts.core.pools.by_name[pool].used


def light_transport(node):
    """Return the node's end of its only light connection."""
    (transport,) = next(each for each in node.node._serving._fronts if hasattr(each, "_offers"))._open.values()
    return transport


async def moved(node):
    await until(lambda: used(node, "light_connections") == used(node, "Messaging.Produce") == 1)


@asynccontextmanager
async def moved_client(node, **options):
    async with client(node, **options) as tally:
        await tally.publish(TOPIC, "first")
        await moved(node)
        yield tally


def offer_port(monkeypatch, port):
    make = Offers.make

    def changed(*arguments):
        offer = make(*arguments)
        offer.port = port
        return offer

    monkeypatch.setattr(Offers, "make", changed)


async def test_a_client_moves_with_no_option_and_closes_its_connection_at_the_end(node):
    async with moved_client(node) as tally:
        await tally.publish(TOPIC, "second")
        assert {each.protocol for each in (await tally.admin.list_connections()).connections} == {"grpc", "light"}
    await until(lambda: not used(node, "light_connections"))
    assert await visible(node) == ["first", "second"]


async def test_a_busy_client_moves_and_keeps_the_order_of_its_messages(node):
    texts, sent = [], []
    async with client(node) as tally, asyncio.timeout(SECONDS):
        while len(texts) < 20 or (used(node, "light_connections"), used(node, "Messaging.Produce")) != (1, 1):
            texts.append(str(len(texts)))
            sent.append(asyncio.ensure_future(tally.publish(TOPIC, texts[-1], key="k")))
            await asyncio.sleep(0.001)
        receipts = await asyncio.gather(*sent)
    assert [each.offset for each in receipts] == list(range(len(texts)))


async def test_a_frame_without_a_reply_does_not_hold_up_other_frames_for_the_move(node, monkeypatch):
    monkeypatch.setattr(move, "PAUSE_S", 0.01)
    monkeypatch.setattr(move, "DELAY_S", 0.2)
    await node.create_topic("stuck", 1)
    submit = ProduceStream._submit

    def submit_unless_stuck(stream, request, *others):
        if request.publish.batches[0].header.topic != "stuck":
            submit(stream, request, *others)

    monkeypatch.setattr(ProduceStream, "_submit", submit_unless_stuck)
    async with client(node) as tally:
        stuck = asyncio.ensure_future(tally.publish("stuck", "x"))
        await tally.publish(TOPIC, "first")
        await until(lambda: used(node, "light_connections"))
        await tally.publish(TOPIC, "second")
        assert not stuck.done()
        monkeypatch.undo()
        await node.node.parts.core.clients.close(ConnectionFilter(protocol="grpc"))
        await stuck


async def test_a_client_behind_a_proxy_does_not_go_around_it(node, monkeypatch):
    verdicts = []
    monkeypatch.setattr(http2, "is_direct", lambda *given: verdicts.append(light.is_direct(*given)) or verdicts[-1])
    with TcpProxy(str(node.node.address)) as proxy:
        async with client(node, proxy.address) as tally:
            await tally.publish(TOPIC, "first")
            await until(lambda: verdicts)
    assert verdicts == [False]


@pytest.mark.parametrize(
    ("host", "local", "remote", "is_direct"),
    [
        ("10.0.0.1", 5000, ("10.0.0.1", 7070), True),
        ("0.0.0.0", 5000, ("10.0.0.1", 7070), True),
        ("::", 5000, ("fe80::1%eth0", 7070, 0, 2), True),
        ("0.0.0.0", 5000, ("::1", 7070, 0, 0), False),
        ("127.0.0.1", 5000, ("10.0.0.1", 7070), False),
        ("0.0.0.0", 5001, ("10.0.0.1", 7070), False),
        ("0.0.0.0", 5000, ("10.0.0.1", 443), False),
    ],
)
def test_a_node_is_reached_directly_if_it_sees_the_clients_ports(host, local, remote, is_direct):
    offer = messaging_pb2.LightOffer(host=host, port=7072, grpc_port=7070, client_port=5000)
    ends = SimpleNamespace(get_extra_info={"sockname": ("10.0.0.9", local), "peername": remote}.get)
    assert light.is_direct(offer, ends) is is_direct


async def test_a_silent_port_delays_no_send(node, monkeypatch):
    monkeypatch.setattr(http2, "CONNECT_TIMEOUT_S", 10 * SECONDS)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.setblocking(False)
        offer_port(monkeypatch, silent.getsockname()[1])
        async with client(node) as tally:
            await tally.publish(TOPIC, "first")
            accepted, _ = await asyncio.wait_for(asyncio.get_running_loop().sock_accept(silent), SECONDS)
            with accepted:
                await tally.publish(TOPIC, "second")
    assert await visible(node) == ["first", "second"]


async def test_a_refused_upgrade_is_tried_again(node, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "tallymq")
    monkeypatch.setattr(move, "RETRY_S", 0.05)
    connections = node.node.parts.core.pools.by_name["light_connections"]
    async with client(node) as tally:
        with connections.hold("", connections.limit):
            await tally.publish(TOPIC, "first")
            await until(lambda: "uses gRPC: the answer was b'HTTP/1.1 429" in caplog.text)
        await moved(node)


async def test_a_connection_that_falls_silent_is_left_and_its_frame_stored_once(node, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "tallymq")
    with TcpProxy(node.node.api_url.removeprefix("http://")) as path:
        offer_port(monkeypatch, path.port)
        async with moved_client(node) as tally:
            monkeypatch.setattr(light, "PROBE_S", 0.01)
            monkeypatch.setattr(keepalive, "PROBE_AFTER_S", 0.05)
            path.mute()
            await tally.publish(TOPIC, "second")
    assert "uses gRPC: no answer on the light transport" in caplog.text
    assert await visible(node) == ["first", "second"]


async def test_an_idle_client_keeps_its_connection_by_heartbeats(node, monkeypatch):
    monkeypatch.setattr(keepalive, "PING_AFTER_S", 0.01)
    monkeypatch.setattr(keepalive, "PING_TIMEOUT_STEPS", 1_000)
    monkeypatch.setattr(keepalive, "DOUBT_STEPS", 999)
    monkeypatch.setattr(connection, "HEARTBEAT_S", 0.001)
    async with moved_client(node):
        received = []
        served = light_transport(node).get_protocol()
        take = served.data_received
        monkeypatch.setattr(served, "data_received", lambda data: (received.append(data), take(data)))
        await until(lambda: len(received) >= 3)
    assert set(received) == {bytes.fromhex("02000000")}


async def test_the_light_connection_ends_with_its_grpc_connection_and_returns_with_the_next(node):
    async with moved_client(node) as tally:
        first = light_transport(node)
        await node.node.parts.core.clients.close(ConnectionFilter(protocol="grpc"))
        await until(first.is_closing)
        await tally.publish(TOPIC, "second")
        await moved(node)


@pytest.mark.needs_fork
async def test_a_forked_child_drops_the_light_connection(node):
    channels = Channels(None)
    channel = channels.of(str(node.node.address))
    async with channel.stream(MESSAGING + "Produce", messaging_pb2.ProduceReply) as stream:
        await stream.write(b"")
        await channel.open_light((await stream.read()).light, lambda: False)
    (opened,) = protocol_of(channel).light_connections

    def drop_the_socket():
        channels.abandon()
        assert not stat.S_ISSOCK(os.fstat(opened.socket.descriptor).st_mode)

    assert in_forked_child(drop_the_socket) == 0
    channels.close()
    await until(lambda: not used(node, "light_connections"))


async def test_a_key_is_rotated_under_a_light_stream(node, tmp_path):
    users, file = Users(node), tmp_path / "key"
    old, new = await users.add_key("ann"), await users.add_key("ann")
    await users.enforce()
    file.write_text(old)
    async with moved_client(node, credential_file=file) as tally:
        first = light_transport(node)
        file.write_text(new)
        await users.delete_key("ann", old)
        await until(first.is_closing)
        await tally.publish(TOPIC, "second")
        await moved(node)
        (found,) = await node.node.parts.core.clients.find(ConnectionFilter(protocol="light"), "", 10)
    assert found.credential == new.partition(":")[0]


@pytest.mark.long
async def test_a_client_moves_with_mutual_tls_and_sends_the_largest_message(tmp_path):
    authority = Authority(tmp_path / "authority")
    server, own = authority.issue("node-1"), authority.issue("ann")
    files = {"server_certificate": server.certificate, "server_key": server.key, "client_ca": server.ca}
    settings = {name: str(path) for name, path in files.items()} | {"client_certificate_required": "true"}
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(running(tmp_path, instant=True, **settings))
        address = f"localhost:{node.node.address.port}"
        tally = await stack.enter_async_context(client(node, address, tls=Tls(own.ca, own.certificate, own.key)))
        await tally.admin.create_topic(TOPIC, queues=1)
        await tally.publish(TOPIC, "first")
        await moved(node)
        transport = light_transport(node)
        await tally.publish(TOPIC, random.Random(1).randbytes(4_000_000))
        assert not transport.is_closing()
