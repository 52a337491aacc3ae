"""Transactions and publishes through the Go library, with the messages counted in the topic afterwards."""

import argparse
from pathlib import Path

from benchmarks.access import client_access
from benchmarks.compiled import build_go
from benchmarks.measure import Figures, limit_s, run_load
from benchmarks.transfers.sender import raft_entries
from benchmarks.works import Work
from tallymq import Tally
from tests.support.nodes import Cluster


def metrics_url(cluster: Cluster) -> str:
    """Return the address of a node's metrics."""
    node = cluster.nodes[0]
    return f"{'https' if node.certificates else 'http'}://{node.host}:{node.metrics_port}/metrics"


def generator(
    kind: str, work: Work, address: str, topic: str, options: argparse.Namespace, program: Path | None = None
) -> list[str]:
    """Return the command of `program`, by default this tree's generator. Raises RuntimeError if the build fails."""
    program = program or build_go("library/load", options.build)
    flags = {
        "address": address,
        "topic": topic,
        "in-flight": work.in_flight,
        "clients": work.clients,
        "body-bytes": work.body_bytes,
        "measure": f"{options.seconds:f}s",
        "warm-up": f"{options.warm_up_s:f}s",
    }
    return [str(program), *(f"-{name}={value}" for name, value in flags.items()), kind]


def measure(
    cluster: Cluster, work: Work, topic: str, options: argparse.Namespace, program: Path | None = None
) -> Figures:
    """Run once on an empty topic. Raises RuntimeError unless the topic then has one message for each operation."""
    command = generator(work.kind.removeprefix("go-"), work, cluster.nodes[0].client_address, topic, options, program)
    entries_before = raft_entries(metrics_url(cluster))
    figures = run_load(work.name, command, cluster.processes(), limit_s(options.seconds))
    entries = raft_entries(metrics_url(cluster)) - entries_before
    with Tally(cluster.url, **client_access()) as tally:
        stored = tally.admin.describe_topic(topic).messages
    if stored != (sent := figures.details.pop("sent")):
        raise RuntimeError(f"{sent} messages were sent, and the topic has {stored}")
    figures.details["operations for each Raft entry"] = round(stored / entries, 1)
    return figures
