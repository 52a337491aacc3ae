"""Decides whether the series of a run have levelled off, and whether its load kept going.

The first third of the run is warm-up. Quartiles ignore spikes and the phase of a sawtooth. A series still grows if it
exceeds its allowance in one of two ways:

- The lower quartile of the last third is above the upper quartile of the middle third.
- The lower quartile rises from each sixth to the next. This finds a slow leak, also one that noise or a sawtooth hides.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import pairwise
from statistics import quantiles

Series = list[tuple[float, float]]
"""Seconds since the start, and values."""

ALLOWANCES = {
    "memory": (0.0, 1 << 20),
    "objects": (0.02, 0),
    "disk": (0.05, 0),
    "descriptors": (0.0, 10),
    "threads": (0.0, 5),
    "keys": (0.05, 8),
    "rows": (0.05, 8),
}
"""For each kind of series: a share of the earlier quartile, and an amount on top of that.

The amounts cover one visit, which is in progress in most samples while the machine is slow, and in few otherwise.
"""
SAMPLES_MIN = 4
"""In each sixth after the warm-up."""
WINDOWS = 10
"""Each activity must succeed in each of this many parts of the run."""


def series_of(samples: Iterable[Mapping[str, float]]) -> dict[str, Series]:
    """Return the series of some samples, by name."""
    found = defaultdict(list)
    for sample in samples:
        for name in sample.keys() - {"seconds"}:
            found[name].append((sample["seconds"], sample[name]))
    return dict(sorted(found.items()))


def faults(series: Mapping[str, Series]) -> dict[str, str]:
    """Return what is wrong with each series that fails."""
    end_s = max(points[-1][0] for points in series.values())
    found = {}
    for name, points in series.items():
        kind = name.partition(":")[0]
        if kind == "done":
            found[name] = _stall(points, end_s)
        elif kind != "cpu":
            found[name] = _growth(points, end_s, *ALLOWANCES[kind])
    return {name: fault for name, fault in found.items() if fault}


def _growth(points: Series, end_s: float, share: float, amount: float) -> str:
    sixths = [[value for at_s, value in points if part < 6 * at_s / end_s <= part + 1] for part in range(2, 6)]
    if min(map(len, sixths)) < SAMPLES_MIN:
        return "has too few samples"
    compared = [(quantiles(sixths[0] + sixths[1])[2], quantiles(sixths[2] + sixths[3])[0])]
    lows = [quantiles(values)[0] for values in sixths]
    if all(earlier < later for earlier, later in pairwise(lows)):
        compared.append((lows[0], lows[-1]))
    for before, after in compared:
        if after > before * (1 + share) + amount:
            return f"still grows, from {before:,.0f} to {after:,.0f}"
    return ""


def _stall(points: Series, end_s: float) -> str:
    before = 0.0
    for window in range(1, WINDOWS + 1):
        count = max((value for at_s, value in points if at_s * WINDOWS <= end_s * window), default=0)
        if count <= before:
            return f"stalled at {count:,.0f}, until second {end_s * window / WINDOWS:,.0f} or later"
        before = count
    return ""
