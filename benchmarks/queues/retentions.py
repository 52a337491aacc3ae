"""Measure the log's size when a topic that is kept for a year shares a shard with a busy one that expires soon.

The run is a scale model: an hour of retention is 10 s, and segments and flushes are 64 times smaller than by default.
"""

import argparse
import time
from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

from tallymq import Tally
from tests.support.mixed_topics import publish_together
from tests.support.nodes import Cluster

MIB = 1 << 20
SETTINGS = {"shards": 1, "segment_bytes": 4 * MIB, "flush_log_bytes": 4 * MIB}
OLD_MIB = 20
FRAMES_PER_SECOND = 20
BUSY_BYTES = 100_000
KEPT_BYTES = 1_000


def measure(cluster: Cluster, tally: Tally, seconds: int) -> None:
    """Put a message of each topic into every entry, which is the worst case, and print the sizes."""
    (node,) = cluster.nodes
    for _ in range(OLD_MIB):
        publish_together(node, kept=bytes(MIB))
    ratio_max = 0.0
    began_s = time.monotonic()
    for second in range(1, seconds + 1):
        for _ in range(FRAMES_PER_SECOND):
            publish_together(node, kept=bytes(KEPT_BYTES), busy=bytes(BUSY_BYTES))
        time.sleep(max(began_s + second - time.monotonic(), 0))
        queues = [queue for topic in ("kept", "busy") for queue in tally.admin.describe_topic(topic).queues]
        live_mib = sum(queue.size_bytes for queue in queues) / MIB
        log_mib = node.gauge("tallymq_log_bytes") / MIB
        ratio_max = max(ratio_max, log_mib / live_mib)
        if second % 30 == 0:
            print(f"{time.monotonic() - began_s:.0f} s: {live_mib:.0f} MiB live, {log_mib:.0f} MiB of log")
    published_mib = OLD_MIB + seconds * FRAMES_PER_SECOND * (BUSY_BYTES + KEPT_BYTES) / MIB
    copied_mib = node.gauge("tallymq_log_compacted_bytes_total") / MIB
    print(f"{published_mib:.0f} MiB published, {copied_mib:.0f} MiB copied, log at most {ratio_max:.1f} times live")


def main() -> None:
    """Start a node and print the figures."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.queues.retentions")
    parser.add_argument("seconds", type=int, nargs="?", default=240)
    options = parser.parse_args()
    with TemporaryDirectory() as folder, Cluster.create(Path(folder), 1, SETTINGS) as cluster:
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            tally.admin.create_topic("kept", queues=1, retention=timedelta(days=365))
            tally.admin.create_topic("busy", queues=1, retention=timedelta(seconds=10))
            measure(cluster, tally, options.seconds)


if __name__ == "__main__":
    main()
