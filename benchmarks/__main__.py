"""`make bench`: the figures of this machine. Prints a table and writes build/bench/<time>.json."""

import argparse
import math
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from benchmarks import before, report
from benchmarks.commits import export_with_load
from benchmarks.runs import Row, Runs
from benchmarks.transfers.programs import resolve_commit
from benchmarks.works import WORKS, choose
from tallymq.proto.broker_logic.validation import QUEUE_COUNT_MAX
from tests.compatibility.releases import python_environment

BUILD = Path(__file__).resolve().parent.parent / "build" / "bench"
WARM_UP_S = 2.0
CONSUMED_MIN = 10_000
"""A smaller backlog may arrive whole during the warm-up."""


def parse() -> argparse.Namespace:
    """Parse and validate the command line."""
    parser = argparse.ArgumentParser(prog="make bench ARGS=", description=__doc__)
    parser.add_argument("--only", default="", help="comma-separated benchmark keys (see --list); * is a wildcard")
    parser.add_argument("--list", action="store_true", help="list the benchmarks and exit")
    parser.add_argument("--seconds", type=float, default=8.0, help="measured time of each run (8)")
    parser.add_argument("--warm-up-s", type=float, help="warm-up before each run (2; with --before, until an expiry)")
    parser.add_argument("--rocketmq-warm-up", type=int, default=80_000, help="messages while its JVMs compile (80,000)")
    parser.add_argument("--idle-s", type=float, default=60.0, help="duration of the idle benchmark (60)")
    parser.add_argument("--repeats", type=int, default=5, help="runs per benchmark; the median is reported (5)")
    parser.add_argument("--extra-repeats", type=int, default=0, help="most extra runs to replace noisy ones (0)")
    parser.add_argument("--queues", type=int, default=4, help="queues of each topic (4)")
    parser.add_argument("--consumed", type=int, default=None, help="messages in the backlog of `consume` (1,000,000)")
    parser.add_argument("--no-baseline", action="store_true", help="skip the baselines")
    parser.add_argument("--folder", type=Path, default=None, help="directory for the nodes' data (a temporary one)")
    other = parser.add_mutually_exclusive_group()
    other.add_argument("--commit", default="", help="measure the nodes and the SDK of this git commit instead")
    other.add_argument("--before", type=resolve_commit, metavar="COMMIT", help="alternate with this commit, with TLS")
    parser.add_argument("--timeout-s", type=int, default=10, help="with --before, the timeout of the loads' calls (10)")
    parser.add_argument("--against", type=Path, default=None, help="a saved run to compare with")
    parser.add_argument("--out", type=Path, default=None, help="where to save this run (build/bench/TIME.json)")
    parser.set_defaults(build=BUILD)
    options = parser.parse_args()
    if options.before:
        options.only = options.only or before.TARGETS
    elif options.warm_up_s is None:
        options.warm_up_s = WARM_UP_S
    if found := list(objections(options)):
        parser.error("; ".join(found))
    return options


def objections(options: argparse.Namespace) -> Iterator[str]:
    """Yield each invalid option, so that it is reported before minutes are spent on measuring."""
    for name, seconds in (("--seconds", options.seconds), ("--idle-s", options.idle_s)):
        if not 0 < seconds < math.inf:
            yield f"{name} is {seconds:g}: it must be a finite number above 0"
    if options.warm_up_s is not None and not 0 <= options.warm_up_s < math.inf:
        yield f"--warm-up-s is {options.warm_up_s:g}: it must be a finite number, 0 or more"
    for name, count, least in (
        ("--repeats", options.repeats, 1),
        ("--timeout-s", options.timeout_s, 1),
        ("--extra-repeats", options.extra_repeats, 0),
        ("--consumed", options.consumed, CONSUMED_MIN),
    ):
        if count is not None and count < least:
            yield f"{name} is {count}: it must be {least} or more"
    if not 1 <= options.queues <= QUEUE_COUNT_MAX:
        yield f"--queues is {options.queues}: it must be 1 to {QUEUE_COUNT_MAX}"
    if options.folder is not None and not takes_files(options.folder):
        yield f"--folder is {options.folder}: it must be a folder that exists and can be written to"
    if options.out is not None and not can_be_saved(options.out):
        yield f"--out is {options.out}: no file can be written there"
    if options.commit and not is_commit(options.commit):
        yield f"--commit is {options.commit}: this repository has no such commit"


def is_commit(name: str) -> bool:
    """Return whether git knows a commit of this name."""
    if not shutil.which("git"):
        return False
    command = ["git", "rev-parse", "--verify", "--end-of-options", f"{name}^{{commit}}"]
    return subprocess.run(command, cwd=Path(__file__).parent, capture_output=True, check=False).returncode == 0


def takes_files(folder: Path) -> bool:
    """Return whether `folder` is a writable directory."""
    return os.access(folder, os.W_OK | os.X_OK) and folder.is_dir()


def can_be_saved(path: Path) -> bool:
    """Return whether a file can be written at `path` once its missing parents are created."""
    nearest = next(place for place in (path, *path.absolute().parents) if os.access(place, os.F_OK))
    return os.access(path, os.W_OK) and not path.is_dir() if nearest == path else takes_files(nearest)


def main() -> int:
    """Return exit code 1 if a benchmark failed, or 2 for an unknown benchmark or an unreadable saved run."""
    options = parse()
    console = report.make_console()
    try:
        works = choose(options.only)
        if options.before and (others := [work.key for work in works if work.kind not in before.KINDS]):
            raise ValueError(f"--before cannot compare {', '.join(others)}: use --commit and `make bench-compare`")
        old = report.load(options.against) if options.against else None
    except (OSError, ValueError) as error:
        print(error, file=sys.stderr)
        return 2
    if options.list:
        for work in WORKS:
            print(f"{work.key:20} {work.name}{' (only where asked for)' if work.long else ''}")
        return 0
    if options.consumed:
        works = [replace(work, stored=options.consumed) if work.key == "consume" else work for work in works]
    rows: list[Row] = []
    path = options.out or BUILD / time.strftime("%Y%m%dT%H%M%SZ.json", time.gmtime())
    saved = (
        "seconds", "warm_up_s", "idle_s", "repeats", "extra_repeats", "rocketmq_warm_up", "queues", "commit",
        "consumed", "before", "timeout_s",
    )  # fmt: skip
    settings = {name: getattr(options, name) for name in saved}
    with tempfile.TemporaryDirectory(prefix="tallymq-bench-", dir=options.folder) as folder:
        if options.commit:
            # Every node and load generator is a child process, and inherits this.
            os.environ.update(python_environment(export_with_load(options.commit, Path(folder) / "release")))
        runs = (before.Alternating if options.before else Runs)(Path(folder), options, console)
        for row in runs.rows(works):
            rows.append(row)
            # Save after each row, so that a later failure does not lose it.
            report.save(report.as_json(rows, settings), path)
    report.print_table(rows, console)
    if options.before:
        before.print_ratios(rows, options.before)
    console.print(f"saved as {path}")
    if old is not None:
        report.print_comparison(old, report.as_json(rows, settings), console)
    return 1 if any(row.failure for row in rows) else 0


if __name__ == "__main__":
    sys.exit(main())
