"""Celery on TallyMQ beside Celery on Redis: `python -m benchmarks.celery`. It needs redis-server.

Each broker gets three runs: processes call `delay()` while no worker runs, a prefork worker drains that backlog, and
both work at once. The target for the last is 1.0 of Redis with `appendfsync always`, which also loses no task.
"""

import argparse
import multiprocessing
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path

import psutil

from benchmarks.celery.tasks import sender
from tests.sdk.celery.workers import WAIT_S, Processes
from tests.support.needs import find_program
from tests.support.nodes import Cluster
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.programs import listening
from tests.support.waiting import wait_for

BROKERS = ("redis-always", "redis-default", "tallymq-1", "tallymq-3")
POLL_S = 0.01


@contextmanager
def redis(folder: Path, *options: str) -> Iterator[str]:
    if (program := find_program("redis-server")) is None:
        sys.exit("This needs redis-server. On Debian: apt install redis-server")
    port = free_port()
    command = [program, "--bind", "127.0.0.1", "--port", str(port), "--dir", folder, *options]
    with listening(command, port, folder / "redis.txt"):
        yield f"redis://127.0.0.1:{port}"


@contextmanager
def tallymq(folder: Path, node_count: int) -> Iterator[str]:
    with Cluster.create(folder, node_count=node_count) as cluster:
        cluster.start()
        yield cluster.url


def running(broker: str, folder: Path) -> AbstractContextManager[str]:
    kind, variant = broker.split("-")
    if kind == "tallymq":
        return tallymq(folder, int(variant))
    return redis(folder, *(["--appendonly", "yes", "--appendfsync", "always"] if variant == "always" else []))


def send(url: str, path: Path, given: argparse.Namespace) -> tuple[float, float]:
    """Send the tasks. Return when that began and ended, without the start of the processes."""
    context = multiprocessing.get_context("spawn")
    barrier = context.Barrier(given.senders + 1)
    arguments = (url, path, given.tasks // given.senders, barrier)
    for _ in range(given.senders):
        context.Process(target=sender, args=arguments, daemon=True).start()
    barrier.wait(WAIT_S)
    began_s = time.monotonic()
    barrier.wait(WAIT_S)
    return began_s, time.monotonic()


def measure(url: str, folder: Path, given: argparse.Namespace) -> tuple[float, float, float, float]:
    """Return the tasks/s of the three runs, and the CPU seconds of the worker's main process for each drained task."""
    path, total = folder / "count", given.tasks // given.senders * given.senders
    path.touch()

    def wait_until_done(tasks: int) -> float:
        wait_for(f"{tasks} tasks", lambda: path.stat().st_size >= tasks, WAIT_S, POLL_S)
        return time.monotonic()

    began_s, ended_s = send(url, path, given)
    sent = (total - given.senders) / (ended_s - began_s)
    with closing(Processes(folder)) as processes:
        processes.environment["BENCHMARK_BROKER"] = url
        options = ["-c", str(given.concurrency), "--without-mingle"]
        worker = psutil.Process(processes.celery("benchmarks.celery.tasks", "worker", *options).process.pid)
        began_s, left, cpu_s = wait_until_done(1), total - path.stat().st_size, sum(worker.cpu_times()[:2])
        drained = left / (wait_until_done(total) - began_s)
        cpu_s = (sum(worker.cpu_times()[:2]) - cpu_s) / left
        began_s, _ = send(url, path, given)
        return sent, drained, (total - given.senders) / (wait_until_done(2 * total) - began_s), cpu_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=4_000, help="tasks in each run")
    parser.add_argument("--senders", type=int, default=4, help="processes that call delay()")
    parser.add_argument("--concurrency", type=int, default=2, help="processes of the worker's pool")
    parser.add_argument("--brokers", nargs="+", choices=BROKERS, default=BROKERS)
    parser.add_argument("--folder", type=Path, default=ROOT / "build", help="for the data; it must be on a disk")
    given = parser.parse_args()
    if not 1 <= given.senders <= given.tasks // 10:
        parser.error("--senders is at least 1, and at most a tenth of --tasks")
    print("| broker | sent/s | drained/s | both at once, tasks/s | of the first row | worker's CPU per task, us |")
    first = 0.0
    for broker in given.brokers:
        with tempfile.TemporaryDirectory(dir=given.folder) as folder, running(broker, Path(folder)) as url:
            sent, drained, both, cpu_s = measure(url, Path(folder), given)
        first = first or both
        row = f"{sent:,.0f} | {drained:,.0f} | {both:,.0f} | {both / first:.2f} | {cpu_s * 1e6:,.0f}"
        print(f"| {broker} | {row} |", flush=True)


if __name__ == "__main__":
    main()
