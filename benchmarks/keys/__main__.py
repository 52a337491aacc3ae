"""`python -m benchmarks.keys`: drains key-ordered backlogs into PostgreSQL from three nodes, in alternating rounds.

Each library's consumer stays up for all rounds. A run is timed from its first credit to its last. At the end, each
consumer begins a long backlog with Zipf's keys, to show whether its memory depends on the backlog.

`--rocketmq` adds RocketMQ's orderly consumer, on RocketMQ with three replicas. That needs root: RocketMQ listens on
every interface, so everything then runs in a network namespace that has only loopback.
"""

import argparse
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

import psutil
import psycopg

from benchmarks.keys.consumers import Consumer, Consumers, build_libraries
from benchmarks.measure import module
from benchmarks.rocketmq.__main__ import HERE as ROCKETMQ
from tests.support.programs import program_path
from tests.support.toolchains import compile_maven
from tests.support.waiting import wait_for

KEYS = 500
EVEN = "500 keys"
ZIPF = "Zipf"
ONE = "one key"
SHAPES: dict[str, Callable[[int], list[int]]] = {
    EVEN: lambda count: [number % KEYS for number in range(count)],
    "five in a row": lambda count: [number // 5 % KEYS for number in range(count)],
    ZIPF: lambda count: random.Random(0).choices(range(KEYS), [1 / rank for rank in range(1, KEYS + 1)], k=count),
    ONE: lambda count: [0] * count,
}
"""The keys of a backlog of so many messages."""
DRAIN_S_MAX = 600
POLL_S = 0.025


def drain(target: psycopg.Connection, consumer: Consumer, keys: Sequence[int], count: int) -> float:
    """Offer a backlog, and return the rate of its first `count` messages."""

    def credited() -> int:
        if consumer.process.poll() is not None:
            raise RuntimeError("a consumer has ended")
        return int(target.execute("SELECT sum(balance) FROM account WHERE id < %s", [KEYS]).fetchone()[0])

    before = credited()
    consumer.offer(keys)
    untimed = wait_for("the first credit", lambda: credited() - before, DRAIN_S_MAX, POLL_S)
    if untimed >= count:
        raise RuntimeError("the backlog was drained too quickly to be timed: raise --backlog or --warm-up")
    began = time.perf_counter()
    wait_for("the last credit", lambda: credited() >= before + count, DRAIN_S_MAX, POLL_S)
    return (count - untimed) / (time.perf_counter() - began)


def resident_mb(consumer: Consumer) -> float:
    return psutil.Process(consumer.process.pid).memory_info().rss / 1e6


def compare(target: psycopg.Connection, consumers: dict[str, Consumer], given: argparse.Namespace) -> None:
    """Print each consumer's median rates and its memory."""
    for consumer in consumers.values():
        drain(target, consumer, SHAPES[ZIPF](given.warm_up), given.warm_up)
    rates = defaultdict(list)
    for name, consumer in [*consumers.items()] * given.rounds:
        for shape, keys_of in SHAPES.items():
            rates[name, shape].append(drain(target, consumer, keys_of(given.backlog), given.backlog))

    head = ["consumer", *SHAPES, f"{ONE} / {EVEN}", "MB", f"MB with {given.long_backlog:,} waiting"]
    print(f"| {' | '.join(head)} |\n|{' --- |' * len(head)}")
    for name, consumer in consumers.items():
        medians = {shape: statistics.median(rates[name, shape]) for shape in SHAPES}
        cells = [f"{median:,.0f}" for median in medians.values()]
        cells += [f"{medians[ONE] / medians[EVEN]:.2f}", f"{resident_mb(consumer):.0f}"]
        drain(target, consumer, SHAPES[ZIPF](given.long_backlog), given.backlog)
        print(f"| {name} | {' | '.join(cells)} | {resident_mb(consumer):.0f} |", flush=True)
        consumer.process.kill()


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--backlog", type=int, default=2_000, help="messages of a run (2,000)")
    parser.add_argument("--long-backlog", type=int, default=100_000, help="messages for the memory (100,000)")
    parser.add_argument("--warm-up", type=int, default=8_000, help="messages before the first round (8,000)")
    parser.add_argument("--rounds", type=int, default=3, help="the medians of so many rounds are reported (3)")
    parser.add_argument("--rocketmq", action="store_true", help="also measure RocketMQ's orderly consumer")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if min(given.backlog, given.warm_up, given.rounds) < 1 or given.long_backlog < given.backlog:
        parser.error("each number must be positive, and --long-backlog at least --backlog")
    return given


def main() -> int:
    given = parse_options()
    if given.isolated:
        subprocess.run([program_path("ip"), "link", "set", "lo", "up"], check=True)
    elif given.rocketmq:
        # The builds may download packages, which they cannot do in the namespace.
        build_libraries()
        compile_maven(ROCKETMQ / "remoting")
        compile_maven(ROCKETMQ / "server")
        again = module("benchmarks.keys", "--isolated", *sys.argv[1:])
        return subprocess.run(["unshare", "--net", *again], check=False).returncode
    with ExitStack() as stack:
        start = Consumers(stack, Path(stack.enter_context(tempfile.TemporaryDirectory())))
        consumers = {
            "Python": start.python(),
            "Python, `group_commit=100`": start.python(group_commit=100),
            "Go": start.go(),
            "Java": start.java(),
            "Node.js": start.node(),
        }
        if given.rocketmq:
            consumers["RocketMQ, orderly"] = start.orderly()
        compare(stack.enter_context(psycopg.connect(start.database, autocommit=True)), consumers, given)
    return 0


if __name__ == "__main__":
    sys.exit(main())
