"""Extrapolates from a node's last hour when its disk and its CPU run out."""

import statistics
from collections.abc import Sequence
from datetime import timedelta
from itertools import accumulate

from tallymq._shared.cluster.survey import Answer
from tallymq.admin import HistorySample
from tallymq.cli.printer import Item

MS = timedelta(milliseconds=1)
TREND_MS_MIN = 15 * 60_000
CORRELATION_MIN = 0.5
"""A weaker rise of CPU use with time is taken for noise."""
FULL_CORES = 0.95
CURRENT_SAMPLES = 6


def node_trend(answer: Answer, samples: Sequence[HistorySample] | None) -> Item:
    """Return a node's outlook. `samples` is None if it gave none. A time of None means that no end is in sight."""
    history_ms = None if samples is None else sum(each.interval // MS for each in samples)
    samples = [each for each in samples or () if each.interval]
    report, current = answer.report, samples[-CURRENT_SAMPLES:]
    current_ms = sum(each.interval // MS for each in current)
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


def cpu_full_ms(samples: Sequence[HistorySample]) -> int | None:
    """Return the time until the event loop uses a whole core, by a straight line through the samples."""
    if len(samples) >= CURRENT_SAMPLES and _cores(samples[-CURRENT_SAMPLES:]) >= FULL_CORES:
        return 0
    # Add up the intervals, because the wall clock may have jumped.
    times_ms = list(accumulate(each.interval // MS for each in samples))
    shares = [_cores([each]) for each in samples]
    if len(set(shares)) < 2 or times_ms[-1] < TREND_MS_MIN:
        return None
    if statistics.correlation(times_ms, shares) < CORRELATION_MIN:
        return None
    slope, intercept = statistics.linear_regression(times_ms, shares)
    return max(0, round((FULL_CORES - intercept) / slope - times_ms[-1]))


def _cores(samples: Sequence[HistorySample]) -> float:
    return sum(each.loop_cpu // MS for each in samples) / sum(each.interval // MS for each in samples)
