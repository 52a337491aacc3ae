"""`python -m benchmarks.transfers.topics`: one database transaction that publishes to one topic, or to three.

It measures a lone caller's median time and the rate of 16 callers, with half messages, in alternating rounds. The
topics are key-ordered and have no consumer. Independent half messages are `independent_halves` in Python and Go. In
Java and Node.js they are separate publishes, and the other rows with three topics use `publishAll`.

A cell has the median, and in brackets each round. An interrupted benchmark reports the runs that it has made.
"""

import argparse
import itertools
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from benchmarks.transfers.job import Run, Shape
from benchmarks.transfers.pairs import Bench, send
from benchmarks.transfers.programs import JAVA, LIBRARIES, WARM_UP_SHARES, Programs
from benchmarks.transfers.rounds import make_parser, median_cell, print_head, print_row, ratio_cell
from tallymq import Tally
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

FIRST = "orders"
APART = (FIRST, "apart-1", "apart-2")
BESIDE = (FIRST, "beside-1", "beside-2")
ONE_TOPIC = "one topic"
WAYS = {
    ONE_TOPIC: Run((FIRST,), seconds=0),
    "three topics": Run(APART, seconds=0),
    "three, independent": Run(APART, seconds=0, is_independent=True),
    "three on one shard": Run(BESIDE, seconds=0),
    "both": Run(BESIDE, seconds=0, is_independent=True),
}
LONE = 1
MANY = Shape.callers
LEAD_IN_SHARE = 0.15
"""The untimed start of each run, as a share of its length. It reopens connections that were closed for being idle."""


class Comparison:
    """Starts the servers and each library's sender, and measures them."""

    def __init__(self, stack: ExitStack, given: argparse.Namespace) -> None:
        self._given = given
        self._cluster = stack.enter_context(Cluster.create(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        bench = Bench(stack, self._cluster)
        self._admin = stack.enter_context(Tally(self._cluster.url)).admin
        self._create_topics()
        self._senders = {LIBRARIES[key]: start_sender(bench, key) for key in dict.fromkeys(given.only)}
        self._sent = 0
        self._p50_ms: dict[tuple[str, str], list[float]] = defaultdict(list)
        self._rates: dict[tuple[str, str], list[float]] = defaultdict(list)
        self._nodes_ms: dict[tuple[str, str], list[float]] = defaultdict(list)

    def warm_up(self) -> None:
        for library, way in itertools.product(self._senders, WAYS.values()):
            self._send(library, replace(way, seconds=self._given.warm_up * WARM_UP_SHARES[library] / len(WAYS)))
            self._wait_for_messages()

    def run_round(self) -> None:
        for library, callers, way in itertools.product(self._senders, (LONE, MANY), WAYS):
            # A median needs less time than a rate.
            seconds = self._given.seconds / 2 if callers == LONE else self._given.seconds
            run = replace(WAYS[way], seconds=seconds, callers=callers)
            self._send(library, replace(run, seconds=seconds * LEAD_IN_SHARE))
            cpu_before_s = self._nodes_cpu_s()
            began = time.perf_counter()
            taken = self._send(library, run)
            rate = len(taken) / (time.perf_counter() - began)
            p50_ms = 1000 * statistics.median(taken)
            if callers == LONE:
                self._p50_ms[library, way].append(p50_ms)
            else:
                self._rates[library, way].append(rate)
                self._nodes_ms[library, way].append(1000 * (self._nodes_cpu_s() - cpu_before_s) / len(taken))
            print(f"{library}, {way}, callers {callers}: {rate:.0f}/s, p50 {p50_ms:.1f} ms", file=sys.stderr)
            self._wait_for_messages()

    def report(self) -> None:
        rates = f"transactions/s of {MANY} callers"
        print_head(["library", "publishes to", "a lone caller's p50, ms", rates, "to one topic", "nodes, CPU ms"])
        for key in itertools.product(self._senders, WAYS):
            ratio = ratio_cell(self._rates[key], self._rates[key[0], ONE_TOPIC])
            p50 = median_cell(self._p50_ms[key], digits=1)
            print_row([*key, p50, median_cell(self._rates[key]), ratio, median_cell(self._nodes_ms[key], digits=1)])

    def _create_topics(self) -> None:
        for topic in APART:
            self._admin.create_topic(topic, order="key")
        for topic in BESIDE[1:]:
            self._admin.create_topic(topic, order="key", beside=FIRST)
        for topics, expected in ((APART, len(APART)), (BESIDE, 1)):
            shards = {queue.shard for topic in topics for queue in self._admin.describe_topic(topic).queues}
            if len(shards) != expected:
                raise RuntimeError(f"{', '.join(topics)} are on {len(shards)} shards instead of {expected}")

    def _send(self, library: str, run: Run) -> list[float]:
        taken = send(self._senders[library], run)
        self._sent += len(taken) * len(run.topics)
        return taken

    def _wait_for_messages(self) -> None:
        """Wait for the last decisions, which would slow the next run. A lost or doubled message ends the benchmark."""

        def stored() -> int:
            return sum(self._admin.describe_topic(topic).messages for topic in {*APART, *BESIDE})

        wait_for(f"{self._sent} messages in the topics", lambda: stored() == self._sent)

    def _nodes_cpu_s(self) -> float:
        return sum(node.cpu_s() for node in self._cluster.nodes)


def start_sender(bench: Bench, key: str) -> subprocess.Popen[str]:
    # The programs name their service after the job's topic, and Java's also declares it.
    job = replace(bench.job, topic=key)
    if LIBRARIES[key] == JAVA:
        sender, _ = Programs().java(job, "bank.Topics", is_ordered=True)
    else:
        sender, _ = Programs().pair(LIBRARIES[key], job, is_ordered=True)
    return bench.start(sender)[0]


def main() -> None:
    parser = make_parser(__doc__, seconds=2.0, warm_up_s=45.0)
    parser.add_argument("--only", nargs="+", choices=LIBRARIES, default=[*LIBRARIES], help="the libraries (all)")
    given = parser.parse_args()
    with ExitStack() as stack:
        comparison = Comparison(stack, given)
        stack.callback(comparison.report)
        comparison.warm_up()
        for _ in range(given.rounds):
            comparison.run_round()


if __name__ == "__main__":
    main()
