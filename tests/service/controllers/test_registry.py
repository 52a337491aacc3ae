"""The node registry records nodes and their addresses without endangering a rolling upgrade."""

from pathlib import Path

import pytest

from tallymq.proto import admin_pb2
from tallymq.service.config.addresses import reached_at
from tallymq.service.config.loading import load
from tallymq.txn.model import commands
from tallymq.txn.queries import lookup
from tests.support.service.bootstrapped import MEMBERS, until, view
from tests.support.service.running import SECONDS, Running, running


async def test_bootstrap_members_are_registered_with_their_addresses(leader: Running) -> None:
    listed = await leader.admin.ListNodes(admin_pb2.ListNodesRequest(), timeout=SECONDS)
    assert [(node.node, node.client_address, node.peer_address) for node in listed.nodes] == [
        (f"node-{number}", f"127.0.0.1:7{number}70", f"127.0.0.1:7{number}71") for number in (1, 2, 3)
    ]
    await until(lambda: {peer.node for peer in leader.host.peers} == {"node-1", "node-2", "node-3"})


async def test_an_advertised_address_is_registered(leader: Running) -> None:
    advertised = leader.host.advertised

    def known(name: str) -> tuple[str, str]:
        found = lookup.node(view(leader), name)
        return found.client_address, f"{found.peer_host}:{found.peer_port}"

    advertised["node-1"] = ("127.0.0.1:7170", "127.0.0.1:7171")
    advertised["node-2"] = ("node-2.example.org:7270", "10.0.0.2:7299")
    leader.node.parts.nodes.registry.wake()
    await until(lambda: known("node-2") == ("node-2.example.org:7270", "10.0.0.2:7299"))
    assert {peer.node: peer.port for peer in leader.host.peers}["node-2"] == 7299
    before = leader.host.digest()
    registry = leader.node.parts.nodes.registry
    for wrong in (
        ("node-1:7370", "10.0.0.3:7371"), ("10.0.0.3:7370", "node-2.example.org:7371"), ("x:0", "x:1"), ("x", "y"),
        ("0.0.0.0:7370", "10.0.0.3:7371"), ("b nk:7370", "10.0.0.3:7371"), ("", "10.0.0.3:7371"),
    ):  # fmt: skip
        advertised["node-3"] = wrong
        await registry._register()
        assert leader.host.digest() == before, wrong
    advertised["node-1"] = ("10.0.0.1:7170", "10.0.0.1:7171")
    await registry._register()
    before = leader.host.digest()
    advertised["node-3"] = ("127.0.0.1:7379", "127.0.0.1:7379")
    await registry._register()
    assert leader.host.digest() == before, "the loopback of another machine is no place"
    advertised["node-9"] = ("10.0.0.9:1", "10.0.0.9:2")
    await registry._register()
    assert leader.host.digest() == before, "who is no member is not made one"


async def test_a_standalone_node_keeps_no_registry(instant: Running) -> None:
    await instant.create_topic()
    assert lookup.nodes(view(instant)) == []


async def test_bootstrap_members_are_registered_with_their_zones(tmp_path: Path) -> None:
    members = ",".join(f"{member}/{zone}" for member, zone in zip(MEMBERS.split(","), "aab", strict=True))
    async with running(tmp_path, instant=True, members=members) as node:
        node.host.connected |= {"node-2", "node-3"}
        await until(lambda: len(lookup.nodes(view(node))) == 3)
        listed = await node.admin.ListNodes(admin_pb2.ListNodesRequest(), timeout=SECONDS)
        assert [each.zone for each in listed.nodes] == ["a", "a", "b"]
        # An entry written by a node with different settings.
        wrong = commands.PutNode("node-2", "127.0.0.1:7299", "127.0.0.1", 7298, "z")
        await node.host.shards[0].propose(wrong)
        await until(lambda: lookup.node(view(node), "node-2").zone == "a")
        assert lookup.node(view(node), "node-2").client_address == "127.0.0.1:7299"


@pytest.mark.parametrize(
    ("options", "client", "peer"),
    [
        ({}, "127.0.0.1:7170", "127.0.0.1:7171"),
        ({"listen": "127.0.0.1:9", "listen_peers": "127.0.0.1:8"}, "127.0.0.1:9", "127.0.0.1:8"),
        ({"listen": "10.0.0.1:9", "listen_peers": "10.0.0.1:8"}, "127.0.0.1:7170", "127.0.0.1:7171"),
        ({"advertise": "one.example.org:9"}, "one.example.org:9", "127.0.0.1:7171"),
        ({"joins": "true", "listen": "10.0.0.1:9", "listen_peers": "10.0.0.1:8"}, "10.0.0.1:9", "10.0.0.1:8"),
        ({"joins": "true", "listen": "0.0.0.0:9", "listen_peers": "10.0.0.1:0"}, "", ""),
    ],
)
def test_a_node_advertises_its_addresses(options: dict[str, str], client: str, peer: str) -> None:
    plain = {"listen": "127.0.0.1:7170", "listen_peers": "127.0.0.1:7171", "members": MEMBERS, "insecure": "true"}
    assert reached_at(load(None, {}, plain | options)) == (client, peer)
