"""The scenarios for a client that cannot reach the leaders, so that a gateway or a node forwards its calls."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

import grpc

from tallymq.admin import Grant
from tallymq.cli.authority import Authority
from tallymq.proto import broker_pb2_grpc, messaging_pb2, messaging_pb2_grpc
from tests.conformance.network.load import KEYS
from tests.conformance.network.machines import BALANCER, heal, network
from tests.conformance.network.silent_nodes import Site, gateways_of, site_of
from tests.conformance.production.secure import OPERATOR
from tests.conformance.program import Transaction
from tests.conformance.rig import Rig, expect, scenario
from tests.support.haproxy import haproxy
from tests.support.nodes import Node
from tests.support.ports import free_port
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import DEADLINE_S

PAUSE_S_MAX = 10
"""The time limit of each call, and of each delivery."""
OUTAGE_S = 15
CONNECTIONS_MAX = 20


@scenario("node-failures-and-network-partitions")
def the_gateway_loses_one_leader(rig: Rig) -> str:
    with site_of(rig) as site, gateways_of(site) as (gateways, name):
        hide_leaders(site)
        return cut_in_each_setup(site, gateways, name, lost=[site.nodes[1]])


@scenario("node-failures-and-network-partitions")
def the_gateway_loses_all_nodes(rig: Rig) -> str:
    with site_of(rig) as site, gateways_of(site) as (gateways, name):
        hide_leaders(site)
        return cut_in_each_setup(site, gateways, name, lost=site.nodes)


@scenario("node-failures-and-network-partitions")
def the_forwarding_node_loses_the_leader(rig: Rig) -> str:
    with site_of(rig) as site:
        *followers, leader = site.nodes
        network().hide(leader.host, leader.client_port)
        # A leader with a cut link hands its shards over, so each setup must get them back.
        return cut_in_each_setup(site, followers, site.address, lost=[leader], prepare=lambda: site.lead_all(leader))


@scenario("node-failures-and-network-partitions")
def the_gateway_of_a_mere_consumer_loses_one_leader(rig: Rig) -> str:
    """The client sends nothing that could fail, and the other shard goes on delivering."""
    with site_of(rig) as site, gateways_of(site) as ((used, spare), _), spare.channel() as channel:
        rig.broker.admin.add_grants(OPERATOR, Grant.of_role("producer", "topic", rig.broker.incoming))
        hide_leaders(site)
        rig.broker.stub = broker_pb2_grpc.BrokerStub(channel)

        def deliver(prefix: str) -> None:
            labels = [f"{prefix}-{number}" for number in range(KEYS)]
            rig.broker.send_together(labels)
            rig.handle_until("each message", lambda: set(rig.database.effects()) >= set(labels), Transaction.apply)

        with TcpProxy(used.client_address) as balancer:
            site.start(node=balancer.address, fail_fast=False)
            deliver("before")
            network().cut(used.host, [site.nodes[1].host])
            balancer.lead_to(used.client_address, spare.client_address)
            began_s = time.monotonic()
            deliver("after")
            pause_s = time.monotonic() - began_s
            assert pause_s <= PAUSE_S_MAX, f"the last message has arrived after {pause_s:.1f} s"
            rig.stop()
    return f"longest delivery {pause_s:.1f} s"


@scenario("node-failures-and-network-partitions")
def a_gateway_behind_a_proxy_that_balances_each_stream_is_cut_off(rig: Rig) -> str:
    """The proxy checks only the port, so it goes on choosing that gateway for every other stream and call."""
    with site_of(rig) as site, gateways_of(site) as (gateways, _):
        used, spare = gateways
        hide_leaders(site)
        pauses = []
        for fault, lost in {"one leader": [site.nodes[1]], "all nodes": site.nodes}.items():
            # All streams must begin on the gateway that will be cut off.
            network().hide(spare.host, spare.client_port)
            with stream_balancer(site, gateways) as address:
                site.start(node=address, timeout_ms=PAUSE_S_MAX * 1_000, fail_fast=False)
                site.load.run_each_key()
                network().cut(used.host, [node.host for node in lost])
                heal(spare)
                pauses.append(f"{fault}: {site.load.run_each_key(PAUSE_S_MAX)}")
                rig.stop()
            heal(used)
            wait_for_links(site, used)
    return "; ".join(pauses)


@scenario("node-failures-and-network-partitions")
def a_client_opens_few_connections_while_no_gateway_has_a_leader(rig: Rig) -> str:
    """Two nodes of three are dead, so another server would be no better."""
    with site_of(rig) as site, gateways_of(site) as (gateways, _):
        hide_leaders(site)
        with TcpProxy(*(gateway.client_address for gateway in gateways)) as balancer:
            # Without a leader, Python gives up after a sixth of the timeout.
            site.start(node=balancer.address, timeout_ms=600_000)
            site.load.run_each_key()
            before = balancer.accepted
            for node in site.nodes[:2]:
                node.kill()
            send = rig.program.call("send", topic=rig.broker.outgoing, key="waiting", label="waiting")
            end_s = time.monotonic() + OUTAGE_S
            rig.wait_for("the outage to end", lambda: time.monotonic() > end_s)
            opened = balancer.accepted - before
            assert opened <= CONNECTIONS_MAX, f"the client has opened {opened} connections in {OUTAGE_S} s"
            site.nodes[0].start()
            expect("the outcome of the send", send.outcome(), "committed")
            site.load.run_each_key()
            rig.stop()
    return f"{opened} new connections in {OUTAGE_S} s"


def hide_leaders(site: Site) -> None:
    """Let the first two nodes lead a shard each, and keep the client from reaching any node."""
    for shard, node in enumerate(site.nodes[:2]):
        site.rig.broker.admin.transfer_shard(shard, node.name)
    for node in site.nodes:
        network().hide(node.host, node.client_port)


@contextmanager
def stream_balancer(site: Site, gateways: Sequence[Node]) -> Iterator[str]:
    """Run HAProxy in HTTP/2 mode, and yield its address."""
    folder = site.account.secure.folder
    _, certificate, key = Authority.open(folder / "certs").issue("proxy", [BALANCER], days=2)
    chain = folder / "proxy-chain.pem"
    chain.write_bytes(certificate.read_bytes() + key.read_bytes())
    port = free_port()
    lines = [
        "listen grpc",
        "mode http",
        "balance roundrobin",
        "timeout connect 500ms",
        "timeout client 1h",
        "timeout server 1h",
        "option abortonclose",
        "option redispatch 1",
        f"bind {BALANCER}:{port} ssl crt {chain} alpn h2",
        f"default-server ssl crt {chain} ca-file {folder}/certs/ca.pem alpn h2 check inter 500ms fall 2 rise 1",
        *(f"server {gateway.name} {gateway.client_address} no-check-ssl" for gateway in gateways),
    ]
    with haproxy(folder, "\n".join(lines) + "\n", port):
        yield f"{BALANCER}:{port}"


def cut_in_each_setup(
    site: Site, servers: Sequence[Node], name: str, lost: Sequence[Node], prepare: Callable[[], None] = lambda: None
) -> str:
    """Cut the client's server off from the `lost` nodes: with a list of both servers, their name, and a balancer."""
    used, spare = servers
    pauses = []
    with TcpProxy(used.client_address) as balancer:
        setups = {"list": f"{used.client_address},{spare.client_address}", "name": name, "balancer": balancer.address}
        for setup, address in setups.items():
            prepare()
            # The client must begin on the server that will be cut off.
            network().hide(spare.host, spare.client_port)
            site.start(node=address, timeout_ms=PAUSE_S_MAX * 1_000, fail_fast=False)
            site.load.run_each_key()
            network().cut(used.host, [node.host for node in lost])
            heal(spare)
            if setup == "balancer":
                balancer.lead_to(used.client_address, spare.client_address)
            try:
                pauses.append(f"{setup}: {site.load.run_each_key(PAUSE_S_MAX)}")
            except (AssertionError, TimeoutError) as error:
                raise AssertionError("; ".join([*pauses, f"{setup}: {error}"])) from error
            site.rig.stop()
            heal(used)
            wait_for_links(site, used)
    return "; ".join(pauses)


def wait_for_links(site: Site, server: Node) -> None:
    def is_linked() -> bool:
        with server.channel() as channel, suppress(grpc.RpcError):
            route = messaging_pb2_grpc.MessagingStub(channel).Route(messaging_pb2.RouteRequest(), timeout=DEADLINE_S)
            return all(shard.leader for shard in route.shards) and not any(node.disconnected for node in route.nodes)
        return False

    site.rig.wait_for(f"{server.name} to reach all nodes again", is_linked)
