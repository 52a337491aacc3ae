"""A quiet tenant's median beside one that ignores retry times: `python -m benchmarks.refusals [FRONT ...]`.

The noisy tenant may send 20 messages a second, and repeats each call at once. It floods the shard's leader, and then a
follower, which forwards as a gateway does. The target is at most twice the median that the quiet tenant has alone.
"""

import argparse
import asyncio
import statistics
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks import neighbours
from benchmarks.neighbours import NOISY, QUIET
from tallymq import Tally
from tallymq.admin import AccessKey
from tests.support.nodes import Node

# The batches come last, because each one that is accepted uses up the quota of 50 s.
FRONTS = (*neighbours.FRONTS, "simple_batch", "http_batch")
MESSAGES_PER_S = 20
WARM_UP_S = 1.0


def quiet_beside(leader: Node, key: str, seconds: float) -> tuple[float, float]:
    """Return the quiet tenant's median in ms, and the share of a core that the leader uses meanwhile."""
    began_s = time.monotonic()
    before_s = leader.cpu_s()
    latencies_ms = asyncio.run(neighbours.quiet_latencies_ms(leader, key, seconds, WARM_UP_S))
    return statistics.median(latencies_ms), (leader.cpu_s() - before_s) / (time.monotonic() - began_s)


def main() -> None:
    """Print a line for each front and each flooded node."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.refusals")
    parser.add_argument("fronts", nargs="*", default=FRONTS, help=f"any of {', '.join(FRONTS)} (default: all)")
    parser.add_argument("--callers", type=int, default=2, help="of the noisy tenant (2)")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of one measurement (2)")
    options = parser.parse_args()
    if unknown := set(options.fronts) - set(FRONTS):
        parser.error(f"unknown fronts: {', '.join(sorted(unknown))}")
    with TemporaryDirectory() as folder, neighbours.cluster_with_all_fronts(Path(folder, "cluster")) as cluster:
        leader = cluster.node(cluster.wait_leaders()[0])
        follower = next(node for node in cluster.nodes if node is not leader)
        with Tally(cluster.url) as tally:
            keys = {topic: neighbours.add_tenant(tally, topic) for topic in (QUIET, NOISY)}
            tally.admin.update_tenant(NOISY.partition("/")[0], messages_per_second=MESSAGES_PER_S)
            tally.admin.set_auth_mode("enforcing", administrator="admin", key=AccessKey.generate())
        alone_ms, cpu_share = quiet_beside(leader, keys[QUIET], 2 * options.seconds)
        print(f"alone: median {alone_ms:.1f} ms, leader's CPU {cpu_share:.0%}")
        for front in options.fronts:
            for role, node in (("leader", leader), ("follower", follower)):
                seconds = WARM_UP_S + options.seconds
                with neighbours.flooding(node, front, keys[NOISY], seconds, options.callers, must_succeed=False):
                    median_ms, cpu_share = quiet_beside(leader, keys[QUIET], options.seconds)
                print(f"{front} at the {role}: {median_ms / alone_ms:.1f} times that, leader's CPU {cpu_share:.0%}")


if __name__ == "__main__":
    main()
