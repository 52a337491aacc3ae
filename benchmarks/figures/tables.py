"""Turns each benchmark's results into the Markdown of docs/performance.md.

A function takes the lines that its benchmark printed, or the repeats that `make bench` saved.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from statistics import median
from typing import Any

from benchmarks.measure import OTHERS_CORES_MAX
from benchmarks.transfers.job import ACCOUNTS
from benchmarks.transfers.libraries import relayed, title
from benchmarks.transfers.pairs import Load
from benchmarks.transfers.programs import GO, JAVA, NODE, PYTHON
from benchmarks.transfers.topics import ONE_TOPIC

Repeat = Mapping[str, Any]

README_MODES = {
    "half messages": "half messages",
    "outbox mode": "[outbox mode](docs/guides/modes.md)",
    "`tallymq relay`": "one INSERT and [`tallymq relay`](docs/guides/relay.md)",
    "polled table": "a polled outbox table, with no broker",
}
CLIENTS = {
    "go-pipelined": "the load generator, with 256 B",
    "go-consumed": "the same, with consumers that keep up",
    "go-small": "8,192 in one Go client, with 256 B",
    "go-large": "256 in one Go client",
    "sdk": "256 in one asyncio client",
    "go-fleet": "128 Go clients",
    "simple": "256, unary gRPC to any node",
    "one": "a lone caller",
}
RELAY_CALLERS = (1, 16)
RELAY_LIBRARIES = (GO, JAVA, NODE)
PUBLISHERS = {"go-publish": "256 in one client", "go-publish-fleet": "128 clients"}

# The benchmark's rows for three topics: apart, apart and advised, on one shard, and on one shard and advised.
# Its independent half messages are the advised way in Python and Go, but plain publishes in Java and Node.js.
INDEPENDENT_IS_ADVISED = ("three topics", "three, independent", "three on one shard", "both")
PUBLISH_ALL_IS_ADVISED = ("three, independent", "three topics", "both", "three on one shard")
WAYS = {
    PYTHON: INDEPENDENT_IS_ADVISED,
    GO: INDEPENDENT_IS_ADVISED,
    JAVA: PUBLISH_ALL_IS_ADVISED,
    NODE: PUBLISH_ALL_IS_ADVISED,
}
PAUSES = re.compile(r"(?P<signal>SIG\w+): the \w+ pauses for (?P<median>\S+) s \((?P<trials>.*)\)")
ROCKETMQ_REPEAT = re.compile(
    r"(?P<server>\w+): (?P<rate>[\d,]+) (?P<unit>.+/s), (?P<failed>\d+) failed; CPU for each: servers (?P<cpu>\S+) us"
)


def markdown(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (head, ["---"] * len(head), *rows))


def read_table(lines: Sequence[str]) -> list[dict[str, str]]:
    """Return the rows of the one table in these lines, with their cells by heading."""
    head, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines if line.startswith("|"))
    return [dict(zip(head, row, strict=True)) for row in rows]


def number(cell: str) -> float:
    """Return a cell's first number, which is the median of its rounds."""
    return float(cell.split()[0].replace(",", ""))


def rounds(cell: str) -> list[float]:
    """Return the numbers in a cell's brackets, which are those of its rounds."""
    return [float(each) for each in cell.partition("(")[2].removesuffix(")").split(",")]


def rounded(value: float) -> str:
    """Keep three digits, since the rounds differ by more than that."""
    return f"{float(f'{value:.3g}'):,.0f}"


def duration(ms: float) -> str:
    if ms >= 1_000:
        return f"{ms / 1_000:.1f} s"
    return f"{ms:.0f} ms" if ms >= 10 else f"{ms:.1f} ms"


def span(values: Sequence[float], form: str) -> str:
    """Return the range of the values, or one value if the ends look alike."""
    return "\N{EN DASH}".join(dict.fromkeys(format(end, form) for end in (min(values), max(values))))


def modes(lines: Sequence[str], columns: Sequence[str]) -> str:
    times = ("sender's transaction", "then to the handler")
    rows = (
        [*(row[name] for name in columns), *(duration(number(row[name])) for name in times)]
        for row in read_table(lines)
    )
    return markdown([*columns, *times], rows)


def transfers(lines: Sequence[str]) -> str:
    """Return the page's table, and the README's summary of it."""
    cells = defaultdict(list)
    for row in read_table(lines):
        cells[row["mode"]].append(f"{row['transfers/s']}/s ({duration(number(row['then to the handler']))})")
    head = ["mode", "the receiver commits each message", "it [commits in groups](docs/guides/modes.md#group-commit)"]
    summary = markdown(head, ([name, *cells[mode]] for mode, name in README_MODES.items()))
    table = modes(lines, ("mode", "the receiver commits", "transfers/s", "of the table's"))
    return f"{table}\n\nFor README.md:\n\n{summary}"


def paced(lines: Sequence[str]) -> str:
    return modes(lines, ("mode", "transfers/s"))


def libraries(lines: Sequence[str]) -> str:
    parts = ("sender", "receiver", "nodes", "PostgreSQL")
    rows = (
        [
            row["client"],
            f"{number(row['transfers/s']):,.0f}",
            f"{number(row['to Python']):.2f}",
            *(row[f"{part}, CPU ms"] for part in parts),
        ]
        for row in read_table(lines)
    )
    return markdown(["library", "transfers/s", "of Python's", *parts], rows)


def relay(lines: Sequence[str]) -> str:
    rows = []
    for callers, block in zip(RELAY_CALLERS, "\n".join(lines).strip().split("\n\n"), strict=True):
        heading = title(Load(ACCOUNTS, callers))
        found = {row["client"]: row[heading] for row in read_table(block.splitlines())}
        for library in RELAY_LIBRARIES:
            halves = found[library]
            inserts = found[relayed(library)]
            # Round by round, because the machine's speed drifts.
            ratio = median(ours / theirs for ours, theirs in zip(rounds(inserts), rounds(halves), strict=True))
            rows.append([library, str(callers), f"{number(inserts):,.0f}", f"{ratio:.1f}"])
    return markdown(["library", "callers", "the relay, transfers/s", "times the rate of half messages"], sorted(rows))


def topics(lines: Sequence[str]) -> str:
    found = {(row["library"], row["publishes to"]): row for row in read_table(lines)}

    def cell(library: str, way: str) -> str:
        rate = number(found[library, way]["transactions/s of 16 callers"])
        lone_ms = number(found[library, way]["a lone caller's p50, ms"])
        return f"{rate:,.0f} ({lone_ms:.1f})"

    names = ("three", "three, advised call", "three on one shard", "**three on one shard, advised call**")
    rows = [["one", *(cell(library, ONE_TOPIC) for library in WAYS)]]
    for place, name in enumerate(names):
        rows.append([name, *(cell(library, ways[place]) for library, ways in WAYS.items())])
    ratios = (number(found[library, ways[-1]]["to one topic"]) for library, ways in WAYS.items())
    rows.append(["that, of one topic's rate", *(f"{ratio:.2f}" for ratio in ratios)])
    return markdown(["topics", *WAYS], rows)


def keys(lines: Sequence[str]) -> str:
    head = ["consumer", "500 keys in turn", "five of each in a row", "by Zipf's law", "one key", "memory, MB"]
    rows = []
    for row in read_table(lines):
        *cells, _ratio, short_backlog_mb, long_backlog_mb = row.values()
        rows.append([*cells, f"{short_backlog_mb} ({long_backlog_mb})"])
    return markdown(head, rows)


def failover(lines: Sequence[str]) -> str:
    cells = defaultdict(list)
    for found in filter(None, map(PAUSES.fullmatch, lines)):
        trials = [float(pause) for pause in found["trials"].split(",")]
        cells[found["signal"]].append(f"{found['median']} ({span(trials, '.1f')})")
    head = ["the leader gets", "the producer pauses, s", "the consumer pauses, s"]
    return markdown(head, ([signal, *pauses] for signal, pauses in cells.items()))


def rocketmq(lines: Sequence[str]) -> str:
    repeats = defaultdict(list)
    for found in filter(None, map(ROCKETMQ_REPEAT.match, lines)):
        repeats[found["unit"], found["server"]].append(found)
    rows = []
    for unit in ("transactions/s", "messages consumed/s"):
        both = (repeats[unit, "tallymq"], repeats[unit, "rocketmq"])
        ours, theirs = (median(number(repeat["rate"]) for repeat in server) for server in both)
        costs = (span([number(repeat["cpu"]) for repeat in server], ",.0f") for server in both)
        rows.append([unit, f"{ours:,.0f}", f"{theirs:,.0f}", f"{ours / theirs:.2f}" if theirs else "", *costs])
    head = ["work", "TallyMQ", "RocketMQ", "ratio", "TallyMQ's CPU, µs", "RocketMQ's CPU, µs"]
    failing = sorted({server for (_, server), own in repeats.items() if any(int(each["failed"]) for each in own)})
    warnings = [f"SOME CALLS FAILED on {server}." for server in failing]
    warnings += [line for line in lines if "STALLED" in line]
    return "\n\n".join([markdown(head, rows), *warnings])


def by_key(repeats: Sequence[Repeat]) -> dict[str, list[Repeat]]:
    found = defaultdict(list)
    for repeat in repeats:
        found[repeat["key"]].append(repeat)
    return found


def middle(repeats: Iterable[Repeat], figure: str) -> float:
    return median(repeat[figure] for repeat in repeats)


def disturbances(repeats: Sequence[Repeat]) -> str:
    """Return a warning that names the rows beside which other processes ran, if there are any."""
    disturbed = {
        repeat["key"]
        for repeat in repeats
        for run in (repeat, repeat["rival"])
        if run and run["others_cores"] > OTHERS_CORES_MAX
    }
    return f"\n\nDISTURBED by other processes in some round: {', '.join(sorted(disturbed))}." if disturbed else ""


def clients(repeats: Sequence[Repeat]) -> str:
    """Return the table of the rates, that of the CPU times, and the rate of a consumer."""
    found = by_key(repeats)
    rates = []
    costs = []
    for key, callers in CLIENTS.items():
        own = found[key]
        latencies = (duration(middle(own, figure)) for figure in ("p50_ms", "p99_ms"))
        rates.append([callers, rounded(middle(own, "operations_per_s")), *latencies])
        # A lone caller waits for each reply and saturates no core, so its costs predict no limit.
        if key != "one":
            nodes_us = median(sum(repeat["cpu_us_servers"]) for repeat in own)
            # The leader differs between the rounds. It is the busiest node.
            leader_us = median(max(repeat["cpu_us_servers"]) for repeat in own)
            times = (
                f"{us:,.1f}" if us < 10 else rounded(us) for us in (middle(own, "cpu_us_client"), nodes_us, leader_us)
            )
            costs.append([callers, *times, rounded(1e6 / leader_us)])
    consumed = rounded(middle(found["handler"], "operations_per_s"))
    blocks = (
        markdown(["callers", "transactions/s", "p50", "p99"], rates),
        markdown(["callers", "client, µs", "three nodes, µs", "the leader, µs", "its core allows, a second"], costs),
        f"A Python consumer with an empty handler takes {consumed} messages a second.",
    )
    return "\n\n".join(blocks) + disturbances(repeats)


def nats(repeats: Sequence[Repeat]) -> str:
    rows = []
    for key, own in by_key(repeats).items():
        ours = middle(own, "operations_per_s")
        theirs = middle((repeat["rival"] for repeat in own), "operations_per_s")
        # Round by round, because the machine's speed drifts.
        ratio = median(repeat["operations_per_s"] / repeat["rival"]["operations_per_s"] for repeat in own)
        rows.append([PUBLISHERS[key], rounded(ours), rounded(theirs), f"{ratio:.2f}"])
    return markdown(["callers", "TallyMQ, publishes/s", "JetStream", "ratio"], rows) + disturbances(repeats)
