"""Format a benchmark run as a table or as JSON, and compare two runs."""

import functools
import json
import os
import platform
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import psutil
from rich.console import Console
from rich.table import Table

from benchmarks.measure import OTHERS_CORES_MAX, Figures, medians
from benchmarks.runs import Row

FORMAT = 2
FORMATS_READ = (1, 2)
"""Format 1 had one run per row and no facts, but the compared fields are in the same place."""
COMPARED = ("operations_per_s", "p99_ms", "cpu_us")
# The output width for a file or pipe.
COLUMNS_MIN = 210
Run = Mapping[str, Any]


def make_console() -> Console:
    """Return the console for tables."""
    console = Console()
    return console if console.is_terminal else Console(width=max(console.width, COLUMNS_MIN))


def processor() -> str:
    """Return the CPU's model name."""
    try:
        for line in Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    except OSError:
        pass
    return platform.processor()


@functools.cache
def commit() -> str:
    """Return the current commit, with a + if files are modified, or "" if git cannot tell."""
    command = ["git", "describe", "--always", "--dirty=+", "--abbrev=12"]
    folder = Path(__file__).resolve().parent
    try:
        ran = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=30, check=False)
    except OSError:
        return ""
    return ran.stdout.strip()


def circumstances() -> dict[str, object]:
    """Return the time, the commit and the machine, as a result file records them."""
    return {
        "time": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "commit": commit(),
        "machine": {
            "cores": os.cpu_count(),
            "memory_mb": psutil.virtual_memory().total >> 20,
            "processor": processor(),
            "system": platform.platform(),
        },
        "python": platform.python_version(),
    }


def as_json(rows: Sequence[Row], settings: Mapping[str, object]) -> dict[str, object]:
    """Return the saved form of a run."""
    return {
        "format": FORMAT,
        **circumstances(),
        "commit": settings.get("commit") or commit(),
        "settings": dict(settings),
        "rows": [row.to_json() for row in rows],
    }


def save(run: Run, path: Path) -> None:
    """Writes a run."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(run, indent=2) + "\n", encoding="utf-8")


def load(path: Path) -> dict[str, Any]:
    """Read a saved run. Raises ValueError if the file is not one."""
    run = json.loads(path.read_text(encoding="utf-8"))
    if not isinstance(run, dict) or run.get("format") not in FORMATS_READ:
        raise ValueError(f"{path} is not a run of benchmarks of format {FORMATS_READ[-1]} or before")
    if not (isinstance(run.get("machine"), dict) and isinstance(run.get("rows"), list) and "commit" in run):
        raise ValueError(f"{path} is not a run of benchmarks: it lacks its commit, its machine or its rows")
    for number, row in enumerate(run["rows"], 1):
        if not is_row(row):
            raise ValueError(f"{path} is not a run of benchmarks: row {number} lacks its name or its numbers")
    return run


def is_row(row: object) -> bool:
    """Return whether a row has a name, numeric facts, and either all compared figures or no `cpu_us`."""
    if not (isinstance(row, dict) and isinstance(row.get("name"), str) and isinstance(row.get("facts", {}), dict)):
        return False
    figures = [row.get(key) for key in COMPARED] if "cpu_us" in row else []
    return all(isinstance(value, int | float) for value in (*figures, *row.get("facts", {}).values()))


COLUMNS = (
    "ops/s", "+-", "MB/s", "p50 ms", "p99 ms", "max ms", "CPU us/op", "client", "nodes", "written/B", "switches/op",
    "RSS MB", "others",
)  # fmt: skip


def print_table(rows: Sequence[Row], console: Console) -> None:
    """Print one line per row and one for its baseline, followed by the additional facts."""
    table = Table(title="Three nodes, fsync on each, one machine; medians")
    table.add_column("work")
    for name in COLUMNS:
        table.add_column(name, justify="right")
    for row in rows:
        if (figures := row.figures) is not None:
            table.add_row(row.work.name, *cells(figures))
        if row.baseline:
            bare = medians(row.baseline)
            table.add_row(bare.name, *cells(bare))
    if table.rows:
        console.print(table)
        console.print("+-: highest rate less lowest, of the median; others: cores that other processes used meanwhile,")
        console.print("! marks what they disturbed; written/B: bytes on the disk of each node for each byte of a body")
    for row in rows:
        if facts := facts_of(row):
            console.print(f"{row.work.name}: {'; '.join(facts)}")


def facts_of(row: Row) -> list[str]:
    """Return the notes to print for a row below the table."""
    facts = [f"{name} {value:,g}" for name, value in row.facts.items()]
    if row.ratios:
        pairs = f"{len(row.ratios)} of {len(row.baseline)} pairs undisturbed"
        facts.append(f"{row.ratio:.3f} of the baseline's rate, run right after it ({pairs})")
    elif row.baseline:
        facts.append("no ratio to the baseline: other work disturbed each pair")
    if row.left_out:
        facts.append(f"disturbed repeats left out: {len(row.left_out)}")
    if row.failed_runs:
        facts.append(f"runs that failed: {len(row.failed_runs)}")
    return facts


def cells(figures: Figures) -> list[str]:
    """The cells of a line."""
    busy = f"{figures.others_cores:.2f}{' !' if figures.others_cores > OTHERS_CORES_MAX else ''}"
    return [
        f"{figures.operations_per_s:,.0f}",
        f"{figures.spread:.0%}" if figures.spread else "",
        f"{figures.mb_per_s:,.1f}",
        f"{figures.p50_ms:,.2f}" if figures.p50_ms else "",
        f"{figures.p99_ms:,.2f}" if figures.p99_ms else "",
        f"{figures.max_ms:,.1f}" if figures.max_ms else "",
        f"{figures.cpu_us:,.1f}",
        f"{figures.cpu_us_client:,.1f}",
        "/".join(f"{one:,.1f}" for one in figures.cpu_us_servers),
        "/".join(f"{one:.2f}" for one in figures.written),
        "/".join(f"{one:.2f}" for one in figures.switches),
        "/".join(f"{one:.0f}" for one in figures.rss_mb),
        busy,
    ]


def print_comparison(old: Run, new: Run, console: Console) -> None:
    """The second run beside the first, row by row."""
    table = Table(title=f"{old['commit']} -> {new['commit']}")
    table.add_column("work")
    for name in ("ops/s", "", "p99 ms", "", "CPU us/op", ""):
        table.add_column(name, justify="right")
    before = {row["name"]: row for row in old["rows"]}
    for row in new["rows"]:
        # Rows with only facts, such as the idle benchmarks, have no rate.
        if "cpu_us" in row and "cpu_us" in before.get(row["name"], {}):
            cells = []
            for key in COMPARED:
                first, second = before[row["name"]][key], row[key]
                change = f"{(second / first - 1) * 100:+.0f} %" if first else ""
                cells += [f"{first:,.1f} -> {second:,.1f}", change]
            table.add_row(row["name"], *cells)
    console.print(table)
    for row in new["rows"]:
        facts, earlier = row.get("facts", {}), before.get(row["name"], {}).get("facts", {})
        changed = [f"{name} {earlier[name]:,g} -> {facts[name]:,g}" for name in facts if name in earlier]
        if changed:
            console.print(f"{row['name']}: {'; '.join(changed)}")
    if {**old["machine"], "memory_mb": 0} != {**new["machine"], "memory_mb": 0}:
        console.print("These runs are from different machines: compare each with its own baseline instead.")
