"""`python -m tests.simulator --seed N` replays one run; `--minutes M` runs many seeds, on every core, by wall clock.

A run that broke a promise is told by its seed, the shortest schedule found that still breaks it, and the end of that
run's trace; the whole trace goes to a file.
"""

import argparse
import math
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from itertools import count, islice
from multiprocessing import get_context
from pathlib import Path

from tests.linearizability.models import build_models
from tests.simulator.reduction import Reduction
from tests.simulator.run import LEVELS, RAFT, Report, build, draw, run, run_with
from tests.simulator.shape import THINK_US, draw_shape
from tests.simulator.swarm.coverage import COMMANDS, MEETINGS
from tests.support.needs import find_program
from tests.workloads.history import write

TRACE_LINES_SHOWN = 80
FOUND_MAX = 3
RAREST_SHOWN = 8
HOUR_US = 3_600_000_000


def models_in(folder: Path) -> Path | None:
    """Build the linearizability checker. If Go is missing, print a note and return None."""
    if find_program("go") is None:
        print("no history is judged by the models: there is no Go here", flush=True)
        return None
    folder.mkdir(parents=True, exist_ok=True)
    return build_models(folder)


def replay(seed: int, level: str, folder: Path, models: Path | None = None) -> int:
    """Run one seed. If it violates an invariant, minimize the fault schedule and print the trace."""
    shape, faults = draw(seed, level)
    report = run_with(seed, shape, faults, models)
    print(line_of(report))
    if not report.violation:
        return 0
    reduction = Reduction(report, shape, faults, models)
    reduction.reduce()
    trace: list[str] = []
    world = build(seed, reduction.shape, reduction.faults, trace)
    try:
        world.run()
    except BaseException as violation:  # noqa: BLE001 - it is what is looked for
        trace.append(f"{type(violation).__name__}: {violation}")
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"seed-{seed}-{level}.trace"
    path.write_text("\n".join(trace) + "\n", encoding="utf-8")
    if level == RAFT:
        write(folder / f"seed-{seed}.history", world.history)
    print(f"\nreduced in {reduction.runs} runs from {len(faults)} to {len(reduction.faults)} events")
    print(f"{reduction.shape}\n{reduction.report.violation}")
    print("\n".join(fault.line() for fault in reduction.faults))
    print(f"\nthe end of its trace, the whole is in {path}:")
    print("\n".join(trace[-TRACE_LINES_SHOWN:]))
    return 1


def line_of(report: Report) -> str:
    """Return one line about a run."""
    figures = report.figures
    return (
        f"seed {report.seed}: {report.level} level: {report.violation or 'every promise kept'}; "
        f"{figures.simulated_us / 1e6:.1f} s simulated, {figures.faults} faults, "
        f"{figures.acknowledged} acknowledged operations, {figures.applied} applied entries, "
        f"hash {figures.trace_hash:08x}"
    )


class Summary:
    """Totals over the runs of one level."""

    def __init__(self, level: str) -> None:
        self.level = level
        self.counts: Counter[str] = Counter()
        self.totals: Counter[str] = Counter()
        self.broken: list[Report] = []

    def add(self, report: Report) -> None:
        figures = report.figures
        self.totals["seeds"] += 1
        self.totals["judged"] += report.is_judged
        self.totals["simulated_us"] += figures.simulated_us
        self.totals["faults"] += figures.faults
        self.totals["acknowledged"] += figures.acknowledged
        self.totals["messages"] += figures.messages
        self.totals["applied"] += figures.applied
        self.totals["snapshots"] += figures.snapshots
        self.totals["changes"] += figures.changes
        self.counts.update(figures.counts)
        if report.violation:
            self.broken.append(report)
            print(line_of(report), flush=True)

    def line(self) -> str:
        totals = self.totals
        details = (
            f"{totals['messages']} messages, {totals['snapshots']} snapshots, {totals['changes']} changes of members, "
            f"{totals['judged']} seeds judged by the models"
            if self.level == RAFT
            else f"{sum(self.counts[name] > 0 for name in COMMANDS)} of {len(COMMANDS)} kinds of commands took effect"
        )
        return (
            f"{self.level} level: {totals['seeds']} seeds, {totals['simulated_us'] / HOUR_US:.2f} simulated hours, "
            f"{totals['faults']} faults, {totals['acknowledged']} acknowledged operations, "
            f"{totals['applied']} applied entries, {details}, {len(self.broken)} broken promises"
        )

    def coverage(self) -> Iterator[str]:
        """Yield how often features met, and how often the rarest commands took effect."""
        yield from (f"{self.counts[name]:9} times {name}" for name in MEETINGS)
        rarest = sorted(COMMANDS, key=self.counts.__getitem__)[:RAREST_SHOWN]
        yield "rarest commands: " + ", ".join(f"{name} {self.counts[name]}" for name in rarest)


def seeds_from(first: int, think_us: int | None, *, only_light: bool) -> Iterator[int]:
    """Yield the seeds whose think time is `think_us` (None for any), optionally only those of light runs."""
    for seed in count(first):
        shape = draw_shape(seed)
        if think_us in (None, shape.think_us) and (shape.is_light or not only_light):
            yield seed


def run_many(
    minutes: float, seeds: Iterator[int], levels: Sequence[str], processes: int, folder: Path, judge_every: int = 0
) -> int:
    """Run seeds until they or the time run out, or FOUND_MAX fail. Model-check every `judge_every`-th (0 for none)."""
    models = models_in(folder) if judge_every and RAFT in levels else None
    end_s = time.monotonic() + 60 * minutes
    said_s = time.monotonic()
    summaries, broken = {level: Summary(level) for level in levels}, list[Report]()
    runs = ((seed, level) for seed in seeds for level in levels)
    upcoming = next(runs)
    print(f"from seed {upcoming[0]}, {processes} processes, {minutes:g} minutes", flush=True)
    with ProcessPoolExecutor(processes, mp_context=get_context("spawn")) as pool:
        waiting: set[Future[Report]] = set()
        while waiting or time.monotonic() < end_s:
            while upcoming and len(waiting) < 2 * processes and time.monotonic() < end_s and len(broken) < FOUND_MAX:
                seed, level = upcoming
                waiting.add(pool.submit(run, seed, models if judge_every and seed % judge_every == 0 else None, level))
                upcoming = next(runs, None)
            if not waiting:
                break
            done, waiting = wait(waiting, return_when=FIRST_COMPLETED)
            for report in (future.result() for future in done):
                summaries[report.level].add(report)
            broken = [report for summary in summaries.values() for report in summary.broken]
            if time.monotonic() - said_s > 60:
                said_s = time.monotonic()
                print(*(summary.line() for summary in summaries.values()), sep="\n", flush=True)
    for summary in summaries.values():
        print(summary.line(), *(summary.coverage() if summary.counts else ()), sep="\n")
    for report in broken:
        replay(report.seed, report.level, folder, models if report.is_judged else None)
    return 1 if broken else 0


def main() -> int:
    """Parse the command line, run the simulator and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulator", description=__doc__)
    parser.add_argument("--seed", type=int, help="replay this one")
    parser.add_argument("--level", choices=LEVELS, help="run only this one; by default each seed runs both")
    parser.add_argument("--minutes", type=float, default=1.0, help="of wall clock, for many seeds")
    parser.add_argument("--first", type=int, default=None, help="the first of many seeds; drawn if not given")
    parser.add_argument("--seeds", type=int, help="stop after so many, even if time is left")
    parser.add_argument("--processes", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--folder", type=Path, default=Path("build/simulator"), help="for traces of what failed")
    parser.add_argument("--judge", type=int, default=0, help="let the models judge each so many-th seed, 0: none")
    parser.add_argument("--light", action="store_true", help="only seeds of small, unhurried clusters")
    parser.add_argument("--think-us", type=int, choices=THINK_US, help="only seeds whose clients pause for so long")
    options = parser.parse_args()
    if not 0 < options.minutes < math.inf:
        parser.error(f"--minutes is {options.minutes:g}: it must be a finite number above 0")
    if options.seeds is not None and options.seeds < 1:
        parser.error(f"--seeds is {options.seeds}: it must be 1 or more")
    if options.processes < 1:
        parser.error(f"--processes is {options.processes}: it must be 1 or more")
    if options.judge < 0:
        parser.error(f"--judge is {options.judge}: it must be 0 or more")
    if options.light and options.think_us == min(THINK_US):
        parser.error("no light run has the quickest clients")
    levels = [options.level] if options.level else LEVELS
    if options.seed is not None:
        models = models_in(options.folder) if options.judge else None
        return max(replay(options.seed, level, options.folder, models) for level in levels)
    first = options.first if options.first is not None else time.time_ns() // 1_000_000 % 1_000_000_000
    seeds = islice(seeds_from(first, options.think_us, only_light=options.light), options.seeds)
    return run_many(options.minutes, seeds, levels, options.processes, options.folder, options.judge)


if __name__ == "__main__":
    sys.exit(main())
