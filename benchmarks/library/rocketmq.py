"""The rival for transactions: RocketMQ's Java client of the TCP protocol, against RocketMQ with three replicas.

The servers and the load are those of `benchmarks.rocketmq`. They run in a network namespace that has only loopback,
in which this module is the main program. They keep running between the rounds, so that the JVMs stay warm.
"""

import argparse
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from benchmarks.measure import Figures, figures_of, module
from benchmarks.rocketmq.__main__ import HERE, TOPIC, WARM_UP_S_MAX, cpu_s, java, rocketmq
from benchmarks.sampling import Sample, Used
from benchmarks.works import Work
from tests.support.programs import program_path
from tests.support.toolchains import compile_maven
from tests.support.waiting import wait_for

NAME = "  RocketMQ's Java client on RocketMQ"


class Rival:
    """Controls the load through its stdin. Between the rounds, the load is paused and the JVMs are frozen."""

    def __init__(self, namespace: subprocess.Popen[str], options: argparse.Namespace) -> None:
        self._namespace = namespace
        self._options = options

    def warm_up(self) -> None:
        """Send transactions until the JVMs have compiled their hot code."""
        wait_for("the warm-up", lambda: self._ask()[0] >= self._options.rocketmq_warm_up, WARM_UP_S_MAX, pause_s=1)
        self._freeze()

    def measure(self) -> Figures:
        """Measure one round. The Java client reports no latencies."""
        programs = self._programs()
        client = next(each for each in programs if "Load" in each.cmdline())
        servers = [each for each in programs if each != client]
        self.thaw()
        paused_at, _ = self._ask("resume")
        wait_for("RocketMQ to resume", lambda: self._ask()[0] > paused_at, pause_s=0.2)
        time.sleep(self._options.warm_up_s)
        (stored_before, failed_before), client_s, first = self._ask(), cpu_s([client]), Sample.of(servers)
        time.sleep(self._options.seconds)
        (stored, failed), client_s, last = self._ask(), cpu_s([client]) - client_s, Sample.of(servers)
        self._freeze()
        used = Used.between(first, last)
        summary = {
            "operations": stored - stored_before,
            "body_bytes": 0,
            "seconds": used.seconds,
            "client_cpu_s": client_s,
            "latencies_us": [],
            "details": {"failed": failed - failed_before},
        }
        return figures_of(NAME, [summary], used, closed=False, load_average=psutil.getloadavg()[0])

    def thaw(self) -> None:
        """Let the JVMs run."""
        for program in self._programs():
            with suppress(psutil.NoSuchProcess):
                program.resume()

    def _freeze(self) -> None:
        stored, before = self._ask("pause")[0], -1
        while stored > before:
            time.sleep(0.5)
            stored, before = self._ask()[0], stored
        for program in self._programs():
            program.suspend()

    def _programs(self) -> list[psutil.Process]:
        return psutil.Process(self._namespace.pid).children()

    def _ask(self, request: str = "") -> tuple[int, int]:
        """Return the numbers of messages in the topic and of failed transactions. Raises RuntimeError."""
        with suppress(BrokenPipeError):
            print(request, file=self._namespace.stdin, flush=True)
        for line in self._namespace.stdout:
            if line.startswith("counts"):
                _, stored, failed = line.split()
                return int(stored), int(failed)
        raise RuntimeError("RocketMQ or its client has ended")


@contextmanager
def rival(work: Work, folder: Path, options: argparse.Namespace) -> Iterator[Callable[[], Figures]]:
    """Start and warm up RocketMQ and its client, and yield the function that measures one round."""
    for project in ("remoting", "server"):
        compile_maven(HERE / project)
    inside = module("benchmarks.library.rocketmq", folder / "rocketmq", work.in_flight, work.body_bytes)
    command = ["unshare", "--map-root-user", "--net", *inside]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as namespace:
        running = Rival(namespace, options)
        try:
            running.warm_up()
            yield running.measure
        finally:
            # The load ends with its input, and the servers are then killed.
            running.thaw()


def main() -> None:
    """Run the servers, and the load on this program's stdin and stdout."""
    folder, in_flight, body_bytes = Path(sys.argv[1]), *sys.argv[2:]
    subprocess.run([program_path("ip"), "link", "set", "lo", "up"], check=True)
    with rocketmq(folder, is_remoting=True) as (endpoints, _):
        subprocess.run(java("remoting", folder, "Load", TOPIC, in_flight, body_bytes, *endpoints), check=True)


if __name__ == "__main__":
    main()
