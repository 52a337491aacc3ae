"""`tallymq plan`: its options and its output."""

import math
import re
import textwrap
from collections.abc import Sequence
from dataclasses import asdict
from typing import BinaryIO

import click
from click.core import ParameterSource

from tallymq._base.formats import duration_text, size_text
from tallymq._shared.cluster.progress import VOTERS_MAX
from tallymq.cli.capacity import costs, model, sources
from tallymq.cli.capacity.trend import TREND_MS_MIN, node_trend
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Column, Item
from tallymq.cli.values import duration, size
from tallymq.proto.parsing import RATE_MAX

SIZE_BYTES_MAX = 4_128_768
DISK_BYTES_MIN = 8 << 30
_RATE = re.compile(r"(\d{1,3}(?:[,_]\d{3})+|\d{1,20}(?:\.\d+)?(?:e\d\d?)?) ?([kKM]?) ?(?:/ ?([a-z]+))?", re.ASCII)
_NEED_RATE = (
    "size_bytes",
    "retention_ms",
    "kind",
    "groups",
    "clients",
    "databases",
    "topics",
    "beside",
    "replicas",
    "disk_bytes_max",
    "bench",
    "reference",
)
_MULTIPLES = {"": 1, "k": 1e3, "K": 1e3, "M": 1e6}
_PERIODS_S = {"s": 1, "sec": 1, "m": 60, "min": 60, "h": 3_600, "hour": 3_600, "d": 86_400, "day": 86_400}


def _rate(text: str) -> float:
    match = _RATE.fullmatch(text.strip())
    if match is None or (match[3] or "s") not in _PERIODS_S:
        raise click.BadParameter(f"{text!r} is not a rate; write for example 20000, 20k/s or 1e9/day.")
    per_s = float(match[1].replace(",", "")) * _MULTIPLES[match[2]] / _PERIODS_S[match[3] or "s"]
    if not 0 < per_s <= RATE_MAX:
        raise click.BadParameter(f"{text!r} is not above 0 and at most {RATE_MAX:,} a second.")
    return per_s


def _message_size(text: str) -> int:
    if not 1 <= (size_bytes := size(text)) <= SIZE_BYTES_MAX:
        raise click.BadParameter(f"{text!r} is not between 1 and {SIZE_BYTES_MAX:,} bytes.")
    return size_bytes


def _retention(text: str) -> int:
    if not (retention_ms := duration(text)):
        raise click.BadParameter("it must be above 0.")
    return retention_ms


def _disk_size(text: str) -> int:
    if (size_bytes := size(text)) < DISK_BYTES_MIN:
        raise click.BadParameter(f"{text!r} is less than {size_text(DISK_BYTES_MIN)}.")
    return size_bytes


@click.command(
    cls=Command,
    examples=(
        "tallymq plan --rate 20000 --size 1KiB --retention 7d",
        "tallymq plan --rate 500 --clients 200",
        "tallymq plan --rate 3000 --clients 20 --kind outbox",
        "tallymq plan --rate 2000 --topics 3 --beside",
        "tallymq plan --rate 1e9/day --groups 3 --disk 4TB --bench bench.json",
        "tallymq plan",
    ),
)
@click.option("--rate", type=_rate, metavar="RATE", help="Messages a second, or such as 20k/s or 1e9/day.")
@click.option("--size", "size_bytes", type=_message_size, default="1KiB", show_default=True, metavar="SIZE",
              help="Mean size of a message with its key and headers, after compression.")  # fmt: skip
@click.option("--retention", "retention_ms", type=_retention, default="7d", show_default=True, metavar="DURATION",
              help="How long messages are kept.")  # fmt: skip
@click.option("--kind", type=click.Choice(model.KINDS), default="transactions", show_default=True,
              help="How messages are sent: as half messages, plainly, or through an outbox or the relay.")  # fmt: skip
@click.option("--groups", type=click.IntRange(0, 1_000), default=1, show_default=True,
              help="Consumer groups that receive each message.")  # fmt: skip
@click.option("--clients", type=click.IntRange(1, 1_000_000), default=1, show_default=True,
              help="Client processes that send, and that consume in each group. Only callers in one process share "
                   "frames.")  # fmt: skip
@click.option("--databases", type=click.IntRange(1, 1_000_000), default=1, show_default=True,
              help="With --kind outbox: the databases or services that have an outbox each.")  # fmt: skip
@click.option("--topics", type=click.IntRange(1, 100), default=1, show_default=True,
              help="Topics that each transaction publishes one message to. --rate counts transactions.")  # fmt: skip
@click.option("--beside", is_flag=True, help="Those topics are on one shard, as after `topic create --beside`.")
@click.option("--replicas", type=click.IntRange(3, 5), default=3, show_default=True, help="The replication factor.")
@click.option("--disk", "disk_bytes_max", type=_disk_size, metavar="SIZE", help="The largest disk of a node.")
@click.option("--bench", type=click.File("rb"), help="Take CPU costs from `tallymq bench -o json`; asks no server.")
@click.option("--reference", is_flag=True, help="Take CPU costs from the reference machine; asks no server.")
@pass_run
def plan(
    run: Run,
    rate: float | None,
    size_bytes: int,
    retention_ms: int,
    kind: str,
    groups: int,
    clients: int,
    databases: int,
    topics: int,
    beside: bool,
    replicas: int,
    disk_bytes_max: int | None,
    bench: BinaryIO | None,
    reference: bool,
) -> None:
    """Estimate the nodes, shards, disk and network for a workload, with headroom for one lost node.

    By default it measures the running cluster, and also says when each node's disk and CPU run out at the last hour's
    trend. Without --rate it prints only that.
    """
    if bench is not None and reference:
        raise click.UsageError("Give either --bench or --reference, not both.")
    if rate is None:
        _reject_workload_options(click.get_current_context())
    _check_shape(kind, topics=topics, beside=beside, databases=databases)
    trends: list[Item] | None = None
    if bench is None and not reference:
        is_optional = rate is not None and not run.names_servers
        speed, trends = _ask_cluster(run, clients, databases if kind == "outbox" else None, is_optional=is_optional)
    else:
        speed = sources.REFERENCE if bench is None else sources.from_bench(bench)
    item: dict[str, object] = {"workload": None, "plan": None, "source": None, "assumptions": [], "trend": trends}
    if rate is not None:
        workload = model.Workload(rate, size_bytes, kind, groups, replicas, clients, topics, beside, databases)
        found = model.plan(workload, speed.slowdown, retention_ms, disk_bytes_max)
        assumptions = [speed.note, *_assumptions(workload, found)]
        item["workload"] = _workload_item(workload) | {"retention_ms": retention_ms}
        item |= {"plan": asdict(found), "source": speed.source, "assumptions": assumptions}
        if not run.printer.for_programs:
            _print_plan(run, workload, retention_ms, found, assumptions)
    if run.printer.for_programs:
        run.printer.one(item, ())
    elif trends is not None:
        _print_trends(run, trends, is_first=rate is None)


def _check_shape(kind: str, *, topics: int, beside: bool, databases: int) -> None:
    """Raise UsageError for options that contradict each other."""
    if topics > 1 and kind == "publish":
        raise click.UsageError("--topics needs --kind transactions or outbox. For plain messages, add up the rates.")
    if beside and topics == 1:
        raise click.UsageError("--beside needs --topics of 2 or more.")
    if databases > 1 and kind != "outbox":
        raise click.UsageError("--databases needs --kind outbox.")


def _workload_item(workload: model.Workload) -> dict[str, object]:
    item = asdict(workload)
    if workload.topics == 1:
        del item["topics"], item["beside"]
    if workload.kind != "outbox":
        del item["databases"]
    return item


def _reject_workload_options(context: click.Context) -> None:
    """Raise UsageError for an option that would be ignored without --rate."""
    for each in context.command.params:
        if each.name in _NEED_RATE and context.get_parameter_source(each.name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"{each.opts[0]} needs --rate.")


def _ask_cluster(
    run: Run, clients: int, databases: int | None, *, is_optional: bool
) -> tuple[sources.Speed, list[Item] | None]:
    """Return the cluster's speed and its nodes' trends. Raises Failure, unless no answer is needed and none comes."""
    try:
        cluster = run.reader.survey()
    except Failure as failure:
        if failure.exit is not Exit.UNAVAILABLE or not is_optional:
            raise
        run.printer.say(f"No cluster answers at {run.servers[0]}; planning as with --reference.")
        return sources.REFERENCE, None
    histories = run.reader.histories(cluster)
    trends = [node_trend(answer, histories.get(answer.node)) for answer in cluster.answers]
    if missing := [answer.node for answer in cluster.answers if answer.node not in histories]:
        note = f"The load of {', '.join(missing)} is unknown. {sources.REFERENCE.note}"
        return sources.Speed(1.0, sources.REFERENCE.source, note), trends
    return sources.from_history(histories, cluster.replicas_per_shard, clients, databases), trends


def _assumptions(workload: model.Workload, found: model.Plan) -> list[str]:
    headroom = f"{model.RATE_SHARE:.0%} of the sustainable rate and {model.DISK_SHARE:.0%} of each disk"
    assumptions = [
        "The rate is steady. For peaks, take the nodes from the peak rate and the total disk from the mean rate.",
        "Each node has a core and an SSD of its own.",
        _clients_assumption(workload),
        "Unary calls, such as RocketMQ's clients make, cost over ten times the CPU of shared frames.",
        f"With one node lost, at most {headroom} are used.",
        "Consumers keep up: a message that a group has not finished outlasts its retention.",
        "The network figures leave out rebuilding a replica, which adds up to 64 MiB/s.",
        "Topics, or the queues of a busy one, are spread evenly over the shards.",
    ]
    if workload.kind == "outbox":
        assumptions.append(
            "The databases share the rate evenly, and each shipper has a core like a node's. The databases' own work"
            " is not counted, and may be the limit."
        )
    elif workload.topics > 1:
        assumptions.append(
            "Several topics cost a multiple of one that was measured for up to three, with one decision for all. The"
            " load that the CPU costs are from is taken to have one topic for each transaction."
        )
    if found.nodes > workload.replicas:
        assumptions += _scaling_assumptions(workload, found)
    if found.clusters > 1:
        assumptions.append(
            f"A cluster has at most {model.NODES_MAX} nodes, so the application must divide its topics among"
            " independent clusters. No transaction spans two of them."
        )
    return assumptions


def _scaling_assumptions(workload: model.Workload, found: model.Plan) -> list[str]:
    largest = costs.MEASURED_NODES[-1]
    basis = f"is extrapolated: it was measured up to {largest} nodes" if found.nodes > largest else "was measured"
    share = f"Each of {found.nodes} nodes carries {workload.efficiency(found.nodes):.0%} of what it would"
    return [
        f"{share} in a cluster of three. That {basis} on one machine, and not across machines.",
        f"The shards come from `tallymq shard add --total {found.shards}`.",
        "Messages have no key. Keys scatter a shared client's messages over more frames: measure such a load.",
    ]


def _clients_assumption(workload: model.Workload) -> str:
    if workload.kind == "outbox":
        return (
            "One shipper sends each database's messages in batches, however many processes write them. Each group has"
            f" {workload.clients:,} consuming process{'' if workload.clients == 1 else 'es'} (--clients), so"
            f" {workload.lone_share:.0%} of the deliveries pay for frames of their own."
        )
    if workload.clients == 1:
        return (
            "The callers are in one client process, or a few, and share frames. Many processes with one request each,"
            " as under gunicorn, cost about ten times the CPU: give their number as --clients."
        )
    return (
        f"{workload.clients:,} client processes send, and as many consume in each group, so"
        f" {workload.lone_share:.0%} of the messages pay for frames of their own."
    )


def _print_plan(
    run: Run, workload: model.Workload, retention_ms: int, found: model.Plan, assumptions: Sequence[str]
) -> None:
    rate = f"{workload.rate:,.0f}" if workload.rate >= 100 else f"{workload.rate:.3g}"
    kind = "transactions" if workload.kind == "transactions" or workload.topics > 1 else "messages"
    groups = f"{workload.groups} consumer group{'' if workload.groups == 1 else 's'}"
    each = f" in each of {found.clusters:,} clusters" if found.clusters > 1 else ""
    total = f", {found.clusters * found.nodes:,} in all" if found.clusters > 1 else ""
    used = workload.rate / found.sustainable_rate_one_lost
    kept = f"kept {duration_text(retention_ms)}"
    content = size_text(workload.size_bytes)
    unit = "message"
    if workload.topics > 1:
        content += f" to each of {workload.topics} topics on {'one shard' if workload.beside else 'different shards'}"
        unit = "transaction"
    lines = {
        "Workload": f"{rate} {kind}/s of {content}, {kept}, {groups}",
        "Nodes": f"{found.nodes}{each}{total}",
        "Shards": f"{found.shards}{each}, with replication_factor {workload.replicas}",
        "Disk per node": f"{size_text(found.disk_bytes)}, for {size_text(found.data_bytes)} of data",
        "Network per node": f"{_bits(found.network_in_bytes_per_s)} in, {_bits(found.network_out_bytes_per_s)} out",
        "Sustainable rate": f"{found.sustainable_rate:,}/s, at {found.cpu_us:,.0f} us of CPU per {unit}",
        "With one node lost": f"{found.sustainable_rate_one_lost:,}/s, of which the workload is {used:.0%}",
    }
    if workload.rate > found.shard_rate:
        # With a lower replication factor, the cluster spreads every topic's queues by itself.
        option = "--spread" if workload.replicas == VOTERS_MAX else "--queues"
        lines["Busy topics"] = f"spread a topic over the shards above {found.shard_rate:,}/s (`topic create {option}`)"
    if found.shipper_rate is not None:
        lines["Each outbox"] = _outbox_text(workload, found.shipper_rate)
    run.printer.lines(lines, [Column(title, title) for title in lines])
    run.printer.heading("\nAssumptions:")
    for assumption in assumptions:
        run.printer.heading(textwrap.fill(assumption, 100, initial_indent="- ", subsequent_indent="  ",
                                          break_on_hyphens=False))  # fmt: skip


def _outbox_text(workload: model.Workload, shipper_rate: int) -> str:
    limit = f"up to {shipper_rate:,}/s"
    needed = math.ceil(workload.rate / max(shipper_rate, 1))
    if needed <= workload.databases:
        return limit
    return f"{limit}, which is too little: divide the senders among {needed:,} databases (--databases)"


def _bits(bytes_per_s: int) -> str:
    if (megabits := bytes_per_s * 8 / 1e6) < 0.01:
        return "under 0.01 Mbit/s"
    return f"{megabits:,.0f} Mbit/s" if megabits >= 10 else f"{megabits:.2g} Mbit/s"


def _print_trends(run: Run, trends: Sequence[Item], *, is_first: bool) -> None:
    if not is_first:
        run.printer.heading("")
    titles = ("NODE", "MESSAGES/S", "CPU", "CPU RUNS OUT", "FREE DISK", "DISK RUNS OUT")
    rows = [dict(zip(titles, _trend_cells(trend), strict=True)) for trend in trends]
    run.printer.table(rows, [Column(title, title) for title in titles])
    run.printer.say("Straight lines through the last hour. They ignore daily cycles, and disks level off at retention.")


def _trend_cells(trend: Item) -> list[object]:
    def outlook(time_ms: object) -> str:
        if isinstance(time_ms, int):
            return f"in {duration_text(time_ms - time_ms % 60_000)}" if time_ms >= 60_000 else "now"
        if not isinstance(history_ms := trend["history_ms"], int):
            return "unknown" if trend["responds"] else "no answer"
        return "not at this trend" if history_ms >= TREND_MS_MIN else f"needs {duration_text(TREND_MS_MIN)} of history"

    rate, cores, free_bytes = trend["messages_per_s"], trend["cpu_cores"], trend["free_bytes"]
    return [
        trend["node"],
        None if rate is None else f"{rate:,.0f}",
        None if cores is None else f"{cores:.0%}",
        outlook(trend["cpu_full_ms"]),
        size_text(free_bytes) if isinstance(free_bytes, int) else None,
        outlook(trend["disk_full_ms"]),
    ]
