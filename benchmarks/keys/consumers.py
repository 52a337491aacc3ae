"""The consumers of the benchmark. Each credits the account that a message's key names, together with an inbox row."""

import json
import subprocess
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks.compiled import BUILD, build_go
from benchmarks.measure import module
from benchmarks.rocketmq import __main__ as rocketmq
from benchmarks.transfers.job import Shape
from benchmarks.transfers.pairs import Bench
from benchmarks.transfers.programs import Program
from tallymq import Tally
from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.support import java, nodejs
from tests.support.nodes import Cluster
from tests.support.programs import program_path
from tests.support.waiting import DEADLINE_S, wait_for

WORKERS = 8
SENT_AT_ONCE = 500


@dataclass(frozen=True)
class Consumer:
    """`offer` pauses the consumer, stores a message for each of these keys, and resumes it."""

    process: subprocess.Popen[str]
    offer: Callable[[Sequence[int]], None]


def build_libraries() -> None:
    build_go("library/load", BUILD)
    java.build_example()
    nodejs.program("load")


class Consumers:
    """Starts the servers, and each consumer on a topic of its own."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._stack = stack
        self._folder = folder
        self._cluster = stack.enter_context(Cluster.create(folder))
        self._bench = Bench(stack, self._cluster)
        self._admin = stack.enter_context(Tally(self._cluster.url)).admin
        self._broker = broker_pb2_grpc.BrokerStub(stack.enter_context(self._cluster.nodes[0].channel()))
        self.database = self._bench.job.target
        self._jdbc_url = f"jdbc:postgresql://127.0.0.1:{self._bench.postgres.port}/target?user=bank"

    def python(self, group_commit: int = 0) -> Consumer:
        job = replace(self._bench.job, topic=f"python-{group_commit}", shape=Shape(group_commit=group_commit))
        return self._start(job.topic, "target", module("benchmarks.transfers.receiver"), first_line=job.line)

    def go(self) -> Consumer:
        flags = [f"-address={self._cluster.addresses}", f"-database={self.database}", f"-in-flight={WORKERS}"]
        return self._start("go", "target", [str(build_go("library/load", BUILD)), *flags, "-topic=go", "credit"])

    def java(self) -> Consumer:
        settings = {
            "tallymq.nodes": self._cluster.addresses,
            "bank.topic": "java",
            # The example's account ids are strings.
            "JDBC_URL": f"{self._jdbc_url}&stringtype=unspecified",
            "spring.profiles.active": "receive",
            "logging.level.root": "error",
        }
        flags = [f"--{name}={value}" for name, value in settings.items()]
        command = [program_path("java"), "-Xmx256m", "-cp", java.build_example(), "bank.Bank", *flags]
        return self._start("java", "bank", command)

    def node(self) -> Consumer:
        arguments = ["receive", self._cluster.addresses, "node", self.database, str(WORKERS + 2)]
        return self._start("node", "node-receive", [*nodejs.program("load"), *arguments])

    def orderly(self) -> Consumer:
        """Start RocketMQ with three replicas, and its orderly consumer."""
        folder = self._folder / "rocketmq"
        self._stack.enter_context(rocketmq.rocketmq(folder, is_remoting=True))
        arguments = [rocketmq.NAME_SERVER, rocketmq.TOPIC, self._jdbc_url, str(WORKERS)]
        (process,) = self._bench.start(Program(rocketmq.java("remoting", folder, "-Xmx256m", "Orderly", *arguments)))

        def offer(keys: Sequence[int]) -> None:
            print(*keys, file=process.stdin, flush=True)
            if "stored\n" not in process.stdout:
                raise RuntimeError("RocketMQ's consumer has ended")

        return Consumer(process, offer)

    def _start(self, topic: str, group: str, command: list[str], first_line: str = "") -> Consumer:
        self._cluster.create_topic(topic, order="key", spread=False)
        self._admin.create_group(group, topic=topic)
        (process,) = self._bench.start(Program(command, first_line))

        def is_idle() -> bool:
            return not any(queue.lag for queue in self._admin.describe_group(group).queues if queue.topic == topic)

        def offer(keys: Sequence[int]) -> None:
            wait_for("the last acknowledgements", is_idle)
            self._admin.update_group(group, topic=topic, paused=True)
            for first in range(0, len(keys), SENT_AT_ONCE):
                request = broker_pb2.SendRequest()
                for key in keys[first : first + SENT_AT_ONCE]:
                    body = json.dumps({"to": key, "amount": 1, "number": 0})
                    request.messages.add(topic=topic, key=str(key), body=body.encode())
                self._broker.Send(request, timeout=DEADLINE_S)
            self._admin.update_group(group, topic=topic, paused=False)

        return Consumer(process, offer)
