"""`python -m benchmarks.scale_out`: one large cluster against the same nodes as separate clusters of three.

Both have the same processes, replicas, clients and cores, so a cluster that scaled perfectly would have a ratio of 1.
They take turns, and the nodes that wait are frozen. The large cluster gets three shards for each node, as the manual
advises, and the small ones have the defaults. Each run has a new topic: an unordered one with a queue on every shard,
or a key-ordered one with a queue for each node.
"""

import argparse
import json
import statistics
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import NamedTuple

from benchmarks.compiled import build_generator
from benchmarks.measure import limit_s, run_load
from tallymq import Tally
from tallymq._shared.cluster.shard_advice import shards_for
from tests.compatibility.releases import export
from tests.support.nodes import Cluster
from tests.support.operating import Operated
from tests.support.waiting import wait_for

SMALL_NODES = 3
WARM_UP_S = 2
CALL_S = 120
"""A first call can take longer than the default allows, while all clients connect to nodes that share two cores."""


class Shape(NamedTuple):
    """The clients of each three nodes."""

    clients: int
    callers_each: int


class Result(NamedTuple):
    """One run. Connecting ends when each caller has stored its first transaction."""

    rate: float
    nodes_cpu_us: float
    connect_s: float


SHAPES = {"many": Shape(clients=72, callers_each=1), "shared": Shape(clients=1, callers_each=384)}
KINDS = {"plain": (), "keyed": ("-keyed",), "consumed": ("-consumed",)}
"""The generator's flags for messages without a key, with a key, and with consumers that acknowledge."""


@dataclass
class Contender:
    """Nodes that are measured together, as one cluster or several. They are frozen between their runs."""

    clusters: Sequence[Cluster]
    generator: Path
    runs: int = 0

    def run(self, shape: Shape, kind: str, seconds: float) -> Result:
        """Measure once."""
        self.runs += 1
        topic = f"run-{self.runs}"
        with self._thawed():
            for cluster in self.clusters:
                create_topic(cluster, topic, is_keyed=kind == "keyed")
            nodes = [process for cluster in self.clusters for process in cluster.processes()]
            clients = shape.clients * len(nodes) // SMALL_NODES
            flags = {
                "address": " ".join(cluster.addresses for cluster in self.clusters),
                "topic": topic,
                "clients": clients,
                "in-flight": clients * shape.callers_each,
                "measure": f"{seconds}s",
                "warm-up": f"{WARM_UP_S}s",
                "timeout": f"{CALL_S}s",
            }
            options = [f"-{name}={value}" for name, value in flags.items()]
            found = run_load(topic, [str(self.generator), *options, *KINDS[kind], "scale-out"], nodes, limit_s(seconds))
        return Result(
            round(found.operations_per_s), round(sum(found.cpu_us_servers)), found.details["seconds to connect"]
        )

    def freeze(self) -> None:
        """Suspend all nodes."""
        for cluster in self.clusters:
            for node in cluster.nodes:
                node.freeze()

    @contextmanager
    def _thawed(self) -> Iterator[None]:
        for cluster in self.clusters:
            for node in cluster.nodes:
                node.thaw()
        try:
            for cluster in self.clusters:
                wait_for("even leaderships", lambda cluster=cluster: is_balanced(cluster))
            yield
        finally:
            self.freeze()


def create_topic(cluster: Cluster, topic: str, *, is_keyed: bool) -> None:
    """Create a spread topic with as many queues as the manual advises."""
    nodes = len(cluster.nodes)
    queues = nodes if is_keyed else shards_for(nodes) - 1
    with Tally(cluster.url) as tally:
        tally.admin.create_topic(topic, queues=queues, order="key" if is_keyed else None, spread=True)


def is_balanced(cluster: Cluster) -> bool:
    """Return whether the nodes lead equally many of the shards that get queues, give or take one."""
    leaders = [leader for shard, leader in cluster.leaders().items() if shard or len(cluster.nodes) == SMALL_NODES]
    counts = [leaders.count(node.name) for node in cluster.nodes]
    return sum(counts) == len(leaders) > 0 and max(counts) - min(counts) <= 1


def add_shards(cluster: Cluster, total: int) -> None:
    """Add shards, and wait until all have a leader."""
    Operated(cluster.nodes[0].folder, cluster).ask("shard", "add", "--total", str(total), "--yes")
    wait_for("the new shards", lambda: len(cluster.leaders()) == total)
    cluster.wait_leaders()


@contextmanager
def contender(clusters: int, nodes: int, generator: Path, code: Mapping[str, str]) -> Iterator[Contender]:
    """Start so many clusters of `nodes` nodes each. `code` is the environment that selects the nodes' code."""
    settings = {"balance_interval_ms": 1_000} | ({"replication_factor": 3} if nodes > SMALL_NODES else {})
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        started = [
            stack.enter_context(Cluster.create(Path(folder, str(number)), nodes, settings))
            for number in range(clusters)
        ]
        for cluster in started:
            for node in cluster.nodes:
                node.environment = code
            cluster.start()
            if nodes > SMALL_NODES:
                add_shards(cluster, shards_for(nodes))
        found = Contender(started, generator)
        found.freeze()
        yield found


@dataclass
class Row:
    """The rounds of one workload."""

    nodes: int
    shape: str
    kind: str
    large: list[Result]
    small: list[Result]

    def markdown(self) -> str:
        """Return the row of the table. Each ratio is of two neighbouring runs."""
        pairs = list(zip(self.large, self.small, strict=True))
        ratios = [large.rate / small.rate for large, small in pairs]
        cells = [
            self.nodes,
            self.shape,
            self.kind,
            f"{statistics.median(each.rate for each in self.large):,.0f}",
            f"{statistics.median(ratios):.2f}",
            ", ".join(f"{ratio:.2f}" for ratio in ratios),
            f"{statistics.median(small.nodes_cpu_us / large.nodes_cpu_us for large, small in pairs):.2f}",
            f"{statistics.median(large.connect_s / small.connect_s for large, small in pairs):.1f}",
        ]
        return f"| {' | '.join(map(str, cells))} |"


def compare(nodes: int, generator: Path, code: Mapping[str, str], given: argparse.Namespace) -> Iterator[Row]:
    """Yield a row for each workload at this size."""
    with (
        contender(1, nodes, generator, code) as large,
        contender(nodes // SMALL_NODES, SMALL_NODES, generator, code) as small,
    ):
        for kind in given.kinds:
            for shape in given.shapes:
                row = Row(nodes, shape, kind, [], [])
                for _ in range(given.rounds):
                    row.large.append(large.run(SHAPES[shape], kind, given.seconds))
                    row.small.append(small.run(SHAPES[shape], kind, given.seconds))
                    print(f"  {row.large[-1]} against {row.small[-1]}", file=sys.stderr, flush=True)
                yield row


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", choices=range(6, 31, 3), default=[6, 9, 15], help="(6 9 15)")
    parser.add_argument("--shapes", nargs="+", choices=SHAPES, default=[*SHAPES], help="(all)")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=[*KINDS], help="(all)")
    parser.add_argument("--rounds", type=int, default=3, help="(3)")
    parser.add_argument("--seconds", type=float, default=5, help="the measured time of a run (5)")
    parser.add_argument("--commit", default="", help="run the nodes and the Go library of this git commit")
    parser.add_argument("--out", type=Path, help="write each run's figures to this JSON file")
    given = parser.parse_args()
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        code = export(given.commit, Path(folder, "nodes")) if given.commit else {}
        generator = build_generator(given.commit, Path(folder, "library"))
        titles = "nodes", "clients", "messages", "transactions/s", "ratio", "in each round", "by CPU", "connecting"
        print(f"| {' | '.join(titles)} |\n|{' --- |' * len(titles)}")
        for nodes in given.nodes:
            for row in compare(nodes, generator, code, given):
                print(row.markdown(), flush=True)
                rows.append(json.dumps(asdict(row)))
    if given.out:
        lines = ",\n".join(rows)
        given.out.write_text(f'{{"run": {json.dumps(Result._fields)}, "rows": [\n{lines}\n]}}\n', encoding="utf-8")


if __name__ == "__main__":
    main()
