"""Measure write stalls when a node returns after missing many entries: `python -m benchmarks.returning`.

Its log catches up quickly, but applying takes far longer, and meanwhile its peers try to transfer leadership to it.
"""

import argparse
import asyncio
import tempfile
import time
from pathlib import Path

from benchmarks.runs import NODES
from tests.support.nodes import Cluster
from tests.workloads.publishing import Publishing, longest_silence

TOPIC = "returning"
BALANCE_MS = 300
"""A hundredth of the default, so that one minute of absence simulates a hundred."""
CALLERS = 16
AFTERWARDS = 500
MISSING_S_MAX = 1_800.0


async def measure(cluster: Cluster, messages: int) -> tuple[float, float]:
    """Return the seconds until leadership is balanced again, and the longest write stall on any queue."""
    away = cluster.nodes[-1]
    away.stop()
    publishing = Publishing([node.client_address for node in cluster.nodes], TOPIC, CALLERS)
    await publishing.start()
    try:
        await publishing.until(messages, MISSING_S_MAX)
        began = time.monotonic()
        away.start()
        await asyncio.to_thread(away.wait_ready)
        await asyncio.to_thread(cluster.wait_balanced)
        balanced_s = time.monotonic() - began
        await publishing.until(AFTERWARDS)
    finally:
        await publishing.stop()
    return balanced_s, longest_silence(publishing.acknowledged, began)


def main() -> None:
    """Print both figures."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.returning")
    parser.add_argument("--messages", type=int, default=200_000, help="published while the node is away (200,000)")
    messages = parser.parse_args().messages
    settings = {"balance_interval_ms": BALANCE_MS}
    with tempfile.TemporaryDirectory() as folder, Cluster.create(Path(folder), NODES, settings) as cluster:
        cluster.start()
        cluster.create_topic(TOPIC)
        balanced_s, silence_s = asyncio.run(measure(cluster, messages))
    print(f"{messages:,} messages missed: shares even after {balanced_s:.1f} s, longest silence {silence_s:.2f} s")


if __name__ == "__main__":
    main()
