"""The machines and the DNS names of the scenarios. Only a process that `ISOLATED` started may use them."""

import os
import threading
from collections.abc import Iterable
from functools import cache
from pathlib import Path

from tests.support.network import Network, run
from tests.support.nodes import Cluster, Node

HOSTS = Path("/run/hosts")
_lock = threading.Lock()


@cache
def network() -> Network:
    assert os.getpid() == 1, "this level changes the network and /etc/hosts, so it needs namespaces of its own"
    made = Network()
    HOSTS.write_text("127.0.0.1 localhost\n", "utf-8")
    run("mount", "--bind", str(HOSTS), "/etc/hosts")
    return made


def add_machine() -> str:
    """Return the address of a new machine, which is also its name."""
    with _lock:
        name = f"machine-{len(network().addresses)}"
        address = network().add(name)
        network().rename(name, address)
    return address


def place(nodes: Iterable[Node]) -> None:
    """Let each node or gateway run on the machine that has its address."""
    for node in nodes:
        node.wrapper = network().wrapper(node.host)


def publish_name(name: str, nodes: Iterable[Node]) -> None:
    with _lock, HOSTS.open("a", encoding="utf-8") as hosts:
        hosts.writelines(f"{node.host} {name}\n" for node in nodes)


def create_cluster(folder: Path, dns_name: str, **options: object) -> Cluster:
    cluster = Cluster.create(folder, hosts=[add_machine() for _ in range(3)], dns_name=dns_name, **options)
    place(cluster.nodes)
    publish_name(dns_name, cluster.nodes)
    return cluster
