"""How long a purge takes, and how long a publish to another topic of the same shard waits meanwhile.

`python -m benchmarks.queues.purge [MESSAGES] [--nodes 3] [--batch 100] [--delayed]`
"""

import argparse
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.queues.reset import GROUP, QUEUES, TIMEOUT_S, TOPIC, fill
from tallymq import Tally
from tests.support.nodes import Cluster

NEIGHBOUR = "neighbour"
DELAY_S = 86_400


def measure(tally: Tally, *, delayed: bool) -> None:
    """Purge the backlog, and publish to the neighbour until that is done."""
    waits_ms = []
    with ThreadPoolExecutor(1) as pool:
        began_s = time.monotonic()
        purge = pool.submit(tally.admin.purge_topic, TOPIC, delayed=delayed)
        while not waits_ms or not purge.done():
            sent_s = time.monotonic()
            tally.publish(NEIGHBOUR, b"")
            waits_ms.append((time.monotonic() - sent_s) * 1_000)
        print(f"purged {purge.result().messages:,} messages in {time.monotonic() - began_s:.1f} s")
    print(f"publishes meanwhile: median {median(waits_ms):.0f} ms, longest {max(waits_ms):.0f} ms")


def main() -> None:
    """Start a cluster with one shard, fill it and print the figures."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.queues.purge")
    parser.add_argument("messages", type=int, nargs="?", default=1_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--batch", type=int, default=100, help="messages per frame")
    parser.add_argument("--delayed", action="store_true", help="delay all messages until the same time")
    options = parser.parse_args()
    due_ms = int((time.time() + DELAY_S) * 1_000) if options.delayed else 0
    with TemporaryDirectory() as folder, Cluster.create(Path(folder), options.nodes, {"shards": 1}) as cluster:
        cluster.start()
        with Tally(cluster.url, timeout_s=TIMEOUT_S) as tally:
            for topic in (TOPIC, NEIGHBOUR):
                tally.admin.create_topic(topic, queues=QUEUES)
            tally.admin.create_group(GROUP, topic=TOPIC)
            fill(cluster, options.messages, options.batch, due_ms)
            measure(tally, delayed=options.delayed)


if __name__ == "__main__":
    main()
