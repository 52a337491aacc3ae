"""Run a load generator and sample the server processes that it loads."""

import json
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields
from typing import Any

import psutil

from benchmarks.sampling import Sample, Used
from benchmarks.works import Work
from tallymq.cli.bench.load.result import joined

# A run counts as disturbed if other processes used more than this many cores.
OTHERS_CORES_MAX = 0.1


@dataclass
class Figures:
    """The results of one run, or the medians of several. Rates are per second.

    Lists have one value per server, in node order. CPU is in microseconds per operation, `switches` in context switches
    per operation, and `written` in bytes per body byte. `spread` is the range of the rates divided by their median.

    Percentiles avoid coordinated omission: an open loop times each operation from its scheduled start, and a closed
    loop adds the omitted samples (`Latencies.corrected`). If the added samples lower a percentile, the observed value
    is used. `p50_seen_ms` and `p99_seen_ms` are always the observed values.

    `details` has further figures per operation that the load generator reports.
    """

    name: str
    operations_per_s: float
    mb_per_s: float
    p50_ms: float
    p90_ms: float
    p99_ms: float
    p999_ms: float
    max_ms: float
    p50_seen_ms: float
    p99_seen_ms: float
    cpu_us: float
    cpu_us_client: float
    cpu_us_servers: list[float]
    written: list[float]
    switches: list[float]
    rss_mb: list[float]
    others_cores: float
    load_average: float
    unsent: int = 0
    spread: float = 0.0
    histogram: str = ""
    details: dict[str, float] = field(default_factory=dict)

    def to_json(self) -> dict[str, object]:
        """Return the fields as a dict for JSON."""
        return asdict(self)


def medians(repeats: Sequence[Figures]) -> Figures:
    """The median of each figure over these runs; each run keeps its own histogram."""
    found: dict[str, Any] = {"name": repeats[0].name}
    for each in fields(Figures)[1:]:
        values = [getattr(one, each.name) for one in repeats]
        if isinstance(values[0], list):
            # The leader differs between runs, so the median of each node could be that of a follower every time.
            found[each.name] = sorted(values, key=sum)[len(values) // 2]
        elif isinstance(values[0], dict):
            found[each.name] = {name: statistics.median([one[name] for one in values]) for name in values[0]}
        elif not isinstance(values[0], str):
            found[each.name] = statistics.median(values)
    rates = [one.operations_per_s for one in repeats]
    found["spread"] = round((max(rates) - min(rates)) / found["operations_per_s"], 3) if any(rates) else 0.0
    return Figures(**found)


def module(name: str, *words: object) -> list[str]:
    """The command that runs a module of ours."""
    return [sys.executable, "-m", name, *(str(word) for word in words)]


def generator(work: Work, address: str, topic: str, seconds: float, warm_up_s: float) -> list[str]:
    """The command that offers this work in frames (`benchmarks.load`) to the node at `address`."""
    return module(
        "benchmarks.load", work.kind, address, topic, "--records", work.records, "--body-bytes", work.body_bytes,
        "--in-flight", work.in_flight, "--rate", work.rate, "--seconds", seconds, "--warm-up-s", warm_up_s,
    )  # fmt: skip


def limit_s(seconds: float) -> float:
    """Return the timeout for a run that measures for `seconds`."""
    return 30 * seconds + 120


def run_load(
    name: str,
    command: Sequence[str],
    servers: Sequence[psutil.Process],
    timeout_s: float,
    line: str = "",
    closed: bool = True,
    processes: int = 1,
) -> Figures:
    """Run load generators with `line` on stdin, sampling the servers between their "begin" and "end".

    Raises RuntimeError if one fails.
    """
    pipe = subprocess.PIPE
    loads = [subprocess.Popen(command, stdout=pipe, stdin=pipe, text=True) for _ in range(processes)]

    def kill() -> None:
        for load in loads:
            load.kill()

    # Kill a hung generator, which closes its output and makes the reads below fail.
    watchdog = threading.Timer(timeout_s, kill)
    watchdog.start()
    try:
        start_together(loads, line)
        expect(loads, "begin")
        first, average = Sample.of(servers), psutil.getloadavg()[0]
        expect(loads, "end")
        used = Used.between(first, Sample.of(servers))
        summaries = [summary_of(load) for load in loads]
    finally:
        watchdog.cancel()
        kill()
        for load in loads:
            load.wait()
    return figures_of(name, summaries, used, closed, average)


def start_together(loads: Sequence[subprocess.Popen[str]], line: str) -> None:
    """Write the line that starts the generators. Several get it once all wait for it, so that their runs coincide."""
    if len(loads) > 1:
        processes = [psutil.Process(load.pid) for load in loads]
        while any(each.status() in (psutil.STATUS_RUNNING, psutil.STATUS_DISK_SLEEP) for each in processes):
            time.sleep(0.1)
    for load in loads:
        assert load.stdin is not None
        with load.stdin:
            load.stdin.write(line + "\n")


def summary_of(load: subprocess.Popen[str]) -> dict[str, Any]:
    """Read a generator's last line, and wait for its end. Raises RuntimeError if it has failed."""
    assert load.stdout is not None
    summary: dict[str, Any] = json.loads(load.stdout.readline() or "{}")
    load.wait()
    if summary.get("failures"):
        raise RuntimeError(f"{summary['failures']}: {summary['last_failure']}")
    if load.returncode:
        raise RuntimeError(f"the load generator ended with {load.returncode}")
    return summary


def figures_of(
    name: str, summaries: Sequence[Mapping[str, Any]], used: Used, closed: bool, load_average: float
) -> Figures:
    """Combine the load generators' summaries with the servers' resource use. The details are those of the first."""
    found = joined(summaries, closed=closed)
    operations = max(1, found.operations)

    def worse_ms(percent: float) -> float:
        return max(found.safe.percentile_ms(percent), found.seen.percentile_ms(percent))

    return Figures(
        name=name,
        operations_per_s=found.operations_per_s,
        mb_per_s=found.mb_per_s,
        p50_ms=worse_ms(50.0),
        p90_ms=worse_ms(90.0),
        p99_ms=worse_ms(99.0),
        p999_ms=worse_ms(99.9),
        max_ms=found.safe.max_ms,
        p50_seen_ms=found.seen.percentile_ms(50.0),
        p99_seen_ms=found.seen.percentile_ms(99.0),
        cpu_us=round((sum(used.cpu_s) + found.client_cpu_s) / operations * 1e6, 2),
        cpu_us_client=round(found.client_cpu_s / operations * 1e6, 2),
        cpu_us_servers=[round(one / operations * 1e6, 2) for one in used.cpu_s],
        written=[round(one / found.body_bytes, 3) for one in used.written_bytes] if found.body_bytes else [],
        switches=[round(one / operations, 3) for one in used.switches],
        rss_mb=used.rss_mb,
        others_cores=used.others_cores(found.client_cpu_s),
        load_average=round(load_average, 2),
        unsent=found.unsent,
        histogram=found.seen.encoded() if found.seen.count else "",
        details={name: round(value, 2) for name, value in summaries[0].get("details", {}).items()},
    )


def expect(loads: Sequence[subprocess.Popen[str]], word: str) -> None:
    """Read a line from each load generator. Raises RuntimeError unless it is `word`."""
    for load in loads:
        assert load.stdout is not None
        line = load.stdout.readline()
        if line.strip() != word:
            raise RuntimeError(f"the load generator failed before it said {word!r}: {line!r}, exit {load.poll()}")
