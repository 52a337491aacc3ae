"""Measures pairs of a sender and a receiver that stay up for all rounds, so that their runtimes are warm."""

import argparse
import statistics
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

import psutil
import psycopg

from benchmarks.measure import module
from benchmarks.transfers import sender
from benchmarks.transfers.banks import Banks
from benchmarks.transfers.job import Job, Shape
from tests.support.nodes import Cluster
from tests.support.servers import Postgres

PARTS = ("sender", "receiver", "nodes", "PostgreSQL")
RATE = "transfers/s"


@dataclass
class Client:
    """A running sender and receiver. `send` makes transfers for so many seconds."""

    send: Callable[[float], object]
    sender_pid: int
    receiver_pid: int
    runs: list[dict[str, float]] = field(default_factory=list)


class Bench:
    """Starts the servers and the clients, and measures runs."""

    def __init__(self, stack: ExitStack, cluster: Cluster, topics: Sequence[str], *, spread: bool = False) -> None:
        self._stack = stack
        self._cluster = cluster
        self.postgres = stack.enter_context(Postgres())
        for node in cluster.nodes:
            node.spreads_queues = False
        cluster.start()
        for topic in ("python", *topics):
            cluster.create_topic(topic, spread=spread)
        banks = Banks(self.postgres)
        banks.reset()
        self.job = Job(banks.source, banks.target, banks.pid, Shape(), 0, 0, url=cluster.url, topic="python")

    def python(self) -> Client:
        receiver = self.start(module("benchmarks.transfers.receiver"))
        print(self.job.line, file=receiver.stdin, flush=True)
        send = self._stack.enter_context(sender.threads(self.job))
        return Client(lambda seconds: send(time.perf_counter() + seconds), psutil.Process().pid, receiver.pid)

    def run(self, client: Client, seconds: float) -> dict[str, float]:
        """Return the rate, and each part's CPU time per transfer in milliseconds."""
        credited = self._credited()
        before = self._cpu_s(client)
        began = time.perf_counter()
        client.send(seconds)
        sender.wait_for_credits(self.job)
        taken_s = time.perf_counter() - began
        count = self._credited() - credited
        spent = zip(PARTS, before, self._cpu_s(client), strict=True)
        return {RATE: count / taken_s} | {part: 1000 * (end - start) / count for part, start, end in spent}

    def start(self, command: list[str]) -> "subprocess.Popen[str]":
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def _credited(self) -> int:
        with psycopg.connect(self.job.target) as target:
            return int(target.execute("SELECT sum(balance) FROM account").fetchone()[0])

    def _cpu_s(self, client: Client) -> list[float]:
        own = [sum(psutil.Process(pid).cpu_times()[:2]) for pid in (client.sender_pid, client.receiver_pid)]
        return [*own, sum(node.cpu_s() for node in self._cluster.nodes), sender.cpu_s(self.postgres.pid)]


def parse_options(description: str, warm_up_s: float) -> argparse.Namespace:
    """Return the options of a comparison."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=7.0, help="how long each run sends (7)")
    parser.add_argument("--warm-up", type=float, default=warm_up_s, help="how long each client warms up (%(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="the medians of so many rounds are reported (3)")
    parser.add_argument("--spread", action="store_true", help="put each topic on four shards instead of one")
    return parser.parse_args()


def report(clients: dict[str, Client]) -> None:
    """Print the medians, and each round's rate."""
    head = ["client", RATE, "rounds", *(f"{part}, CPU ms" for part in PARTS)]
    print(f"| {' | '.join(head)} |\n|{' --- |' * len(head)}")
    for name, client in clients.items():
        medians = {figure: statistics.median(run[figure] for run in client.runs) for figure in (RATE, *PARTS)}
        rounds = ", ".join(f"{run[RATE]:.0f}" for run in client.runs)
        costs = " | ".join(f"{medians[part]:.2f}" for part in PARTS)
        print(f"| {name} | {medians[RATE]:,.0f} | {rounds} | {costs} |")
