"""`python -m benchmarks.growth`: grows a busy cluster from three nodes to nine by the runbook.

An unordered and a key-ordered topic, both created with the defaults, get transactions from 16 Go clients each. After
each step it prints the busiest node's share of all nodes' CPU time. A failed call ends it.
"""

import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from benchmarks.compiled import BUILD, build_go
from benchmarks.scale_out import create_topic
from tests.support.nodes import Cluster
from tests.support.operating import Operated, operating

NODES = 9
CLIENTS = 16
BALANCE_MS = 1_000
SETTLE_S = 5
MEASURED_S = 15


@contextmanager
def load(addresses: str, topic: str, *flags: str) -> Iterator[None]:
    """Send transactions until the block ends. Raises RuntimeError if a call has failed."""
    options = [f"-address={addresses}", f"-topic={topic}", f"-clients={CLIENTS}", f"-in-flight={CLIENTS}", *flags]
    with subprocess.Popen([build_go("library/load", BUILD), *options, "-warm-up=24h", "scale-out"]) as process:
        try:
            yield
            if process.poll() is not None:
                raise RuntimeError(f"the load on {topic} has failed")
        finally:
            process.kill()


def report(step: str, cluster: Cluster) -> None:
    """Print a row of the table."""
    cluster.wait_balanced()
    time.sleep(SETTLE_S)
    before = [node.cpu_s() for node in cluster.nodes]
    time.sleep(MEASURED_S)
    used = [node.cpu_s() - earlier for node, earlier in zip(cluster.nodes, before, strict=True)]
    print(f"| {step} | {max(used) / sum(used):.0%} | {1 / len(used):.0%} |", flush=True)


def add_nodes(operator: Operated, names: Sequence[str]) -> None:
    """Add these nodes, one after another."""
    for name in names:
        operation, joining = operator.begin("add", name)
        node = operator.machine(name, joining)
        node.environment = {"TALLYMQ_BALANCE_INTERVAL_MS": str(BALANCE_MS)}
        operator.cluster.nodes.append(node)
        node.start()
        operator.wait(operation)


def grow(operator: Operated) -> None:
    """Follow the runbook under load."""
    cluster, first_addresses = operator.cluster, operator.cluster.addresses
    operator.ask("topic", "create", "clicks")
    operator.ask("topic", "create", "orders", "--order", "key")
    with load(first_addresses, "clicks"):
        with load(first_addresses, "orders", "-keyed"):
            report("three nodes", cluster)
            operator.ask("shard", "set-replication-factor", "3", "--yes")
            add_nodes(operator, [f"node-{number}" for number in range(4, NODES + 1)])
            report("nine nodes", cluster)
            operator.ask("cluster", "rebalance", "--yes")
            report("`tallymq cluster rebalance`", cluster)
        create_topic(cluster, "orders-2", is_keyed=True)
        with load(first_addresses, "orders-2", "-keyed"):
            report("a new key-ordered topic", cluster)


def main() -> None:
    print("| after | the busiest node's share | an even share |\n| --- | --- | --- |")
    with (
        tempfile.TemporaryDirectory() as folder,
        operating(Path(folder), balance_interval_ms=BALANCE_MS, spreads_queues=False) as operator,
    ):
        grow(operator)


if __name__ == "__main__":
    main()
