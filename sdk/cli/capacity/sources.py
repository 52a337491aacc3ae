"""Finds how fast the nodes are: from the output of `tallymq bench`, or from a cluster's recent load."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, BinaryIO

import click
import msgspec

from tallymq._base.formats import size_text
from tallymq.admin import HistorySample
from tallymq.cli.bench.load.offer import Kind
from tallymq.cli.capacity.model import Workload
from tallymq.proto.utf8 import NotUtf8, utf8_text

RESULT_BYTES_MAX = 16 << 20
SLOWDOWN_MIN, SLOWDOWN_MAX = 0.001, 100_000
BUSY_CORES = 0.5
"""A less busy node makes small batches, so its cost per message says little about its limit."""
RECENT_SAMPLES = 30

_Positive = Annotated[float, msgspec.Meta(gt=0, le=1e12)]


@dataclass(frozen=True)
class Speed:
    """CPU time relative to the reference machine. `source` is a word for programs, and `note` a sentence for people."""

    slowdown: float
    source: str
    note: str


REFERENCE = Speed(
    1.0,
    "reference",
    "CPU costs are those of the reference machine (virtual AMD EPYC cores) with 256 concurrent callers of the SDK. "
    "For your own, pass the output of `tallymq bench --in-flight 256 -o json` as --bench.",
)


class _BenchResult(msgspec.Struct):
    """The figures of the nodes are optional, because a bench may be unable to ask for them."""

    kind: Kind
    body_bytes: Annotated[int, msgspec.Meta(gt=0, le=1 << 30)]
    operations_per_s: _Positive
    rate: float | None = None
    clients: Annotated[int, msgspec.Meta(ge=1, le=1 << 30)] | None = None
    replicas: Annotated[int, msgspec.Meta(ge=1, le=16)] | None = None
    nodes: Annotated[int, msgspec.Meta(ge=1, le=1_000)] | None = None
    server_cpu_us: _Positive | None = None
    busiest_node_cores: float | None = None


def from_bench(file: BinaryIO) -> Speed:
    """Return the speed that a result of `tallymq bench -o json` shows. Raises BadParameter."""
    result = _read(file)
    is_consumed = result.kind == "end-to-end"
    kind = "publish" if is_consumed else result.kind
    workload = Workload(
        result.operations_per_s, result.body_bytes, kind, int(is_consumed), result.replicas or 3, result.clients or 1
    )
    note = f"CPU costs are from a bench of {result.kind}, {size_text(result.body_bytes)} at {workload.rate:,.0f}/s."
    if result.server_cpu_us is not None:
        cpu_us = result.server_cpu_us
        if result.busiest_node_cores is not None and result.busiest_node_cores < BUSY_CORES:
            note += (
                f" Its busiest node used only {result.busiest_node_cores:.0%} of a core, so the plan is likely too"
                " large: measure with more --in-flight and --processes."
            )
    elif result.rate is None:
        cpu_us = workload.replicas * 1e6 / result.operations_per_s
        note += " It has no CPU figures of the nodes, so three saturated nodes are assumed."
    else:
        raise _bad("it has no CPU figures of the nodes, and its --rate hides their limit")
    slowdown = workload.slowdown(cpu_us, result.nodes or 3)
    if not SLOWDOWN_MIN <= slowdown <= SLOWDOWN_MAX:
        raise _bad(f"{cpu_us:g} microseconds of CPU per message is not plausible")
    return Speed(slowdown, "bench", note)


def _read(file: BinaryIO) -> _BenchResult:
    content = file.read(RESULT_BYTES_MAX + 1)
    if len(content) > RESULT_BYTES_MAX:
        raise _bad(f"it is larger than {size_text(RESULT_BYTES_MAX)}")
    try:
        return msgspec.json.decode(utf8_text(content, file.name), type=_BenchResult)
    except (msgspec.DecodeError, NotUtf8, RecursionError) as error:
        raise _bad(str(error)) from None


def _bad(reason: str) -> click.BadParameter:
    return click.BadParameter(f"not a usable result of `tallymq bench -o json`: {reason}.", param_hint="--bench")


def from_history(
    histories: Mapping[str, Sequence[HistorySample]], replicas: int, clients: int = 1, databases: int | None = None
) -> Speed:
    """Return the speed that the last five minutes of every node show, or REFERENCE if no node was busy enough.

    `databases` is given if the plan is for an outbox. The history does not tell shipped rows from plain publishes.
    """
    cores = stored = prepared = stored_bytes = acknowledged = busiest = 0.0
    for history in histories.values():
        samples = history[-RECENT_SAMPLES:]
        if not (seconds := sum(each.interval.total_seconds() for each in samples)):
            continue
        used = sum(each.cpu.total_seconds() for each in samples) / seconds
        cores, busiest = cores + used, max(busiest, used)
        stored += sum(each.stored for each in samples) / seconds
        prepared += sum(each.prepared for each in samples) / seconds
        stored_bytes += sum(each.stored_bytes for each in samples) / seconds
        acknowledged += sum(each.acknowledged for each in samples) / seconds
    if busiest < BUSY_CORES or stored < 1:
        return Speed(1.0, REFERENCE.source, f"The cluster has too little load to measure. {REFERENCE.note}")
    size_bytes = round(stored_bytes / stored)
    plain_kind = "publish" if databases is None else "outbox"
    kind = "transactions" if 2 * prepared >= stored else plain_kind
    workload = Workload(
        stored, size_bytes, kind, round(acknowledged / stored), replicas, clients, databases=databases or 1
    )
    note = f"CPU costs are from the cluster's last five minutes: {kind}, {size_text(size_bytes)} at {stored:,.0f}/s."
    if clients > 1:
        note += f" That load is taken to come from {clients:,} clients too; if not, use --bench or --reference."
    return Speed(workload.slowdown(cores * 1e6 / stored, len(histories)), "cluster", note)
