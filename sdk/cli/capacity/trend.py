"""Reads each node's last hour, and extrapolates when its disk and its CPU run out."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from itertools import accumulate

from tallymq._cluster.survey import Answer, Survey
from tallymq.cli.command import Run
from tallymq.cli.printer import Item
from tallymq.proto import admin_pb2 as admin

TREND_MS_MIN = 15 * 60_000
CORRELATION_MIN = 0.5
"""A weaker rise of CPU use with time is taken for noise."""
FULL_CORES = 0.95
CURRENT_SAMPLES = 6


def read_histories(run: Run, cluster: Survey) -> dict[str, Sequence[admin.HistorySample]]:
    """Return the samples of each node that gives them, oldest first."""
    replies = run.reader.ask_all(cluster, admin.GetHistoryRequest(), admin.GetHistoryReply)
    return {node: reply.samples for node, reply in replies.items()}


def node_trend(answer: Answer, samples: Sequence[admin.HistorySample] | None) -> Item:
    """Return a node's outlook. `samples` is None if it gave none. A time of None means that no end is in sight."""
    history_ms = None if samples is None else sum(each.interval_ms for each in samples)
    samples = [each for each in samples or () if each.interval_ms]
    report, current = answer.report, samples[-CURRENT_SAMPLES:]
    current_ms = sum(each.interval_ms for each in current)
    return {
        "node": answer.node,
        "responds": not answer.silent,
        "history_ms": history_ms,
        "messages_per_s": round(sum(each.stored for each in current) * 1000 / current_ms, 1) if current else None,
        "cpu_cores": round(_cores(current), 3) if current else None,
        "cpu_full_ms": cpu_full_ms(samples),
        "free_bytes": None if answer.silent else report.free_bytes,
        "disk_full_ms": report.disk_full_ms if report.HasField("disk_full_ms") else None,
    }


def cpu_full_ms(samples: Sequence[admin.HistorySample]) -> int | None:
    """Return the time until the event loop uses a whole core, by a straight line through the samples."""
    if len(samples) >= CURRENT_SAMPLES and _cores(samples[-CURRENT_SAMPLES:]) >= FULL_CORES:
        return 0
    # Add up the intervals, because the wall clock may have jumped.
    times_ms = list(accumulate(each.interval_ms for each in samples))
    shares = [_cores([each]) for each in samples]
    if len(set(shares)) < 2 or times_ms[-1] < TREND_MS_MIN:
        return None
    if statistics.correlation(times_ms, shares) < CORRELATION_MIN:
        return None
    slope, intercept = statistics.linear_regression(times_ms, shares)
    return max(0, round((FULL_CORES - intercept) / slope - times_ms[-1]))


def _cores(samples: Sequence[admin.HistorySample]) -> float:
    return sum(each.loop_cpu_ms for each in samples) / sum(each.interval_ms for each in samples)
