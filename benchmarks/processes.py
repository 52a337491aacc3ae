"""Measure scaling with processes on one machine: `python -m benchmarks.processes [--processes 1 2 3 4 6 8]`.

For each count, starts `tallymqd --processes N` in a new directory and runs the first benchmark of `make bench` against
one queue per shard. The nodes and the load get one core, then two, four and so on. Prints the rate and its growth, the
CPU time per transaction of all nodes and of the busiest one, and the rate at which that node would saturate a core,
which estimates the rate on a machine with more cores.
"""

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import psutil

from benchmarks.measure import Figures, generator, limit_s, medians, run_load
from benchmarks.runs import BALANCE_MS, NODES
from benchmarks.works import SMALL
from tallymq.raftlog.membership import NODES_MAX
from tallymq.service.server.local_cluster import SHARDS_EACH
from tests.support.machine import Machine, machine, typed
from tests.support.ports import free_port_before

TOPIC = "bench"
OPTIONS = ("--set", f"balance_interval_ms={BALANCE_MS}")
BALANCE_LOOKS = 4
"""The number of leader balancing intervals to wait before the load starts."""
PROCESSES = (1, 2, 3, 4, 6, 8)
CORES = sorted(os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else range(os.cpu_count() or 1))
HEAD = (
    "processes  cores  transactions/s  spread  growth  "
    "CPU us: all nodes  the busiest  with a core each, at most  others"
)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--processes", type=int, nargs="+", choices=range(1, NODES_MAX + 1), default=PROCESSES)
    parser.add_argument("--seconds", type=float, default=5.0, help="measured time of each run (5)")
    parser.add_argument("--repeats", type=int, default=5, help="runs per count; the median is reported (5)")
    given = parser.parse_args()
    print(f"{len(CORES)} cores; {SMALL.name}; medians of {given.repeats} runs of {given.seconds:g} s\n{HEAD}")
    for count in given.processes:
        distances = [100 * place + own for place in range(count) for own in (0, 1, 2, 3)][1:]
        with (
            tempfile.TemporaryDirectory() as folder,
            machine(Path(folder), free_port_before(*distances), count, *OPTIONS) as made,
        ):
            create_topic(made, count * SHARDS_EACH)
            # The resulting balance depends on replica placement, and is part of what is measured.
            time.sleep(BALANCE_LOOKS * BALANCE_MS / 1000)
            runs: dict[int, list[Figures]] = {cores: [] for cores in doubling_to(len(CORES))}
            for _ in range(given.repeats):
                for cores, repeats in runs.items():
                    repeats.append(measured(made, count, cores, given.seconds))
            for cores, repeats in runs.items():
                print(line_of(count, cores, repeats, runs[1]), flush=True)


def doubling_to(last: int) -> list[int]:
    """1, 2, 4 and so on, and `last` at the end."""
    return [*(2**power for power in range((last - 1).bit_length())), last]


def confine(processes: Sequence[psutil.Process], cores: Sequence[int]) -> None:
    """Pin all threads of these processes, and any that they start later, to these cores."""
    for process in processes:
        for thread in process.threads():
            with suppress(ProcessLookupError):  # The thread exited after it was listed.
                os.sched_setaffinity(thread.id, cores)


def create_topic(made: Machine, queues: int) -> None:
    """Create the topic, or exit with the CLI's error."""
    ran = typed(f"tallymq --server 127.0.0.1:{made.port} topic create {TOPIC} --queues {queues}")
    if ran.returncode:
        raise SystemExit(ran.stderr)


def measured(made: Machine, count: int, cores: int, seconds: float) -> Figures:
    """Run once on `cores` cores, with as many frames in flight per node as the first benchmark has."""
    nodes = list(made.nodes.values()) or [psutil.Process(made.process.pid)]
    confine([psutil.Process(), *nodes], CORES[:cores])
    work = replace(SMALL, in_flight=SMALL.in_flight * max(count, NODES) // NODES)
    command = generator(work, f"127.0.0.1:{made.port}", TOPIC, seconds, warm_up_s=1)
    return run_load(work.name, command, nodes, limit_s(seconds))


def line_of(count: int, cores: int, repeats: list[Figures], on_one_core: list[Figures]) -> str:
    """Format the medians as a line under `HEAD`. Growth compares each run with the preceding one-core run."""
    figures = medians(repeats)
    pairs = zip(repeats, on_one_core, strict=True)
    growth = statistics.median(each.operations_per_s / before.operations_per_s for each, before in pairs)
    all_us = statistics.median(sum(each.cpu_us_servers) for each in repeats)
    busiest_us = statistics.median(max(each.cpu_us_servers) for each in repeats)
    return (
        f"{count:9}  {cores:5}  {figures.operations_per_s:14,.0f}  {figures.spread:6.0%}  {growth:6.2f}  "
        f"{all_us:17.1f}  {busiest_us:11.2f}  {1e6 / busiest_us:25,.0f}  {figures.others_cores:6.2f}"
    )


if __name__ == "__main__":
    main()
