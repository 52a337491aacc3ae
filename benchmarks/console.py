"""Measure the console on a cluster with much data: `python -m benchmarks.console`.

Fills three nodes with topics, transactions in doubt and dead letters, and loads each page from a node that does not
lead shard 0. Prints a Markdown table of load times and of what an open page costs the busiest node, then each violated
requirement, and exits with 1 if there is one.
"""

import argparse
import asyncio
import html
import re
import statistics
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil

from benchmarks.frames import FrameMaker
from benchmarks.load import Produce
from tallymq.cli.bench.load.pace import closed_loop
from tallymq.service.fronts.http.console.pages import NAVIGATION
from tallymq.service.fronts.http.console.visit import url
from tests.console.api import Api
from tests.support.nodes import Cluster, Node

LOAD_S_MAX, CORE_SHARE_MAX = 1.0, 0.03
REFRESH_S, PAUSE_FACTOR = 5.0, 40
"""As in console.js."""
RECORDS, BATCH, LOADS, IDLE_S = 50, 1_000, 8, 10.0
DOUBT, FAILING, GROUP = "transfers", "emails", "mailer"


def address_of(node: Node) -> str:
    return f"http://{node.host}:{node.metrics_port}"


async def prepare(node: Node, count: int) -> None:
    """Leave this many transactions in doubt on the only queue of `DOUBT`, whose leader is `node`."""
    stream, sent = Produce(node.client_address, "halves"), 0
    maker = FrameMaker(DOUBT, 0, 1, [bytes(100)] * RECORDS, "bank")

    async def one(since: float) -> None:
        nonlocal sent
        sent += RECORDS
        await stream.send(maker, since)

    await closed_loop(16, one, lambda: sent < count)
    await stream.close()


def fill(cluster: Cluster, api: Api, options: argparse.Namespace) -> None:
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda number: api.call(f"PUT /topics/topic-{number:04}"), range(options.topics - 2)))
    api.call(f"PUT /topics/{FAILING}")
    for first in range(0, options.dead_letters, BATCH):
        api.send(FAILING, *({"key": f"user-{first + each}", "body": "x" * 100} for each in range(BATCH)))
        api.bury(api.receive(FAILING, GROUP, BATCH), "TimeoutError: the mail server did not answer")
    shard = cluster.create_topic(DOUBT, 1).queue_shards[0]
    asyncio.run(prepare(cluster.node(cluster.wait_leaders()[shard]), options.transactions))


def load(address: str) -> tuple[float, str]:
    began = time.monotonic()
    with urllib.request.urlopen(address, timeout=60) as reply:
        text = reply.read().decode()
    return time.monotonic() - began, text


def pages(api: Api) -> dict[str, str]:
    """Return the address of each page by its name."""

    def link(page: str, pattern: str) -> str:
        return html.unescape(re.search(rf'href="([^"]*{pattern}[^"]*)"', load(api.address + page)[1])[1])

    letters = {"group": GROUP, "topic": FAILING}
    return {label: url(path) for path, label in NAVIGATION.items()} | {
        "Transactions, next page": link(url("transactions"), "after="),
        "Transactions, filter without a match": url("transactions", group="nobody"),
        "One transaction": link(url("transactions"), r"transaction\?id="),
        "Search for a key in all topics": url("search", q="user-99999"),
        "Topics, filtered": url("topics", q="099"),
        "One topic": url("topic", name=FAILING),
        "Messages": url("messages", topic=FAILING),
        "One group": url("group", name=GROUP),
        "Dead letters of a group": url("dead-letters", **letters),
        "Dead letters, next page": link(url("dead-letters", **letters), "after="),
        "Dead letters, filter without a match": url("dead-letters", **letters, reason="nothing"),
        "Plan of a redrive": url("dead-letters/redrive", **letters),
        "Plan of a reset": url("group/reset", name=GROUP, topic=FAILING, preview="yes", to="earliest"),
    }


def measure(cluster: Cluster, api: Api) -> list[str]:
    """Print the table, and return the violated requirements."""

    def cpu_s() -> list[float]:
        return [node.cpu_s() for node in cluster.nodes]

    before, violated = cpu_s(), []
    time.sleep(IDLE_S)
    idle = [(after - each) / IDLE_S for after, each in zip(cpu_s(), before, strict=True)]
    print("| page | median ms | slowest ms | CPU ms, all nodes | share of a core while open |\n" + "| --- " * 5 + "|")
    for name, page in pages(api).items():
        first_s, text = load(api.address + page)
        before = cpu_s()
        times = [load(api.address + page)[0] for _ in range(LOADS)]
        used = [max(a - b - rate * sum(times), 0) / LOADS for a, b, rate in zip(cpu_s(), before, idle, strict=True)]
        median_s, slowest_s = statistics.median(times), max(first_s, *times)
        share = max(used) / max(REFRESH_S, PAUSE_FACTOR * median_s) if "data-live" in text else 0
        cells = (f"{median_s * 1e3:.0f}", f"{slowest_s * 1e3:.0f}", f"{sum(used) * 1e3:.0f}", f"{share:.1%}")
        print(f"| {name} | {' | '.join(cells)} |", flush=True)
        if slowest_s >= LOAD_S_MAX or share >= CORE_SHARE_MAX:
            violated.append(f"{name}: {slowest_s:.2f} s, {share:.1%} of a core")
    print(f"\nLoad average {psutil.getloadavg()[0]:.1f} on {psutil.cpu_count()} cores.")
    return violated


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--topics", type=int, default=1_000)
    parser.add_argument("--transactions", type=int, default=1_000_000)
    parser.add_argument("--dead-letters", type=int, default=100_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster.create(Path(folder)) as cluster:
        cluster.start()
        leader = cluster.wait_leaders()[0]
        api = Api(address_of(next(node for node in cluster.nodes if node.name != leader)))
        fill(cluster, api, options)
        violated = measure(cluster, api)
    print(*violated, sep="\n")
    return int(bool(violated))


if __name__ == "__main__":
    sys.exit(main())
