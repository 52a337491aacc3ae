"""`python -m benchmarks.transfers.libraries`: transfers with half messages from 16 callers, in alternating rounds.

Each library has a sender and a receiver, which stay up for all rounds. Java is examples/java, and `starter` is
examples/spring with RocketMQ's starter. A JVM has a heap of 256 MB. `table` is the polled outbox table, in Python.
A run ends when its last transfer has been credited. With `--relay`, each library also sends by one INSERT, in the way
that its guide shows, and `tallymq relay` publishes the rows.

A cell has the median, and in brackets each round. An interrupted benchmark reports the runs that it has made.
"""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks.transfers.delay import Delay
from benchmarks.transfers.job import ACCOUNTS, Job, Shape
from benchmarks.transfers.pairs import PARTS, RATE, Bench, Load, Pair
from benchmarks.transfers.programs import LIBRARIES, PYTHON, STARTER, WARM_UP_SHARES, Programs, resolve_commit
from benchmarks.transfers.rounds import make_parser, median_cell, positive, print_head, print_row, ratio_cell
from benchmarks.transfers.sender import relay
from tests.support.nodes import Cluster
from tests.support.ports import free_port

TABLES = {"polled table": Shape(), "polled table, groups": Shape(batch=100)}
ONE_KEY = 1
"""The number of payees in a run on a busy key."""
RELAY_GROUP = "relayed"
"""The service of the sender in Go, whose rows belong to a producer group."""


@dataclass
class Client:
    """A row of the results. `before` has the library of the earlier commit."""

    name: str
    pair: Pair
    warm_up_share: float
    runs: dict[Load, list[dict[str, float]]]
    before: Client | None = None

    def rates(self, load: Load) -> list[float]:
        return [run[RATE] for run in self.runs[load]]


def title(load: Load) -> str:
    """Return the heading of the rates under a load."""
    key = " on one key" if load.payees == ONE_KEY else ""
    callers = "" if load.callers == Shape.callers else f" from {load.callers}"
    return f"{RATE}{key}{callers}"


def relayed(library: str) -> str:
    """Return the name of the row in which a library sends through the relay."""
    return f"{library}, relay"


class Comparison:
    """Starts the servers and the clients that the options ask for, and measures them."""

    def __init__(self, stack: ExitStack, given: argparse.Namespace) -> None:
        self._given = given
        self._cluster = stack.enter_context(Cluster.create(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        self._name_servers = listen_for_remoting(self._cluster) if "starter" in given.only else []
        self._bench = Bench(stack, self._cluster)
        self._job = self._bench.job
        self._delay = Delay(stack, self._bench.postgres, given.delay_ms) if given.delay_ms else None
        self._delays_ms: list[float] = []
        self._others: dict[str, int] = {}
        if self._delay:
            print(f"On the idle machine, the proxy adds {self._delay.measure_ms():.2f} ms to a round trip.\n")
            self._others = {"proxy": self._delay.pid}
            source = self._delay.url(self._job.source)
            self._job = replace(self._job, source=source, target=self._delay.url(self._job.target))
        if given.relay:
            self._others |= stack.enter_context(
                relay(replace(self._job, shape=Shape(mode="relay")), "--group", RELAY_GROUP)
            )
        self._many_keys = [Load(ACCOUNTS, callers) for callers in given.callers]
        self._one_key = [Load(ONE_KEY, callers) for callers in given.callers if given.key_order]
        self._clients = [client for key in given.only for client in self._start(key)]

    def warm_up(self) -> None:
        for client in self._clients:
            until = time.monotonic() + client.warm_up_share * self._given.warm_up
            while time.monotonic() < until:
                self._bench.run(client.pair, self._given.seconds, self._many_keys[-1], self._others)
            # A run of each kind shows how long the warm sender may send in the first round.
            for load in client.runs:
                if load not in client.pair.sending_shares:
                    self._bench.run(client.pair, self._given.seconds, load, self._others)
            print(f"{client.name} is warm", file=sys.stderr)

    def run_round(self, number: int) -> None:
        """Run each client once. Every other round is in reverse, so that a drift favours none."""
        clients = self._clients[::-1] if number % 2 else self._clients
        for load in (*self._many_keys, *self._one_key):
            seconds = self._given.seconds / 2 if load.payees == ONE_KEY else self._given.seconds
            for client in (client for client in clients if load in client.runs):
                with ExitStack() as probing:
                    delays_ms = self._delay.probe(probing) if self._delay else []
                    run = self._bench.run(client.pair, seconds, load, self._others)
                client.runs[load].append(run)
                self._delays_ms += delays_ms
                print(f"{client.name}: {run[RATE]:.0f} {title(load)}", file=sys.stderr)

    def report(self) -> None:
        """Print a table for each load that was measured."""
        for load in (*self._many_keys, *self._one_key):
            if clients := [client for client in self._clients if client.runs.get(load)]:
                self._print_table(clients, load)
        if len(self._delays_ms) > 1:
            low, median, high = statistics.quantiles(self._delays_ms, n=4)
            print(f"During the runs, the proxy adds {median:.2f} ms (quartiles {low:.2f} and {high:.2f}).")

    def _print_table(self, clients: list[Client], load: Load) -> None:
        parts = (*PARTS, *self._others)
        reference = next((client for client in clients if client.name == PYTHON), clients[0])
        compared = [f"to {self._given.before}"] if self._given.before else []
        print_head(["client", title(load), f"to {reference.name}", *compared, *(f"{part}, CPU ms" for part in parts)])
        for client in clients:
            rates = client.rates(load)
            cells = [client.name, median_cell(rates), ratio_cell(rates, reference.rates(load))]
            if compared:
                cells.append(ratio_cell(rates, client.before.rates(load)) if client.before else "")
            costs = [statistics.median(run[part] for run in client.runs[load]) for part in parts]
            print_row([*cells, *(f"{cost:.2f}" for cost in costs)])
        print()

    def _start(self, key: str) -> Iterator[Client]:
        if key == "table":
            for name, shape in TABLES.items():
                sending, receiving = Programs().pair(PYTHON, replace(self._job, url="", shape=shape), is_ordered=False)
                (sender,) = self._bench.start(sending)
                runs = {load: [] for load in self._many_keys}
                yield Client(name, Pair("none", sender, receiving), warm_up_share=0.0, runs=runs)
        elif key == "starter":
            job = self._with_topic("transfers")
            processes = self._bench.start(*Programs().starter(job, self._name_servers))
            yield self._connected(STARTER, STARTER, Pair(job.topic, *processes))
        else:
            before = self._library(key, self._given.before) if self._given.before else None
            if before:
                yield before
            yield replace(self._library(key, commit=""), before=before)
            if self._given.relay:
                yield self._relayed(key)

    def _library(self, key: str, commit: str) -> Client:
        library = LIBRARIES[key]
        job = self._with_topic(f"{key}-{commit}" if commit else key)
        processes = self._bench.start(*Programs(commit).pair(library, job, is_ordered=self._given.key_order))
        return self._connected(f"{library} at {commit}" if commit else library, library, Pair(job.topic, *processes))

    def _relayed(self, key: str) -> Client:
        library = LIBRARIES[key]
        job = replace(self._with_topic(f"{key}-relay"), shape=Shape(mode="relay"))
        processes = self._bench.start(*Programs().pair(library, job, is_ordered=self._given.key_order))
        return self._connected(relayed(library), library, Pair(job.topic, *processes))

    def _with_topic(self, topic: str) -> Job:
        self._cluster.create_topic(topic, order="key" if self._given.key_order else None, spread=self._given.spread)
        return replace(self._job, topic=topic)

    def _connected(self, name: str, library: str, pair: Pair) -> Client:
        self._bench.connect(pair)
        runs = {load: [] for load in (*self._many_keys, *self._one_key)}
        return Client(name, pair, WARM_UP_SHARES[library], runs)


def listen_for_remoting(cluster: Cluster) -> list[str]:
    """Give each node an address for RocketMQ's remoting protocol, and return them."""
    addresses = [f"127.0.0.1:{free_port()}" for _ in cluster.nodes]
    for node, address in zip(cluster.nodes, addresses, strict=True):
        file = node.folder / "node.toml"
        file.write_text(f'listen_rocketmq_remoting = "{address}"\n{file.read_text()}')
    return addresses


def parse_options() -> argparse.Namespace:
    parser = make_parser(__doc__, seconds=7.0, warm_up_s=60.0)
    choices = [*LIBRARIES, "starter", "table"]
    parser.add_argument("--only", nargs="+", choices=choices, default=[*LIBRARIES], help="the clients (the libraries)")
    counts = range(1, Shape.callers + 1)
    parser.add_argument(
        "--callers", nargs="+", type=int, choices=counts, default=[Shape.callers], metavar="N", help="up to 16 (16)"
    )
    parser.add_argument("--relay", action="store_true", help="also send through `tallymq relay`")
    parser.add_argument("--spread", action="store_true", help="put each topic on four shards instead of one")
    parser.add_argument(
        "--key-order", action="store_true", help="use key-ordered topics, and also measure one busy key"
    )
    parser.add_argument("--delay-ms", type=positive, help="add this to each round trip to the database")
    parser.add_argument("--before", type=resolve_commit, metavar="COMMIT", help="also measure this commit's libraries")
    given = parser.parse_args()
    given.only = list(dict.fromkeys(given.only))
    given.callers = sorted(set(given.callers))
    if given.key_order and "starter" in given.only:
        parser.error("the starter's example has no key order: leave out --key-order or starter")
    return given


def main() -> None:
    given = parse_options()
    with ExitStack() as stack:
        comparison = Comparison(stack, given)
        stack.callback(comparison.report)
        comparison.warm_up()
        for number in range(given.rounds):
            comparison.run_round(number)


if __name__ == "__main__":
    main()
