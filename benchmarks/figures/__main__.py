"""`make figures`: measures the parts of docs/performance.md, saves them in one file, and prints the page's tables.

It needs a quiet machine for up to 45 minutes, root, PostgreSQL, Go, Node.js, and a JDK with Maven.
A part replaces only its own results in the file, so `--only` repeats one that failed or was disturbed.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from benchmarks import report
from benchmarks.compiled import BUILD
from benchmarks.figures.parts import BENCH, PARTS, Part
from benchmarks.measure import module

COMMAND_S_MAX = 1_800
CLEAN_UP_S = 30
Result = dict[str, Any]
"""A part's circumstances, its `command`, and either its `output` or its `failure`."""


def file_system() -> str:
    """Return the type of the file system that gets the servers' data."""
    folder = Path(tempfile.gettempdir()).resolve()
    mounts = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
    return next(mounts[place] for place in (folder, *folder.parents) if place in mounts)


def run(command: list[str]) -> list[str]:
    """Return the lines that a benchmark prints. Raises RuntimeError if it fails or hangs."""
    with tempfile.TemporaryFile("w+") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, process_group=0)
        try:
            with suppress(subprocess.TimeoutExpired):
                process.wait(COMMAND_S_MAX)
        finally:
            status = process.poll()
            end_group(process)
        output.seek(0)
        printed = output.read()
    print(printed, file=sys.stderr)
    if status is None:
        raise RuntimeError(f"the benchmark was stopped after {COMMAND_S_MAX} s")
    if status:
        raise RuntimeError(f"the benchmark ended with {status}")
    return printed.splitlines()


def end_group(process: subprocess.Popen[bytes]) -> None:
    """Let a benchmark remove its files, and kill what it leaves: a stray server would slow the later parts."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            process.wait(CLEAN_UP_S)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def run_rows(command: list[str]) -> list[dict[str, Any]]:
    """Return each repeat of `make bench`, with its row's key and the rival's run after it. Raises RuntimeError."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "rows.json")
        run([*command, "--out", str(path)])
        rows = report.load(path)["rows"]
    repeats = []
    for row in rows:
        rivals = row["baseline"] or [None] * len(row["repeats"])
        for repeat, rival in zip(row["repeats"], rivals, strict=True):
            repeats.append({"key": row["key"], **repeat, "rival": rival})
    return repeats


def install(name: str) -> bool:
    """Download and build what a part needs, and return whether that succeeded."""
    print(f"Installing for {name}", file=sys.stderr)
    try:
        for step in PARTS[name].installs:
            step()
    except AssertionError, OSError, RuntimeError, subprocess.SubprocessError:
        traceback.print_exc()
        return False
    return True


def measure(part: Part, *, is_quick: bool, is_installed: bool) -> Result:
    """Run a part. A failure is recorded instead of raised."""
    words = f"{part.options} {part.quick_options if is_quick else ''}".split()
    result = {
        **report.circumstances(),
        "file_system": file_system(),
        "is_quick": is_quick,
        "command": " ".join(["python -m", part.module, *words]),
    }
    if not is_installed:
        return {**result, "failure": "its programs could not be installed"}
    began = time.monotonic()
    once = run_rows if part.module == BENCH else run
    runs = 1 if is_quick else part.runs
    try:
        result["output"] = [each for _ in range(runs) for each in once(module(part.module, *words))]
    except RuntimeError as error:
        result["failure"] = str(error)
    return {**result, "seconds": round(time.monotonic() - began)}


def origin(result: Result) -> str:
    """Describe where a result comes from. The parts of one sitting have the same description."""
    machine = result["machine"]
    return (
        f"{'A QUICK RUN, NOT A MEASUREMENT. ' if result['is_quick'] else ''}"
        f"Commit {result['commit']} on {result['time'][:10]}: {machine['cores']} cores of {machine['processor']}, "
        f"{machine['memory_mb'] / 1024:.0f} GB, {result['file_system']}, Python {result['python']}"
    )


def print_page(results: dict[str, Result]) -> None:
    """Print the origins of the results, and each part's tables."""
    origins = defaultdict(list)
    for name, result in results.items():
        origins[origin(result)].append(name)
    for text, names in origins.items():
        print(f"{text} ({', '.join(names)})")
    print(f"The parts took {sum(result.get('seconds', 0) for result in results.values()) / 60:.0f} minutes.")
    for name, part in PARTS.items():
        result = results.get(name, {"failure": "it has not run"})
        if "failure" in result:
            print(f'\n## {name}\nNo figures: {result["failure"]}. Run `make figures ARGS="--only {name}"`.')
        else:
            print(f"\n## {name}\n`{result['command']}`\n\n{part.table(result['output'])}")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make figures ARGS=", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=[*PARTS], help="the parts to measure (all)")
    parser.add_argument("--file", type=Path, help="the result file (build/bench/figures.json)")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--print", action="store_true", help="only print the file's tables")
    instead.add_argument("--install", action="store_true", help="only download and build the programs")
    instead.add_argument("--quick", action="store_true", help="test the parts, into build/bench/figures-quick.json")
    given = parser.parse_args()
    given.file = given.file or BUILD / ("figures-quick.json" if given.quick else "figures.json")
    if given.print and not given.file.is_file():
        parser.error(f"there is no file {given.file}")
    if not (given.print or given.install or given.quick) and file_system() == "tmpfs":
        parser.error(f"{tempfile.gettempdir()} is in memory, where fsync costs nothing: set TMPDIR to a disk")
    return given


def main() -> int:
    """Return exit code 1 if a chosen part failed."""
    given = parse_options()
    results = json.loads(given.file.read_text(encoding="utf-8")) if given.file.exists() else {}
    if given.print:
        print_page(results)
        return 0
    # All builds come first, so that a missing tool shows in the first minutes.
    installed = {name: install(name) for name in given.only}
    if given.install:
        return 0 if all(installed.values()) else 1
    for name, is_installed in installed.items():
        print(f"Measuring {name}", file=sys.stderr)
        results[name] = measure(PARTS[name], is_quick=given.quick, is_installed=is_installed)
        report.save(results, given.file)
    print_page(results)
    print(f"\nSaved as {given.file}", file=sys.stderr)
    return 1 if any("failure" in results[name] for name in given.only) else 0


if __name__ == "__main__":
    # A benchmark has its own process group, which only this program's clean-up ends.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
