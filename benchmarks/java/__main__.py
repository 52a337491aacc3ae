"""`python -m benchmarks.java`: transfers between two databases from 16 threads, in alternating rounds.

It compares Python's half messages, examples/java (the library) and examples/spring (RocketMQ's starter, called without
HTTP), on three nodes. Each has a sender and a receiver, which stay up for all rounds, so that the JVMs are warm. A JVM
has a heap of 256 MB. A run ends when its last transfer has been credited.
"""

import argparse
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import psycopg

from benchmarks.measure import module
from benchmarks.transfers import sender
from benchmarks.transfers.banks import Banks
from benchmarks.transfers.job import ACCOUNTS, Job, Shape
from tests.support import toolchains
from tests.support.java import build_example
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.programs import program_path
from tests.support.servers import Postgres

LOAD = Path(__file__).parent / "src/main/java/bank/Load.java"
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

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._postgres = stack.enter_context(Postgres())
        self._cluster = stack.enter_context(Cluster.create(self._folder))
        self._remoting = [f"127.0.0.1:{free_port()}" for _ in self._cluster.nodes]
        for node, address in zip(self._cluster.nodes, self._remoting, strict=True):
            node.spreads_queues = False
            file = node.folder / "node.toml"
            file.write_text(f'listen_rocketmq_remoting = "{address}"\n{file.read_text()}')
        self._cluster.start()
        for topic in ("python", "java", "transfers"):
            self._cluster.create_topic(topic, spread=False)
        banks = Banks(self._postgres)
        banks.reset()
        self._job = Job(banks.source, banks.target, banks.pid, Shape(), 0, 0, url=self._cluster.url, topic="python")

    def python(self) -> Client:
        receiver = self._start(module("benchmarks.transfers.receiver"))
        print(self._job.line, file=receiver.stdin, flush=True)
        send = self._stack.enter_context(sender.threads(self._job))
        return Client(lambda seconds: send(time.perf_counter() + seconds), psutil.Process().pid, receiver.pid)

    def library(self) -> Client:
        both = [f"--tallymq.nodes={self._cluster.addresses}", "--bank.topic=java", "--tallymq.topics[0].name=java"]
        receiving = ["--spring.profiles.active=receive", "--tallymq.service=credits"]
        return self._example(build_example(), both, [*both, *receiving])

    def rocketmq(self) -> Client:
        both = [f"--rocketmq.name-server={';'.join(self._remoting)}", "--spring.main.web-application-type=none"]
        sending = [*both, "--rocketmq.consumer.listeners.bank-b.transfers=false"]
        receiving = [*both, "--rocketmq.producer.group=unused"]
        return self._example(toolchains.compile_maven(toolchains.EXAMPLES / "spring"), sending, receiving)

    def run(self, client: Client, seconds: float) -> dict[str, float]:
        """Return the rate, and each part's CPU time per transfer in milliseconds."""
        credited = self._credited()
        before = self._cpu_s(client)
        began = time.perf_counter()
        client.send(seconds)
        sender.wait_for_credits(self._job)
        taken_s = time.perf_counter() - began
        count = self._credited() - credited
        spent = zip(PARTS, before, self._cpu_s(client), strict=True)
        return {RATE: count / taken_s} | {part: 1000 * (end - start) / count for part, start, end in spent}

    def _example(self, class_path: str, sending: list[str], receiving: list[str]) -> Client:
        classes = tempfile.mkdtemp(dir=self._folder)
        toolchains.run(self._folder, "javac", "-proc:none", "-cp", class_path, "-d", classes, str(LOAD))
        java = [program_path("java"), "-Xmx256m", f"-Duser.home={classes}", "-cp", f"{classes}:{class_path}"]
        command = [*java, "bank.Load", "--logging.level.root=error", "--spring.main.banner-mode=off"]
        # The examples' account ids are strings.
        url = f"--JDBC_URL=jdbc:postgresql://127.0.0.1:{self._postgres.port}/{{}}?user=bank&stringtype=unspecified"
        callers = self._job.shape.callers
        pool = f"--spring.datasource.hikari.maximum-pool-size={callers + 2}"
        debits = self._start([*command, url.format("source"), pool, *sending])
        receiver = self._start([*command, url.format("target"), *receiving])
        if not (debits.stdout.readline() and receiver.stdout.readline()):
            raise RuntimeError("an example did not start")

        def send(seconds: float) -> int:
            print(seconds, callers, ACCOUNTS, file=debits.stdin, flush=True)
            return int(debits.stdout.readline())

        return Client(send, debits.pid, receiver.pid)

    def _start(self, command: list[str]) -> "subprocess.Popen[str]":
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def _credited(self) -> int:
        with psycopg.connect(self._job.target) as target:
            return int(target.execute("SELECT sum(balance) FROM account").fetchone()[0])

    def _cpu_s(self, client: Client) -> list[float]:
        own = [sum(psutil.Process(pid).cpu_times()[:2]) for pid in (client.sender_pid, client.receiver_pid)]
        return [*own, sum(node.cpu_s() for node in self._cluster.nodes), sender.cpu_s(self._postgres.pid)]


def report(clients: dict[str, Client]) -> None:
    """Print the medians, and each round's rate."""
    head = ["client", RATE, "rounds", *(f"{part}, CPU ms" for part in PARTS)]
    print(f"| {' | '.join(head)} |\n|{' --- |' * len(head)}")
    for name, client in clients.items():
        medians = {figure: statistics.median(run[figure] for run in client.runs) for figure in (RATE, *PARTS)}
        rounds = ", ".join(f"{run[RATE]:.0f}" for run in client.runs)
        costs = " | ".join(f"{medians[part]:.2f}" for part in PARTS)
        print(f"| {name} | {medians[RATE]:,.0f} | {rounds} | {costs} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=7.0, help="how long each run sends (7)")
    parser.add_argument("--warm-up", type=float, default=45.0, help="how long each pair of JVMs warms up (45)")
    parser.add_argument("--rounds", type=int, default=3, help="the medians of so many rounds are reported (3)")
    given = parser.parse_args()
    with ExitStack() as stack:
        bench = Bench(stack)
        clients = {"Python": bench.python(), "Java library": bench.library(), "RocketMQ's starter": bench.rocketmq()}
        for name, client in clients.items():
            bench.run(client, 0)
            bench.run(client, given.warm_up / (15 if name == "Python" else 1))
        for client in [*clients.values()] * given.rounds:
            client.runs.append(bench.run(client, given.seconds))
        report(clients)


if __name__ == "__main__":
    main()
