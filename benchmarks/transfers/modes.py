"""`python -m benchmarks.transfers.modes`: all modes and the polled table at full speed, in alternating rounds.

A run ends when its last transfer has been credited. A delay of seconds means that the receiver was the limit.
"""

import argparse
import statistics
import tempfile
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from benchmarks.measure import Figures, limit_s, medians, module, run_load
from benchmarks.transfers.banks import Banks
from benchmarks.transfers.job import Job, Shape
from tests.support.nodes import Cluster
from tests.support.servers import Postgres

TABLE = "polled table"
EACH = "each message"
GROUPS = "groups"
SHAPES: Mapping[tuple[str, str], Shape] = {
    (TABLE, EACH): Shape(),
    ("half messages", EACH): Shape(),
    ("outbox mode", EACH): Shape(mode="outbox"),
    ("`tallymq relay`", EACH): Shape(mode="relay"),
    (TABLE, GROUPS): Shape(batch=100),
    ("half messages", GROUPS): Shape(group_commit=100),
    ("outbox mode", GROUPS): Shape(mode="outbox", group_commit=100),
    ("`tallymq relay`", GROUPS): Shape(mode="relay", group_commit=100),
}
HEAD = ("mode", "the receiver commits", "transfers/s", "of the table's", "sender's transaction", "then to the handler")


def measure(cluster: Cluster, banks: Banks, rounds: int, seconds: float) -> dict[tuple[str, str], list[Figures]]:
    """Return the runs of each shape."""
    runs: dict[tuple[str, str], list[Figures]] = {key: [] for key in SHAPES}
    for number, (mode, commits) in enumerate([*SHAPES] * rounds):
        job = Job(banks.source, banks.target, banks.pid, SHAPES[mode, commits], seconds, warm_up_s=seconds / 10)
        if mode != TABLE:
            job = replace(job, url=cluster.url, topic=f"modes-{number}")
            cluster.create_topic(job.topic, spread=False)
        banks.reset()
        sender = module("benchmarks.transfers.sender")
        runs[mode, commits].append(run_load(mode, sender, cluster.processes(), limit_s(seconds), job.line))
    return runs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=15.0, help="how long each run sends (15)")
    parser.add_argument("--rounds", type=int, default=3, help="the medians of so many rounds are reported (3)")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster.create(Path(folder)) as cluster, Postgres() as server:
        for node in cluster.nodes:
            node.spreads_queues = False
        cluster.start()
        runs = measure(cluster, Banks(server), given.rounds, given.seconds)
    print(f"| {' | '.join(HEAD)} |\n|{' --- |' * len(HEAD)}")
    for (mode, commits), own in runs.items():
        pairs = zip(own, runs[TABLE, commits], strict=True)
        ratio = statistics.median(each.operations_per_s / table.operations_per_s for each, table in pairs)
        found = medians(own)
        print(
            f"| {mode} | {commits} | {found.operations_per_s:,.0f} | {ratio:.2f} | {found.p50_seen_ms:.1f} ms "
            f"| {found.details['to handler p50 ms']:,.0f} ms |"
        )


if __name__ == "__main__":
    main()
