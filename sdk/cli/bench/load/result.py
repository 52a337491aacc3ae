"""The combined results of the load processes."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from tallymq.cli.bench.load.latency import Latencies


@dataclass(frozen=True)
class Result:
    """Rates are per second. `seen` are the raw latencies; `safe` are corrected for coordinated omission."""

    operations: int
    body_bytes: int
    operations_per_s: float
    mb_per_s: float
    client_cpu_s: float
    seen: Latencies
    safe: Latencies
    unsent: int
    failures: Counter[str]
    last_failure: str
    warm_up_operations: int = 0


def joined(summaries: Sequence[Mapping[str, Any]], *, closed: bool) -> Result:
    """Combine the summaries that the load processes printed."""
    seen, failures = Latencies(), Counter[str]()
    for summary in summaries:
        seen.add(Latencies(summary["latencies_us"]))
        failures.update(summary.get("failures", {}))
    return Result(
        operations=sum(int(one["operations"]) for one in summaries),
        body_bytes=sum(int(one["body_bytes"]) for one in summaries),
        operations_per_s=round(sum(one["operations"] / one["seconds"] for one in summaries), 1),
        mb_per_s=round(sum(one["body_bytes"] / one["seconds"] for one in summaries) / 1e6, 2),
        client_cpu_s=sum(float(one["client_cpu_s"]) for one in summaries),
        seen=seen,
        safe=seen.corrected() if closed else seen,
        unsent=sum(int(one.get("unsent", 0)) for one in summaries),
        failures=failures,
        last_failure=next((str(one["last_failure"]) for one in summaries if one.get("last_failure")), ""),
        warm_up_operations=sum(int(one.get("warm_up_operations", 0)) for one in summaries),
    )
