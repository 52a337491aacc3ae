"""The scenarios for a node, a gateway or a link that goes silent. The client has one DNS name for all servers."""

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

import psutil
import psycopg
from xxhash import xxh64_hexdigest

from tallymq.admin import Grant
from tallymq.cli.authority import Authority
from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.conformance.broker import QUEUES
from tests.conformance.network.load import Load
from tests.conformance.network.machines import BALANCER, add_machine, create_cluster, network, place, publish_name
from tests.conformance.production.secure import OPERATOR, Account, secured
from tests.conformance.rig import Rig, scenario
from tests.support import contract
from tests.support.gateways import create_gateway
from tests.support.network import OUTSIDE
from tests.support.nodes import Cluster, Node
from tests.support.waiting import DEADLINE_S

HOLD_S = 20
IDLE_S = 12
DEFAULTS = {"lease_ms": 30_000, "check_after_ms": 6_000, "timeout_ms": None}
"""The libraries' own defaults, since the pauses depend on them."""


@dataclass
class Site:
    """A secure cluster with a machine for each node, and the load of its one client."""

    rig: Rig
    account: Account
    address: str
    load: Load

    @property
    def nodes(self) -> list[Node]:
        return self.account.secure.cluster.nodes

    def start(self, **changed: object) -> None:
        settings = self.account.settings() | DEFAULTS | {"node": self.address} | changed
        self.rig.start(**{name: value for name, value in settings.items() if value is not None})

    def connections(self) -> list:
        """Return the client's connections to other machines."""
        process = psutil.Process(self.rig.program.pid)
        found = [each for part in (process, *process.children(recursive=True)) for each in part.net_connections("tcp")]
        return [each for each in found if each.status == psutil.CONN_ESTABLISHED and OUTSIDE in each.laddr.ip]

    def most_used(self, servers: Sequence[Node]) -> Node:
        # Java reports IPv4 addresses in the form of IPv6.
        counts = Counter(each.raddr.ip.removeprefix("::ffff:") for each in self.connections())
        return max(servers, key=lambda server: counts[server.host])

    def lead_all(self, node: Node) -> None:
        for shard in range(QUEUES):
            self.rig.broker.admin.transfer_shard(shard, node.name)

    def start_on_leader(self) -> Node:
        """Start the client, and let the node that it uses lead all shards, which is the worst case."""
        self.start()
        self.load.run(1)
        node = self.most_used(self.nodes)
        self.lead_all(node)
        self.load.run(2)
        return node

    def cut_off(self, server: Node, *, from_clients: bool, from_nodes: bool) -> None:
        addresses = [node.host for node in self.nodes if node is not server] if from_nodes else []
        network().cut(server.host, [*addresses, OUTSIDE] if from_clients else addresses)


@contextmanager
def site_of(rig: Rig, **settings: object) -> Iterator[Site]:
    name = f"{rig.broker.group}.test"
    rig.bypasses_database_link = True
    with secured(rig, settings, partial(create_cluster, dns_name=name)) as account:
        rig.broker.admin.add_grants(rig.broker.group, Grant.of_role("producer", "topic", rig.broker.incoming))
        yield Site(rig, account, f"{name}:{account.secure.cluster.nodes[0].client_port}", Load(rig))


@contextmanager
def gateways_of(site: Site) -> Iterator[tuple[list[Node], str]]:
    """Run two gateways, and yield them with the one address that stands for both."""
    name = f"gateways.{site.rig.broker.group}.test"
    secure = site.account.secure
    port = site.nodes[0].client_port
    gateways = []
    for number in (1, 2):
        host = add_machine()
        gateway = create_gateway(secure.cluster, f"gateway-{number}", {"listen": f"{host}:{port}"}, host=host)
        gateway.client_port = port
        Authority.open(secure.folder / "certs").issue(gateway.name, [host, name, BALANCER], days=2, is_gateway=True)
        gateways.append(gateway)
    place(gateways)
    publish_name(name, gateways)
    with Cluster(gateways):
        for gateway in gateways:
            gateway.start()
        for gateway in gateways:
            gateway.wait_ready()
        yield gateways, f"{name}:{port}"
        if site.rig.is_serving:
            site.rig.stop()


@scenario("node-failures-and-network-partitions")
def the_leader_vanishes(rig: Rig) -> str:
    with site_of(rig) as site:
        site.cut_off(site.start_on_leader(), from_clients=True, from_nodes=True)
        return site.load.run(HOLD_S)


@scenario("node-failures-and-network-partitions")
def the_leader_answers_but_has_lost_its_peers(rig: Rig) -> str:
    with site_of(rig) as site:
        site.cut_off(site.start_on_leader(), from_clients=False, from_nodes=True)
        return site.load.run(HOLD_S)


@scenario("node-failures-and-network-partitions")
def only_the_clients_lose_the_leader(rig: Rig) -> str:
    with site_of(rig) as site:
        site.cut_off(site.start_on_leader(), from_clients=True, from_nodes=False)
        return site.load.run(HOLD_S)


@scenario("node-failures-and-network-partitions")
def the_link_between_two_leaders_is_cut(rig: Rig) -> str:
    with site_of(rig, balance_interval_ms=5_000) as site:
        near = site.start_on_leader()
        far = next(node for node in site.nodes if node is not near)
        rig.broker.admin.transfer_shard(QUEUES - 1, far.name)
        site.load.run(1)
        network().cut(near.host, [far.host])
        return site.load.run(HOLD_S)


@scenario("node-failures-and-network-partitions")
def a_nat_forgets_the_idle_connections(rig: Rig) -> str:
    with site_of(rig) as site:
        site.start_on_leader()
        idle_end_s = time.monotonic() + IDLE_S
        rig.wait_for("the connections to be idle", lambda: time.monotonic() > idle_end_s)
        ports = [each.laddr.port for each in site.connections()]
        for node in site.nodes:
            network().cut(node.host, [OUTSIDE], ports)
        return site.load.run(HOLD_S)


@scenario("node-failures-and-network-partitions")
def a_client_starts_while_the_first_address_is_gone(rig: Rig) -> str:
    with site_of(rig) as site:
        first, second, _ = site.nodes
        site.lead_all(second)
        site.cut_off(first, from_clients=True, from_nodes=True)
        rig.program.launch()
        began_s = time.monotonic()
        site.start()
        start_s = time.monotonic() - began_s
        return f"start {start_s:.1f} s, {site.load.run(HOLD_S / 2)}"


@scenario("node-failures-and-network-partitions", database="postgresql")
def the_node_of_an_idle_checker_vanishes(rig: Rig) -> str:
    return lose_the_node_of_an_idle_checker(rig, from_clients=True)


@scenario("node-failures-and-network-partitions", database="postgresql")
def the_node_of_an_idle_checker_loses_its_peers(rig: Rig) -> str:
    """Its heartbeats go on."""
    return lose_the_node_of_an_idle_checker(rig, from_clients=False)


def lose_the_node_of_an_idle_checker(rig: Rig, *, from_clients: bool) -> str:
    """The client makes no call that could fail. The half message is that of another instance, which has died."""
    broker = rig.broker
    # A client may leave a half message alone unless that names the client's database.
    with psycopg.connect(rig.database.url) as connection:
        name_and_server = connection.execute(contract.NAMING["identify"]).fetchone()
    database = "".join(xxh64_hexdigest(part.encode()) for part in name_and_server)

    def wait_for_a_check(key: str, stub: broker_pb2_grpc.BrokerStub) -> None:
        request = broker_pb2.PrepareTransactionRequest(producer_group=broker.group, check_after_ms=1_000)
        request.database = database
        request.messages.add(topic=broker.outgoing, key=key, body=b"{}")
        transaction_id = stub.Prepare(request, timeout=DEADLINE_S).id
        rig.wait_for(
            "a fence row", lambda: rig.database.run(f"SELECT 1 FROM tallymq_txn WHERE txn_id = '{transaction_id}'")
        )

    with site_of(rig) as site:
        rig.broker.admin.add_grants(OPERATOR, site.account.grants)
        site.start(topic="")
        wait_for_a_check("before", rig.broker.stub)
        lost = site.most_used(site.nodes)
        site.lead_all(lost)
        wait_for_a_check("after the transfer", rig.broker.stub)
        site.cut_off(lost, from_clients=from_clients, from_nodes=True)
        began_s = time.monotonic()
        with next(node for node in site.nodes if node is not lost).channel() as channel:
            wait_for_a_check("after the loss", broker_pb2_grpc.BrokerStub(channel))
        return f"first check answered after {time.monotonic() - began_s:.1f} s"


@scenario("node-failures-and-network-partitions")
def a_gateway_vanishes(rig: Rig) -> str:
    with site_of(rig) as site, gateways_of(site) as (gateways, address):
        site.start(node=address)
        site.load.run(2)
        site.cut_off(site.most_used(gateways), from_clients=True, from_nodes=True)
        return site.load.run(HOLD_S)
