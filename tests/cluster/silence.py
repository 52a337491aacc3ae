"""Nodes and a gateway under each kind of silence, which stays while progress is demanded.

`unshare ... python -m tests.cluster.silence FOLDER NODES [CASE...]` prints each case's longest wait. It must run in the
namespaces of `ISOLATED`, as `test_silence.py` shows.
"""

import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from tallymq.cli.authority import Authority
from tests.cluster.progress import Progress
from tests.support.gateways import create_gateway
from tests.support.network import OUTSIDE, Network
from tests.support.nodes import Cluster
from tests.support.secure import Certificates
from tests.support.upgrades import spread_leaders

GATEWAY = "gateway"
REPLICAS = 3
SENDING_S = 15.0
"""Beyond the time at which leaders leave a cut link."""
SETTINGS = {"segment_bytes": 1 << 20, "ballast_bytes": 0, "free_bytes_min": 0}


class Case(NamedTuple):
    """A fault, and the clients that must get on under it. See `Progress` for `size` and `may_move`."""

    begin: Callable[[Network, Sequence[str]], None]
    lost: tuple[str, ...] = ()
    size: int = 3
    may_move: bool = False


def cut(network: Network, name: str, *others: str) -> None:
    network.cut(name, [network.addresses.get(other, other) for other in others])


def cut_all_around(network: Network, nodes: Sequence[str]) -> None:
    """Leave no node of five with all its links."""
    for one, other in ((0, 1), (2, 3), (4, 1)):
        cut(network, nodes[one], nodes[other])


CASES = {
    "cut-link": Case(lambda network, nodes: cut(network, nodes[0], nodes[1])),
    "one-way-cut": Case(lambda network, nodes: network.deafen(nodes[0], [nodes[1]])),
    "silent-machine": Case(lambda network, nodes: cut(network, *nodes, GATEWAY, OUTSIDE), lost=("node-1",)),
    "no-peers": Case(lambda network, nodes: cut(network, *nodes), lost=("node-1",)),
    "gateway-link": Case(lambda network, nodes: cut(network, GATEWAY, nodes[0]), may_move=True),
    # A decision needs a link between two leaders, so only transactions of one message get through.
    "no-node-has-all-links": Case(cut_all_around, size=1, may_move=True),
}


def main(folder: Path, node_count: int, cases: Sequence[str]) -> None:
    """Run cases on one cluster, in which node-1 leads shard 0 as each begins."""
    network = Network()
    names = [f"node-{number}" for number in range(1, node_count + 1)]
    settings = {**SETTINGS, "shards": node_count, "balance_interval_ms": 1_000}
    if node_count > REPLICAS:
        settings["replication_factor"] = REPLICAS
    with Cluster.create(folder, node_count, settings, hosts=[*map(network.add, names)], operator="operator") as cluster:
        host = network.add(GATEWAY)
        Authority.open(folder / "certs").issue("server", [host], days=365)
        own = Certificates(folder / "certs", "server")
        tls = {"server_certificate": own.certificate, "server_key": own.key}
        gateway = create_gateway(cluster, GATEWAY, tls, host=host)
        servers = [*cluster.nodes, gateway]
        with Cluster([gateway]):
            for server in servers:
                server.wrapper = network.wrapper(server.name)
                server.start()
            for name in cases:
                case = CASES[name]
                for server in servers:
                    server.wait_ready()
                spread_leaders(cluster)
                serving = [server for server in servers if server.name not in case.lost]
                progress = Progress(cluster, serving, size=case.size, may_move=case.may_move)
                case.begin(network, names)
                print(f"{name}: the longest wait was {progress.longest_wait_s(SENDING_S):.1f} s", flush=True)
                network.heal()


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3:])
