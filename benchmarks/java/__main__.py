"""`python -m benchmarks.java`: transfers between two databases from 16 threads, in alternating rounds.

It compares Python's half messages, examples/java (the library) and examples/spring (RocketMQ's starter, called without
HTTP), on three nodes. Each has a sender and a receiver, which stay up for all rounds, so that the JVMs are warm. A JVM
has a heap of 256 MB. A run ends when its last transfer has been credited.
"""

import tempfile
from contextlib import ExitStack
from pathlib import Path

from benchmarks.transfers.job import ACCOUNTS
from benchmarks.transfers.pairs import Bench, Client, parse_options, report
from tests.support import toolchains
from tests.support.java import build_example
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.programs import program_path

LOAD = Path(__file__).parent / "src/main/java/bank/Load.java"


class Examples:
    """Starts the servers, with the remoting protocol, and the two examples in Java."""

    def __init__(self, stack: ExitStack, *, spread: bool) -> None:
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._cluster = stack.enter_context(Cluster.create(self._folder))
        self._remoting = [f"127.0.0.1:{free_port()}" for _ in self._cluster.nodes]
        for node, address in zip(self._cluster.nodes, self._remoting, strict=True):
            file = node.folder / "node.toml"
            file.write_text(f'listen_rocketmq_remoting = "{address}"\n{file.read_text()}')
        self.bench = Bench(stack, self._cluster, ("java", "transfers"), spread=spread)

    def library(self) -> Client:
        both = [f"--tallymq.nodes={self._cluster.addresses}", "--bank.topic=java", "--tallymq.topics[0].name=java"]
        receiving = ["--spring.profiles.active=receive", "--tallymq.service=credits"]
        return self._example(build_example(), both, [*both, *receiving])

    def rocketmq(self) -> Client:
        both = [f"--rocketmq.name-server={';'.join(self._remoting)}", "--spring.main.web-application-type=none"]
        sending = [*both, "--rocketmq.consumer.listeners.bank-b.transfers=false"]
        receiving = [*both, "--rocketmq.producer.group=unused"]
        return self._example(toolchains.compile_maven(toolchains.EXAMPLES / "spring"), sending, receiving)

    def _example(self, class_path: str, sending: list[str], receiving: list[str]) -> Client:
        classes = tempfile.mkdtemp(dir=self._folder)
        toolchains.run(self._folder, "javac", "-proc:none", "-cp", class_path, "-d", classes, str(LOAD))
        java = [program_path("java"), "-Xmx256m", f"-Duser.home={classes}", "-cp", f"{classes}:{class_path}"]
        command = [*java, "bank.Load", "--logging.level.root=error", "--spring.main.banner-mode=off"]
        # The examples' account ids are strings.
        url = f"--JDBC_URL=jdbc:postgresql://127.0.0.1:{self.bench.postgres.port}/{{}}?user=bank&stringtype=unspecified"
        callers = self.bench.job.shape.callers
        pool = f"--spring.datasource.hikari.maximum-pool-size={callers + 2}"
        debits = self.bench.start([*command, url.format("source"), pool, *sending])
        receiver = self.bench.start([*command, url.format("target"), *receiving])
        if not (debits.stdout.readline() and receiver.stdout.readline()):
            raise RuntimeError("an example did not start")

        def send(seconds: float) -> int:
            print(seconds, callers, ACCOUNTS, file=debits.stdin, flush=True)
            return int(debits.stdout.readline())

        return Client(send, debits.pid, receiver.pid)


def main() -> None:
    given = parse_options(__doc__, warm_up_s=45)
    with ExitStack() as stack:
        examples = Examples(stack, spread=given.spread)
        bench = examples.bench
        clients = {
            "Python": bench.python(),
            "Java library": examples.library(),
            "RocketMQ's starter": examples.rocketmq(),
        }
        for name, client in clients.items():
            bench.run(client, 0)
            bench.run(client, given.warm_up / (15 if name == "Python" else 1))
        for client in [*clients.values()] * given.rounds:
            client.runs.append(bench.run(client, given.seconds))
        report(clients)


if __name__ == "__main__":
    main()
