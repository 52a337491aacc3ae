"""`python -m benchmarks.failover`: how long a Python producer and its consumer pause when their topic's leader fails.

Each trial has three new nodes with default settings, and a topic with one queue that gets messages 50 ms apart.
"""

import argparse
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

from tallymq import Message, Tally
from tests.support.nodes import Cluster, Node
from tests.support.waiting import wait_for

TOPIC = "failover"
INTERVAL_S = 0.05
STEADY_MESSAGES = 20
"""The messages that must arrive before the fault, and again after it."""
FAULTS: dict[str, Callable[[Node], object]] = {"SIGTERM": Node.stop, "SIGKILL": Node.kill, "SIGSTOP": Node.freeze}


def longest_pause_s(times: Sequence[float]) -> float:
    """Return the longest time between two events."""
    return max(later - earlier for earlier, later in pairwise(times))


def trial(cluster: Cluster, fault: Callable[[Node], object]) -> tuple[float, float]:
    """Return the longest pauses of the producer and the consumer."""
    (shard,) = cluster.create_topic(TOPIC, 1).queue_shards
    published: list[float] = []
    handled: list[float] = []
    done = threading.Event()

    def wait_until_steady() -> None:
        wanted = len(handled) + STEADY_MESSAGES
        wait_for("a steady flow of messages", lambda: len(handled) >= wanted or producing.done())

    with Tally(cluster.url) as producer, Tally(cluster.url) as consumer, ThreadPoolExecutor(1) as pool:

        @consumer.consumer(TOPIC, group="readers")
        def handle(_message: Message) -> None:
            handled.append(time.monotonic())

        def produce() -> None:
            while not done.wait(INTERVAL_S):
                producer.publish(TOPIC, b"")
                published.append(time.monotonic())

        consumer.start()
        producing = pool.submit(produce)
        try:
            wait_until_steady()
            leader = cluster.node(cluster.wait_leaders()[shard])
            fault(leader)
            wait_until_steady()
        finally:
            done.set()
        if leader.is_running:
            leader.kill()  # The clients would wait for a frozen node while they close.
        producing.result()
    return longest_pause_s(published), longest_pause_s(handled)


def main() -> None:
    """Print the median pauses for each fault."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, choices=range(1, 101), default=3, metavar="1..100", help="(3)")
    given = parser.parse_args()
    for name, fault in FAULTS.items():
        pauses = []
        for _ in range(given.trials):
            with tempfile.TemporaryDirectory() as folder, Cluster.create(Path(folder)) as cluster:
                cluster.start()
                pauses.append(trial(cluster, fault))
        for client, times in zip(("producer", "consumer"), zip(*pauses, strict=True), strict=True):
            each = ", ".join(f"{pause:.1f}" for pause in times)
            print(f"{name}: the {client} pauses for {statistics.median(times):.1f} s ({each})", flush=True)


if __name__ == "__main__":
    main()
