"""Measure how costs grow with a cluster's size: `python -m benchmarks.scale [--factors 1,10]`.

For each factor, fills three new nodes to that multiple of the usual size, and measures idling, requests, a failover and
a start. Prints a Markdown table of the nodes' CPU time, with the wall time in brackets. Only the CPU times compare on a
machine that has other work. It needs Linux.
"""

import argparse
import itertools
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path

import psutil

from benchmarks.console import address_of, load
from benchmarks.runs import NODES
from benchmarks.scale.costs import Cost, lowest, once, per_second
from benchmarks.scale.filling import CALL_S, DAY_MS, QUEUES, Filler, Size, group_name, topic_name
from tallymq import Tally
from tallymq.service.fronts.http.console.visit import url
from tests.support.nodes import Cluster, Node

Rows = Iterator[tuple[str, Cost]]

PROBE = "probe"
"""A topic with a queue on every shard."""
TAKEOVER_S = 5.0
"""A failover is measured for at least this long, to include the scans of the new leaders."""
PAGES = {
    "overview": url(""),
    "dependency map": url("map"),
    "transactions": url("transactions"),
    "topics": url("topics"),
    "one topic": url("topic", name=topic_name(0)),
    "groups": url("groups"),
    "one group": url("group", name=group_name(0)),
    "dead letters": url("dead-letters"),
    "cluster": url("cluster"),
}


def fill_and_idle(cluster: Cluster, filler: Filler, idle_s: float) -> Rows:
    filler.add_topics_and_groups()
    filler.add_messages()
    # Their checks would be counted with everything that follows.
    filler.add_transactions(check_after_ms=DAY_MS)
    yield "idle, per second", per_second(cluster.nodes, idle_s)
    yield "memory of the largest node, MB", Cost(max(node.rss_bytes() for node in cluster.nodes) / 1e6)


def unanswered(cluster: Cluster, filler: Filler, idle_s: float) -> Rows:
    """Leave as many transactions in doubt again, and let their checks become due. No producer is connected."""
    filler.add_transactions(check_after_ms=1_000)
    yield "idle with unanswered checks, per second", per_second(cluster.nodes, idle_s)


def requests(cluster: Cluster, tally: Tally) -> Rows:
    nodes, admin, names = cluster.nodes, tally.admin, (f"passing-{number}" for number in itertools.count())

    def round_trip() -> None:
        tally.publish(PROBE, b"ping")
        next(received).ack()

    def come_and_go() -> None:
        name = next(names)
        admin.create_topic(name)
        cluster.put_groups([name])
        admin.delete_group(name)
        admin.delete_topic(name)

    with tally.receive(PROBE, group=PROBE) as received:
        yield "publish and consume a message", lowest(nodes, round_trip)
    yield "create and delete a topic and a group", lowest(nodes, come_and_go)
    yield "`cluster health`", lowest(nodes, admin.cluster_health)
    yield "`cluster health`: the command's own process", health_command(cluster)
    leader = cluster.node(cluster.wait_leaders()[0])
    yield "a metrics scrape", lowest([leader], partial(load, f"{address_of(leader)}/metrics"))
    follower = next(node for node in nodes if node is not leader)
    for name, page in PAGES.items():
        yield f"console: {name}", lowest(nodes, partial(load, address_of(follower) + page))


def health_command(cluster: Cluster) -> Cost:
    def children_ms() -> float:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) * 1e3

    command = [sys.executable, "-P", "-m", "tallymq.cli", "--server", cluster.addresses, "cluster", "health"]
    before_ms, began_s = children_ms(), time.monotonic()
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    # The exit code also tells of findings, such as groups without consumers.
    if not done.stdout:
        raise RuntimeError(done.stderr)
    return Cost(children_ms() - before_ms, (time.monotonic() - began_s) * 1e3)


def restarts(cluster: Cluster, tally: Tally) -> Rows:
    """Kill the leader of shard 0. The failover's wall time ends when every shard has accepted a message."""
    node, served_ms = cluster.node(cluster.wait_leaders()[0]), list[float]()
    others = [each for each in cluster.nodes if each is not node]

    def fail_over() -> None:
        began_s = time.monotonic()
        node.kill()
        for number in range(4 * QUEUES):
            tally.publish(PROBE, b"ping", key=str(number))
        served_ms.append((time.monotonic() - began_s) * 1e3)
        time.sleep(max(began_s + TAKEOVER_S - time.monotonic(), 0))

    yield f"failover: the first {TAKEOVER_S:g} s", Cost(once(others, fail_over).value, *served_ms)
    yield "start of a killed node", once([node], partial(start, node))
    node.stop()
    yield "start of a stopped node", once([node], partial(start, node))


def start(node: Node) -> None:
    node.start()
    node.wait_ready(CALL_S)


def measure(size: Size, idle_s: float) -> Rows:
    with tempfile.TemporaryDirectory() as folder, Cluster.create(Path(folder), NODES) as cluster:
        for node in cluster.nodes:
            node.spreads_queues = False
            node.start()
        for node in cluster.nodes:
            node.wait_ready(CALL_S)
        cluster.create_topic(PROBE, QUEUES)
        with closing(Filler(cluster, size)) as filler:
            yield from fill_and_idle(cluster, filler, idle_s)
            with Tally(cluster.url, timeout_s=60) as tally:
                yield from requests(cluster, tally)
                yield from restarts(cluster, tally)
            yield from unanswered(cluster, filler, idle_s)


def cell(cost: Cost) -> str:
    value = f"{cost.value:,.{int(cost.value < 10)}f}"
    return value if cost.wall_ms is None else f"{value} ({cost.wall_ms:,.0f})"


def print_table(columns: Mapping[int, Mapping[str, Cost]]) -> None:
    first, last = columns[min(columns)], columns[max(columns)]
    print(f"| CPU ms (wall ms) | {' | '.join(f'{factor}x' for factor in columns)} | growth |")
    print("| --- " * (len(columns) + 2) + "|")
    for name in first:
        cells = " | ".join(cell(costs[name]) for costs in columns.values())
        print(f"| {name} | {cells} | {last[name].value / first[name].value:.1f} |")
    print(f"\nLoad average {psutil.getloadavg()[0]:.1f} on {psutil.cpu_count()} cores.")


def factors(text: str) -> list[int]:
    found = sorted({int(word) for word in text.split(",")})
    if found[0] < 1:
        raise ValueError(text)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.scale", description=__doc__)
    parser.add_argument("--factors", type=factors, default=[1, 10], help=f"multiples of {Size()} (1,10)")
    parser.add_argument("--idle-s", type=float, default=30.0, help="duration of each idle measurement (30)")
    options = parser.parse_args()
    if not 0 < options.idle_s <= 3_600:
        parser.error("--idle-s must be above 0, and at most 3600")
    columns: dict[int, dict[str, Cost]] = {}
    for factor in options.factors:
        for name, cost in measure(Size().times(factor), options.idle_s):
            columns.setdefault(factor, {})[name] = cost
            print(f"{factor}x, {name}: {cell(cost)}", file=sys.stderr, flush=True)
    print_table(columns)


if __name__ == "__main__":
    main()
