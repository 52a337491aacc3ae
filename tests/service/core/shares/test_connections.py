"""Listing and closing the connections of clients."""

import asyncio
import re
import socket
from contextlib import ExitStack

import grpc
import pytest

from tallymq import AsyncTally, TallyError
from tallymq.proto import admin_pb2, broker_pb2, messaging_pb2
from tallymq.proto.admin_pb2_grpc import AdminStub
from tallymq.proto.broker_pb2_grpc import BrokerStub
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.clients import sockets
from tallymq.service.core.clients.registry import Clients, ConnectionFilter
from tallymq.service.core.shares.pool import Shares
from tallymq.service.features.mqtt.front.reasons import Reason
from tests.service.features.mqtt.raw import Raw
from tests.support.waiting import until


async def connected(server, caller):
    channel = await server.channel()
    await MessagingStub(channel).Route(messaging_pb2.RouteRequest(), **server.options(caller))
    return channel


def client(server, caller):
    return AsyncTally(f"tally://{server.address}", credential=server.keys[caller])


@pytest.mark.long
async def test_the_connections_of_all_servers_and_protocols_are_listed_and_closed(node_server, gateway_server):
    node, gateway = node_server, gateway_server
    request = broker_pb2.ReceiveRequest(topic="acme/t", consumer_group="acme/g", wait_ms=50_000)
    poll = BrokerStub(await connected(gateway, "acme")).Receive(request, **gateway.options("acme"))
    device = await (await Raw.open(node.mqtt_port)).connect("sensor", key=node.keys["acme"].split(":"))
    await gateway.http.ok("GET /v1/topics", headers=gateway.headers("acme"))
    neighbour = await connected(node, "bolt")
    await until(lambda: gateway.core.pools.by_name["Broker.Receive"].used == 1)
    async with client(node, "admin") as tally:
        found = await tally.admin.list_connections(tenant="acme")
        assert {(each.server, each.protocol, each.user, each.client_id) for each in found.connections} == {
            ("gateway-1", "grpc", "acme/app", None),
            ("gateway-1", "http", "acme/app", None),
            ("node-1", "mqtt", "acme/app", "sensor"),
        }
        assert (found.has_more, found.missing_servers) == (False, ())
        stub, paged = AdminStub(await node.channel()), []
        page = admin_pb2.ListConnectionsRequest(tenant="acme", limit=1)
        while page.after or not paged:
            reply = await stub.ListConnections(page, **node.options("admin"))
            paged += [each.address for each in reply.connections]
            page.after = reply.next
        assert paged == [each.address for each in found.connections]

        with pytest.raises(TallyError, match="one of server, address"):
            await tally.admin.close_connections()
        assert (await tally.admin.close_connections(user="acme/app")).count == 3
        assert await device.ending() == Reason.ADMINISTRATIVE_ACTION
        device.close()
        assert await poll.code() == grpc.StatusCode.UNAVAILABLE
        assert not (await tally.admin.list_connections(tenant="acme")).connections
        (record,) = await tally.admin.list_audit_records(action="close_connections")
        assert (record.user, record.detail, record.result) == ("admin", 'user="acme/app"', "OK")
        assert (await tally.admin.list_connections(server="gateway-9")).missing_servers == ("gateway-9",)
    async with client(node, "acme") as tally:
        assert {each.user for each in (await tally.admin.list_connections()).connections} == {"acme/app"}
        # This spares its own connection, and cannot reach another tenant's.
        assert (await tally.admin.close_connections(address="127.0.0.1")).count == 0
    assert neighbour.get_state() == grpc.ChannelConnectivity.READY


@pytest.mark.long
async def test_the_console_lists_and_closes_a_connection(node_server):
    http, admin = node_server.http, node_server.headers("admin")
    device = await (await Raw.open(node_server.mqtt_port)).connect("<b>", key=node_server.keys["acme"].split(":"))
    page = (await http.send("GET /console/connections?protocol=mqtt", headers=admin)).body.decode()
    assert "mqtt &lt;b&gt;" in page
    assert "/console/connections/close?server=node-1&amp;address=127.0.0.1" in page
    prompt = (await http.send("GET /console/connections/close?protocol=mqtt", headers=admin)).body.decode()
    form = dict(re.findall(r'type="hidden" name="(\w+)" value="(.*?)"', prompt))
    cookie = {"Cookie": f"tallymq_{http.port}_csrf={form['csrf']}"}
    reply = await http.send("POST /console/connections/close", data=form, headers=admin | cookie, allow_redirects=False)
    assert reply.status == 303
    assert await device.ending() == Reason.ADMINISTRATIVE_ACTION
    device.close()


@pytest.mark.long
async def test_a_crowded_grpc_port_loses_silent_connections_and_those_of_the_busiest_tenant(
    node_server, gateway_server
):
    clients = node_server.core.clients
    (listener,) = clients.grpc_limits
    await node_server.http.node.channel.close()
    for caller in ("bolt", "admin", "acme", "acme"):
        await connected(node_server, caller)
    # An idle gRPC channel notices late that it was closed, so look at the server's sockets.
    await until(lambda: len(sockets.scan([listener])) == 5)
    kept = sockets.scan([listener]).keys()
    for _ in range(2):
        await connected(node_server, "acme")
    reader, writer = await asyncio.open_connection("127.0.0.1", listener.port)
    await reader.read(1)
    # With the gateway's link there are 8, of which 5 may stay.
    clients.grpc_limits[listener] = 6
    await clients.sweep()
    await clients.sweep()
    await reader.read()
    writer.close()
    await until(lambda: sockets.scan([listener]).keys() == kept)
    assert len(clients.links) == 1


@pytest.fixture
def accept():
    """Return a function that connects to a new listener, and returns the two ends."""
    with ExitStack() as stack:

        def connect(host, port=0):
            with socket.create_server((host, port)) as listening:
                client = stack.enter_context(socket.create_connection(listening.getsockname()))
                return client, stack.enter_context(listening.accept()[0])

        yield connect


@pytest.mark.needs_linux
async def test_a_sweep_spares_another_listener_that_has_the_same_port_on_another_host(accept):
    silent, accepted = accept("127.0.0.1")
    port = accepted.getsockname()[1]
    peer, other = accept("127.0.0.2", port)
    clients = Clients("node-1", Shares(1))
    clients.grpc_limits[sockets.listener_at("localhost", port)] = 1
    await clients.sweep()
    await clients.sweep()
    assert silent.recv(1) == b""
    other.sendall(b"x")
    assert peer.recv(1) == b"x"
    assert sockets.listener_at("::", port).has_accepted("::ffff:127.0.0.1", port)


async def test_connections_from_one_source_port_to_two_listeners_are_told_apart(accept):
    client, accepted = accept("127.0.0.1")
    clients, address, closed = Clients("node-1", Shares(1)), sockets.address_text(*client.getsockname()), []
    clients.grpc_limits[sockets.listener_at(*accepted.getsockname())] = 10
    clients.add(address, "mqtt", Principal("acme/app"), lambda: closed.append("mqtt"))
    clients.add(address, "grpc", Principal("bolt/app"), None)
    assert await clients.close(ConnectionFilter(tenant="acme")) == 1
    assert closed == ["mqtt"]
    assert [each.user for each in await clients.find(ConnectionFilter(), "", 10)] == ["bolt/app"]


async def test_a_tenant_gives_up_an_eighth_of_a_grpc_port_only_to_another_tenant(monkeypatch):
    clients, listener = Clients("node-1", Shares(1)), sockets.listener_at("127.0.0.1", 1)
    clients.grpc_limits[listener], found, kept = 1_000, {}, []
    monkeypatch.setattr(sockets, "scan", lambda _, closing: {each: listener for each in found if each not in closing})
    for names in (["admin"] + ["acme/app"] * 989, ["bolt/app"]):
        for name in names:
            found[address := f"127.0.0.1:{len(found)}"] = listener
            clients.add(address, "grpc", Principal(name), None)
        await clients.sweep()
        kept.append(len(await clients.find(ConnectionFilter(tenant="acme"), "", 1_000)))
    assert kept == [989, 873]
