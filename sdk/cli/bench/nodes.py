"""Measures the CPU time that the nodes spend on the load of `tallymq bench`, for `tallymq plan`."""

from tallymq._shared.cluster.survey import Survey
from tallymq.cli.command import Run
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Item

UNKNOWN: Item = {"nodes": None, "replicas": None, "server_cpu_us": None, "busiest_node_cores": None}


def snapshot(run: Run) -> Survey | None:
    """Return every node's report, or None if a node does not tell its CPU time, or not to this user."""
    try:
        found = run.reader.survey()
    except Failure:
        return None
    return found if all(answer.report.cpu_ms for answer in found.answers) else None


def node_figures(before: Survey | None, after: Survey | None, operations: int, operations_per_s: float) -> Item:
    """Return the nodes' part of the result. `operations` counts all between the snapshots, including the warm-ups."""
    if before is None or after is None:
        return UNKNOWN
    earlier = {answer.node: answer.report for answer in before.answers}
    used_us = []
    for answer in after.answers:
        first = earlier.get(answer.node)
        # A node that joined or restarted meanwhile has lost its count.
        if first is None or answer.report.uptime_ms < first.uptime_ms or answer.report.cpu_ms < first.cpu_ms:
            return UNKNOWN
        used_us.append((answer.report.cpu_ms - first.cpu_ms) * 1000 / operations)
    return {
        "nodes": len(used_us),
        "replicas": after.replicas_per_shard,
        "server_cpu_us": round(sum(used_us), 1),
        "busiest_node_cores": round(max(used_us) * operations_per_s / 1e6, 3),
    }
