"""`make hot-path`: what a frame and a transfer cost the nodes, beside what is saved."""

import argparse
import cProfile
import pstats
import shutil
import sys
from collections.abc import Sequence

from structlog.testing import capture_logs

from tests.hotpath import sizes, transfers
from tests.hotpath.instructions import count_instructions
from tests.hotpath.saved import CALLS, INSTRUCTIONS, SIZES, STEPS
from tests.hotpath.work import WORKS, Work, run


def main() -> int:
    """Return exit code 1 if a workload costs much more than its baseline."""
    parser = argparse.ArgumentParser(prog="make hot-path ARGS=", description=__doc__)
    parser.add_argument("--only", default="", help="work whose name holds this")
    parser.add_argument("--save", action="store_true", help="save what is found")
    parser.add_argument("--instructions", action="store_true", help="count those, by Valgrind, instead of calls")
    parser.add_argument("--functions", type=int, default=0, help="print so many functions, by calls")
    parser.add_argument("--profile", action="store_true", help="print where the time goes, by cProfile")
    parser.add_argument("--repeats", type=int, default=3, help="beside calls: the least CPU time of so many (3)")
    options = parser.parse_args()
    works = [work for work in WORKS if options.only in work.name]
    if options.instructions:
        if options.profile or options.functions:
            parser.error("--profile and --functions are of calls: leave out --instructions")
        if not shutil.which("valgrind"):
            parser.error("--instructions needs Valgrind (Debian: apt install valgrind)")
        saved, found = INSTRUCTIONS, count_instructions(works)
    else:
        with capture_logs():
            saved, found = CALLS, count_calls(works, options)
    if options.save:
        saved.save(found)
    lines, worse = saved.compare(found)
    print("\n".join(lines))
    if not options.instructions and not options.profile:
        with capture_logs():
            worse += count_steps(options) + count_sizes(options)
    return 1 if worse else 0


def count_steps(options: argparse.Namespace) -> list[str]:
    """Print the steps of a transfer under each load, and return those that exceed their baselines."""
    worse: list[str] = []
    for load in transfers.LOADS:
        if options.only in load.name:
            steps = transfers.run(load)
            if options.save:
                STEPS.save(load.name, steps)
            line, exceeded = STEPS.compare(load.name, steps)
            print(line)
            worse += exceeded
    return worse


def count_sizes(options: argparse.Namespace) -> list[str]:
    """Print the counts of each size of cluster, and return those that exceed their baselines."""
    worse: list[str] = []
    for size in sizes.NODE_COUNTS:
        if options.only in (name := sizes.name_of(size)):
            counts = sizes.run(size)
            if options.save:
                SIZES.save(name, counts)
            line, exceeded = SIZES.compare(name, counts)
            print(line)
            worse += exceeded
    return worse


def count_calls(works: Sequence[Work], options: argparse.Namespace) -> dict[str, float]:
    """Return the calls per frame of each workload, and print the requested details."""
    found: dict[str, float] = {}
    for work in works:
        if options.profile:
            profile = cProfile.Profile()
            profile.runcall(run, work, count=False)
            pstats.Stats(profile).sort_stats("tottime").print_stats(60)
            continue
        cost = run(work, count=True)
        found[work.name] = cost.calls
        cpu_us = min(run(work, count=False).cpu_us for _ in range(options.repeats))
        print(f"{work.name}: {cost.calls:,.0f} calls, {cpu_us:,.0f} us of CPU for a frame")
        for name, calls in cost.by_function.most_common(options.functions):
            print(f"    {calls / work.frames:8.1f}  {name}")
    return found


if __name__ == "__main__":
    sys.exit(main())
