"""Measure how long snapshot work blocks a node's event loop: `python -m benchmarks.slices [--messages 4000]`.

Two real nodes hold transactions and messages of up to 3 KiB on all shards, and have compacted their logs. A third,
empty node is built from snapshots while publishing continues. Each slice of that work, on sender and receiver, is timed
in CPU time of the loop's thread, which excludes the machine's other load. A "turn" is all slices of one loop
iteration. Prints one line of JSON per kind of slice, in milliseconds, and exits with 1 if any took more than 5 ms.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import itertools
import json
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from benchmarks.latency import percentile
from tallymq.raftlog.node.host import Host
from tallymq.raftlog.snapshot.shard_snapshots import Snapshots
from tests.support.raftlog.hosts import Cluster, a_cluster, forget
from tests.support.waiting import until

LIMIT_MS = 5.0
SHARDS = 4
AT_ONCE = 200
BUILT_S = 600.0


class Slices:
    """Times the snapshot work of the hosts passed to `watch`."""

    def __init__(self) -> None:
        self.taken_ms: defaultdict[str, list[float]] = defaultdict(list)
        self.collected_ms = 0.0
        self._began_s = 0.0
        gc.callbacks.append(self._collected)

    def _collected(self, phase: str, _facts: dict[str, int]) -> None:
        """Track garbage collection time in order to exclude it: it hits whichever code allocates next."""
        if phase == "start":
            self._began_s = time.thread_time()
        else:
            self.collected_ms += (time.thread_time() - self._began_s) * 1000

    def watch(self, name: str, host: Host) -> None:
        """Time whatever the snapshots of a host do from now on."""
        snapshots, do, turn = host.snapshots, host.snapshots._do, host.snapshots._run_once

        def timed(action: Callable[[Snapshots], None], *numbers: int) -> None:
            # Name a lambda after the host method that defines it.
            kind = action.__qualname__.partition(".<locals>")[0].rpartition(".")[2]
            self._time(f"{name} {kind}", lambda: do(action, *numbers))

        snapshots._do = timed  # type: ignore[method-assign]
        snapshots._run_once = lambda: self._time(f"{name} turn", turn)  # type: ignore[method-assign]

    def _time(self, kind: str, action: Callable[[], None]) -> None:
        collected_ms, began_s = self.collected_ms, time.thread_time()
        action()
        self.taken_ms[kind].append((time.thread_time() - began_s) * 1000 - (self.collected_ms - collected_ms))

    def lines(self) -> list[dict[str, object]]:
        """Return the statistics per kind of slice and overall."""
        found = {kind: sorted(taken) for kind, taken in sorted(self.taken_ms.items())}
        found["all"] = sorted(itertools.chain.from_iterable(found.values()))
        return [
            {
                "kind": kind,
                "slices": len(taken),
                "p50_ms": round(percentile(taken, 0.5), 3),
                "p99_ms": round(percentile(taken, 0.99), 3),
                "worst_ms": round(max(taken), 3),
            }
            for kind, taken in found.items()
        ]


async def filled(cluster: Cluster, messages: int) -> None:
    """Write `messages` messages and as many transactions to each shard, then compact the logs."""
    for shard in range(SHARDS):
        first = shard * 1_000_000
        for at in range(first, first + messages, AT_ONCE):
            await cluster.fill(shard, range(at, min(at + AT_ONCE, first + messages)), at + 500_000)
    for host in cluster.hosts.values():
        await forget(host)


async def built(folder: Path, messages: int) -> list[dict[str, object]]:
    """Build the third node from snapshots and return the slice statistics."""
    slices, loading = Slices(), True
    async with a_cluster(folder, ("n1", "n2")) as cluster:
        await filled(cluster, messages)
        for host in cluster.hosts.values():
            slices.watch("sender", host)

        async def load() -> None:
            for number in itertools.count(100_000_000):
                if not loading:
                    return
                await cluster.publish(number % SHARDS, number)

        running = asyncio.create_task(load())
        await cluster.start("n3")
        rebuilt = cluster.hosts["n3"]
        slices.watch("receiver", rebuilt)
        await until(lambda: rebuilt.snapshots.installed == SHARDS, "the snapshots", BUILT_S)
        loading = False
        await running
        await cluster.agree()
    return slices.lines()


def main() -> int:
    """Run the benchmark and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.slices")
    parser.add_argument("--messages", type=int, default=4_000, help="messages on each of the four shards")
    messages = parser.parse_args().messages
    with tempfile.TemporaryDirectory(prefix="tallymq-slices-") as folder:
        lines = asyncio.run(built(Path(folder), messages))
    for line in lines:
        print(json.dumps(line), flush=True)
    return 0 if all(float(str(line["worst_ms"])) <= LIMIT_MS for line in lines) else 1


if __name__ == "__main__":
    sys.exit(main())
