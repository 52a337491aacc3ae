"""Find what blocks a node's event loop: `python -m benchmarks.stalls [--seconds 600]`.

Three nodes with peer TLS handle transactions in frames of 256 x 1 KiB at half of their capacity. Every loop iteration
is timed in CPU time of the loop's thread, which excludes the machine's other load, and a second thread records the
stack of long iterations. Prints the distribution and the longest iterations with their stacks, and exits with 1 if any
took more than 50 ms. The nodes use asyncio's slower default loop, because uvloop has no hook for this.
"""

import argparse
import asyncio
import contextlib
import gc
import json
import os
import selectors
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from benchmarks.measure import generator, run_load
from benchmarks.works import LARGE
from tests.support.nodes import Cluster

LIMIT_S = 0.050
LOOKED_AT_S = 0.010
"""Iterations that take at least this long are recorded with their stack."""
LOOK_EVERY_S = 0.005
STEPS_S = (0.005, 0.010, 0.020, 0.050, 0.100)
KEPT_MAX = 200
FRAMES_SHOWN = 12
WARM_UP_S = 2.0
TOP_RATE_S = 10.0
"""The duration of the run that measures the maximum rate, half of which is then offered."""
OUT = "TALLYBENCH_STALLS"
"""The environment variable that names the file for a node's results."""


class TimedSelector(selectors.DefaultSelector):
    """Times each event loop iteration as the span between two `select` calls."""

    def __init__(self) -> None:
        super().__init__()
        self.turns = 0
        self.by_step: Counter[float] = Counter()
        self.longest: list[dict[str, object]] = []
        self.began_s = self.collected_s = self._cpu_s = 0.0
        self.seen: Counter[str] = Counter()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if self.began_s:
            # The first call ends no iteration.
            self._note(time.thread_time() - self._cpu_s)
        self.began_s = 0.0
        try:
            return super().select(timeout)
        finally:
            self.began_s, self._cpu_s = time.perf_counter(), time.thread_time()

    def _note(self, cpu_s: float) -> None:
        self.turns += 1
        if cpu_s >= STEPS_S[0]:
            for step_s in STEPS_S:
                self.by_step[step_s] += cpu_s >= step_s
        if cpu_s >= LOOKED_AT_S:
            self.longest.append(
                {
                    "cpu_ms": round(cpu_s * 1e3, 1),
                    "wall_ms": round((time.perf_counter() - self.began_s) * 1e3, 1),
                    "collector_ms": round(self.collected_s * 1e3, 1),
                    "at": self.seen.most_common(1)[0][0] if self.seen else "",
                }
            )
            self.longest.sort(key=lambda stall: -float(str(stall["cpu_ms"])))
            del self.longest[KEPT_MAX:]
        self.collected_s = 0.0
        self.seen.clear()

    def collector(self, phase: str, _information: object) -> None:
        """Time the garbage collector, where it runs on the loop's thread."""
        if self.began_s and threading.current_thread() is threading.main_thread():
            self.collected_s += time.thread_time() * (1 if phase == "stop" else -1)

    def look(self) -> None:
        """Sample the loop thread's stack during long iterations. Runs in its own thread."""
        main = threading.main_thread().ident
        assert main is not None
        while True:
            time.sleep(LOOK_EVERY_S)
            if self.began_s and time.perf_counter() - self.began_s > LOOK_EVERY_S:
                frame = sys._current_frames().get(main)
                stack = traceback.extract_stack(frame)[-FRAMES_SHOWN:] if frame is not None else []
                places = [f"{item.filename.rpartition('/')[2]}:{item.lineno} {item.name}" for item in stack]
                self.seen[" < ".join(reversed(places))] += 1

    def found(self) -> dict[str, object]:
        """Return the results for the output file."""
        steps = {f"{step_s * 1e3:.0f} ms": self.by_step[step_s] for step_s in STEPS_S}
        return {"turns": self.turns, "at_least": steps, "longest": self.longest}


def node(arguments: Sequence[str]) -> int:
    """Run a node whose loop is timed."""
    selector = TimedSelector()

    class Policy(asyncio.DefaultEventLoopPolicy):
        def new_event_loop(self) -> asyncio.AbstractEventLoop:
            return asyncio.SelectorEventLoop(selector)

    # Without uvloop, the node falls back to asyncio's loop.
    sys.modules["uvloop"] = None  # type: ignore[assignment]
    asyncio.set_event_loop_policy(Policy())
    threading.Thread(target=selector.look, daemon=True).start()
    gc.callbacks.append(selector.collector)
    from tallymq.service.__main__ import main as run_node

    code = run_node(arguments)
    Path(os.environ[OUT]).write_text(json.dumps(selector.found()), encoding="utf-8")
    return code


def measure(folder: Path, options: argparse.Namespace) -> dict[str, dict[str, object]]:
    """Run the load and return each node's results, by name."""
    with Cluster.create(folder, node_count=3) as cluster:
        for one in cluster.nodes:
            out = folder / f"{one.name}.json"
            one.environment = {OUT: str(out), "PYTHONPATH": os.environ.get("PYTHONPATH", "")}
            one.wrapper = (sys.executable, "-m", "benchmarks.stalls", "--as-node")
        cluster.start()
        cluster.create_topic("stalls", options.queues)
        address = cluster.nodes[0].client_address
        command = generator(LARGE, address, "stalls", TOP_RATE_S, WARM_UP_S)
        found = run_load("all", command, cluster.processes(), timeout_s=300)
        rate = found.operations_per_s / LARGE.records / 2
        print(f"{found.operations_per_s:,.0f} transactions a second at most; {rate:.1f} frames a second for", end=" ")
        print(f"{options.seconds:.0f} s", flush=True)
        command = generator(replace(LARGE, rate=rate), address, "stalls", options.seconds, WARM_UP_S)
        half = run_load("half", command, cluster.processes(), 3 * options.seconds + 300, closed=False)
        print(f"{half.operations_per_s:,.0f}/s, p99 {half.p99_ms:.0f} ms, {half.others_cores:.1f} cores to others")
        for one in cluster.nodes:
            one.stop()
        return {one.name: json.loads((folder / f"{one.name}.json").read_text()) for one in cluster.nodes}


def main() -> int:
    """Return exit code 1 if any loop iteration exceeded the CPU time limit."""
    if "--as-node" in sys.argv:
        # The remaining arguments are the node's own command: `python -m tallymq.service.entry ...`.
        return node(sys.argv[sys.argv.index("tallymq.service.entry") + 1 :])
    parser = argparse.ArgumentParser(prog="python -m benchmarks.stalls", description=__doc__)
    parser.add_argument("--seconds", type=float, default=600.0, help="duration of the run, at half load (600)")
    parser.add_argument("--queues", type=int, default=4)
    parser.add_argument("--show", type=int, default=10, help="longest iterations to print per node (10)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="tallymq-stalls-") as folder, contextlib.suppress(BrokenPipeError):
        found = measure(Path(folder) / "cluster", options)
    worst_ms = 0.0
    for name, figures in found.items():
        print(f"{name}: {figures['turns']:,} turns; at least {figures['at_least']}")
        longest = figures["longest"]
        assert isinstance(longest, list)
        for stall in longest[: options.show]:
            print(f"  {stall['cpu_ms']} ms of CPU in {stall['wall_ms']} ms, collector {stall['collector_ms']} ms")
            print(f"    {stall['at']}")
        worst_ms = max([worst_ms, *(stall["cpu_ms"] for stall in longest)])
    print(f"the longest took {worst_ms} ms of CPU")
    return 1 if worst_ms > LIMIT_S * 1e3 else 0


if __name__ == "__main__":
    sys.exit(main())
