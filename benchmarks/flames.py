"""Profile CPU time by stage: `python -m benchmarks.flames [--only small,large]`, as root or with ptrace allowed.

Samples each node with py-spy during a benchmark of `make bench`. Prints the CPU microseconds of each stage per
operation and frame, summed over the three nodes: a stage's share of the active samples times the node's CPU time.
Writes the samples (KEY-NODE.txt) and a flame graph of the first node (KEY.svg) to build/flames. Each sample pauses the
node briefly, so the rates are not comparable with those of `make bench`.
"""

import argparse
import contextlib
import json
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

from rich.table import Column, Table

from benchmarks.measure import Figures
from benchmarks.report import commit, make_console
from benchmarks.runs import NODES, SETTLE_S, Row, Runs
from benchmarks.stages import STAGES, count
from benchmarks.works import WORKS, Work, choose
from tests.support.nodes import Cluster

OUT = Path(__file__).resolve().parent.parent / "build" / "flames"
KEYS = ",".join(work.key for work in WORKS if work.tls)
STOP_S = 60.0
START_S = 3.0


class Sampled(Runs):
    """Runs under py-spy."""

    @contextlib.contextmanager
    def sampling(self, cluster: Cluster, work: Work, after_s: float, seconds: float) -> Iterator[None]:
        """Sample each node for so many seconds, from `after_s` on, and draw the first one."""
        begun: list[subprocess.Popen[bytes]] = []

        def begin() -> None:
            processes = cluster.processes()
            for node, process in zip(cluster.nodes, processes, strict=True):
                how = ["--native", "--format", "raw", "--rate", str(self.options.rate)]
                begun.append(record(process.pid, seconds, OUT / f"{work.key}-{node.name}.txt", how))
            # Only one sampler may pause a process. This one does not pause it, so it sees only Python frames.
            begun.append(record(processes[0].pid, seconds, OUT / f"{work.key}.svg", ["--nonblocking"]))

        timer = threading.Timer(after_s, begin)
        timer.start()
        try:
            yield
        finally:
            timer.join()
            for process in begun:
                process.wait(seconds + STOP_S)

    def _load_once(self, cluster: Cluster, work: Work, topic: str) -> Figures:
        with self.sampling(cluster, work, self.options.warm_up_s, self.options.seconds):
            return super()._load_once(cluster, work, topic)

    def _idle(self, cluster: Cluster, work: Work) -> Row:
        with self.sampling(cluster, work, SETTLE_S, self.options.idle_s):
            return super()._idle(cluster, work)

    def _start(self, work: Work) -> Row:
        with Cluster.create(self.folder / "start", NODES) as cluster:
            for node in cluster.nodes:
                node.start()
            with self.sampling(cluster, work, 0.0, START_S):
                for node in cluster.nodes:
                    node.wait_ready()
        return Row(work)


def record(process: int, seconds: float, path: Path, how: list[str]) -> subprocess.Popen[bytes]:
    """Start py-spy on a process. The command becomes the graph's title, so keep directory names out of it."""
    command = ["py-spy", "record", "--pid", str(process), "--function", "--duration", str(int(seconds)), *how]
    program = Path(sys.executable).parent / command[0]
    return subprocess.Popen(
        [*command, "--output", path.name], executable=program, cwd=path.parent, stdout=subprocess.DEVNULL
    )


def budget(work: Work, figures: Figures) -> dict[str, float]:
    """Return the CPU microseconds per operation in each stage, summed over the nodes."""
    spent: Counter[str] = Counter()
    for number, cpu_us in enumerate(figures.cpu_us_servers, 1):
        with (OUT / f"{work.key}-node-{number}.txt").open(encoding="utf-8") as lines:
            samples = count(lines)
        for stage, times in samples.items():
            spent[stage] += cpu_us * times / samples.total()
    return {stage: round(spent[stage], 2) for stage in STAGES}


def has_frames(work: Work) -> bool:
    """Return whether the workload sends fixed frames of several records. Deliveries are batched differently."""
    return work.records > 1 and work.kind in ("transactions", "publish")


def print_budgets(found: dict[str, tuple[Work, Figures, dict[str, float]]]) -> None:
    """Print each workload's cost per operation, and per frame if a frame has several."""
    console = make_console()
    title = f"Microseconds of CPU by stage, three nodes together, {commit()}"
    table = Table("work", *(Column(name, justify="right") for name in (*STAGES, "the nodes", "client")), title=title)
    for work, figures, spent in found.values():
        costs_us = [*(spent[stage] for stage in STAGES), sum(figures.cpu_us_servers), figures.cpu_us_client]
        table.add_row(f"{work.key}, each", *(f"{cost_us:,.2f}" for cost_us in costs_us))
        if has_frames(work):
            table.add_row(f"{work.key}, frame", *(f"{cost_us * work.records:,.0f}" for cost_us in costs_us))
    console.print(table)
    for work, figures, _ in found.values():
        console.print(f"{work.key}: {figures.operations_per_s:,.0f}/s; {figures.others_cores} cores went to others")


def parse(words: Sequence[str]) -> argparse.Namespace:
    """Parse the command line, adding defaults for the other options that `Runs` needs."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.flames", description=__doc__)
    parser.add_argument("--only", default=KEYS, help="benchmark keys of make bench (all that use TLS)")
    parser.add_argument("--seconds", type=float, default=15.0, help="sampling time per benchmark (15)")
    parser.add_argument("--rate", type=int, default=25, help="samples per second and node (25)")
    parser.add_argument("--folder", type=Path, default=None, help="directory for the nodes' data (a temporary one)")
    parser.set_defaults(repeats=1, extra_repeats=0, warm_up_s=2.0, queues=4, no_baseline=True, build=OUT)
    options = parser.parse_args(words)
    options.idle_s = options.seconds
    return options


def main() -> int:
    """Measure, print, and write."""
    options = parse(sys.argv[1:])
    OUT.mkdir(parents=True, exist_ok=True)
    found = {}
    with tempfile.TemporaryDirectory(prefix="tallymq-flames-", dir=options.folder) as folder:
        runs = Sampled(Path(folder), options, make_console())
        for row in runs.rows(choose(options.only)):
            if not row.repeats:
                continue
            figures = row.repeats[0]
            found[row.work.key] = row.work, figures, budget(row.work, figures)
    print_budgets(found)
    saved = {key: {"figures": figures.to_json(), "budget_us": spent} for key, (_, figures, spent) in found.items()}
    (OUT / "budget.json").write_text(json.dumps({"commit": commit(), "rows": saved}, indent=2) + "\n", encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
