"""Real gateways as child processes. A gateway is a `Node`: start, wait_ready, kill, stop and restart it alike."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.support.forks import run_cli
from tests.support.nodes import Cluster, Node, as_toml, serving
from tests.support.secure import Certificates


def create_gateway(
    cluster: Cluster,
    name: str = "gateway-1",
    settings: Mapping[str, object] | None = None,
    servers: str = "",
    host: str = "127.0.0.1",
) -> Node:
    """Configure a gateway of `cluster` without starting it. `servers` defaults to the addresses of all nodes.

    It gets a certificate if the nodes have theirs, and the same rules for clients. A setting of None is left out.
    """
    root, first = cluster.nodes[0].folder.parent, cluster.nodes[0]
    gateway = Node(name, root / name, host=host, certificates=first.certificates, spreads_queues=False)
    gateway.folder.mkdir()
    values: dict[str, object] = {
        "gateway": True,
        "node": name,
        "upstream": servers or cluster.addresses,
        "listen": gateway.client_address,
        "listen_metrics": f"{gateway.host}:{gateway.metrics_port}",
    }
    if (root / "certs").is_dir():
        own = gateway_certificate(root / "certs", name)
        values |= {"peer_certificate": own.certificate, "peer_key": own.key, "peer_ca": own.ca}
        if first.certificates is not None:
            values |= serving(own) | {"peer_ca_key": None}
    lines = [
        f"{key} = {as_toml(value)}\n" for key, value in {**values, **(settings or {})}.items() if value is not None
    ]
    (gateway.folder / "node.toml").write_text("".join(lines), encoding="utf-8")
    return gateway


def gateway_certificate(folder: Path, name: str) -> Certificates:
    """Issue a gateway certificate with `tallymq certs`."""
    run_cli("certs", "--gateway", "--out", folder, name).check_returncode()
    return Certificates(folder, name)


@contextmanager
def running_gateways(
    cluster: Cluster, count: int = 1, settings: Mapping[str, object] | None = None
) -> Iterator[list[Node]]:
    """Start gateways of a running cluster, wait until they are ready, and kill them at the end."""
    gateways = [create_gateway(cluster, f"gateway-{number}", settings) for number in range(1, count + 1)]
    with Cluster(gateways):
        for gateway in gateways:
            gateway.start()
        for gateway in gateways:
            gateway.wait_ready()
        yield gateways
