"""Three real nodes whose advertised client addresses lead nowhere, behind a round-robin proxy."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tallymq.proto import messaging_pb2, messaging_pb2_grpc
from tests.support.nodes import CALL_S, Cluster, Node
from tests.support.ports import free_port
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_for


@dataclass
class Hidden:
    """`ports` are the advertised ones, by node. They refuse connections unless a test puts something there."""

    cluster: Cluster
    proxy: TcpProxy
    ports: dict[str, int]

    @property
    def url(self) -> str:
        """The URL of the proxy."""
        return f"tally://{self.proxy.address}"

    @contextmanager
    def advertising(self, what: str, target: str = "") -> Iterator[dict[str, TcpProxy]]:
        """Make the advertised addresses "refusing", "silent", lead to their "own" nodes, or to the "other" `target`.

        Yields the proxies at those addresses, by node.
        """
        proxies = {}
        with ExitStack() as stack:
            for name, port in self.ports.items():
                if what == "silent":
                    stack.enter_context(socket.create_server(("127.0.0.1", port)))
                elif what != "refusing":
                    own = self.cluster.node(name).client_address
                    proxies[name] = stack.enter_context(TcpProxy(own if what == "own" else target, port=port))
            yield proxies

    def follower(self) -> Node:
        """Return a node that does not lead shard 0."""
        leader = self.cluster.wait_leaders()[0]
        return next(node for node in self.cluster.nodes if node.name != leader)


@contextmanager
def hidden_cluster(folder: Path) -> Iterator[Hidden]:
    """Start the nodes and the proxy."""
    with Cluster.create(folder, settings={"check_after_ms": 1_000, "orphan_after_ms": 500}) as cluster:
        ports = {node.name: free_port() for node in cluster.nodes}
        for node in cluster.nodes:
            node.environment = {"TALLYMQ_ADVERTISE": f"127.0.0.1:{ports[node.name]}"}
        cluster.start()
        for node in cluster.nodes:
            wait_for("the advertised addresses", lambda node=node: _advertised_ports(node) == ports)
        with TcpProxy(*(node.client_address for node in cluster.nodes)) as proxy:
            yield Hidden(cluster, proxy, ports)


def _advertised_ports(node: Node) -> dict[str, int]:
    with node.channel() as channel:
        route = messaging_pb2_grpc.MessagingStub(channel).Route(messaging_pb2.RouteRequest(), timeout=CALL_S)
    return {each.node: int(each.client_address.rpartition(":")[2]) for each in route.nodes}
