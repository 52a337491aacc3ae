"""Lays out line charts for `templates/chart.html`. Coordinates are in a box of `WIDTH` by `HEIGHT` that stretches."""

import math
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

WIDTH, HEIGHT = 1_000, 100
COLUMNS_MAX = 30
"""The strips that show their values on hover."""
_STEPS = (1, 2, 3, 4, 6, 8, 10)
_CLOCK_STEPS_MS = (20_000, 60_000, 120_000, 240_000, 600_000, 1_200_000, 3_600_000, 7_200_000, 21_600_000, 86_400_000)


class Unit(NamedTuple):
    """How values are written, and where an axis that must reach a value ends."""

    text: Callable[[float], str]
    top: Callable[[float], float]


class Series(NamedTuple):
    """A line with a value for each slot, or None for a gap."""

    label: str
    tone: str
    values: Sequence[float | None]


class Line(NamedTuple):
    """The SVG paths of a series."""

    label: str
    tone: str
    path: str
    area: str


class Strip(NamedTuple):
    """A vertical strip of a chart."""

    x: int
    width: int
    text: str = ""


class Chart(NamedTuple):
    """`labels` are those of the vertical axis from the top. `summary` stands in for the picture."""

    lines: list[Line]
    labels: list[str]
    columns: list[Strip]
    summary: str


def short(value: float) -> str:
    """Return a number in about three digits: 0.4, 12, 1.5k, 2M."""
    for limit, suffix in ((1e9, "G"), (1e6, "M"), (1e3, "k")):
        if value >= limit * 0.9995:
            return f"{value / limit:.3g}{suffix}"
    return f"{value:.0f}" if value >= 10 else f"{max(value, 0.1) if value else 0:.1f}".removesuffix(".0")


def milliseconds(value: float) -> str:
    """Return a duration in one unit."""
    for limit, suffix in ((86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")):
        if value >= limit:
            return f"{short(value / limit)} {suffix}"
    return f"{short(value)} ms" if value else "0"


def _size(value: float) -> str:
    power = min(int(math.log(max(value, 1), 1024)), 5)
    return f"{short(value / 1024**power)} {('B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB')[power]}" if value else "0"


def _round_top(value: float, base: float = 1) -> float:
    """Return a round multiple of `base` that is at least `value`, and has a round half."""
    decade = base * 10.0 ** math.floor(math.log10(max(value / base, 2)))
    return next(step * decade for step in _STEPS if step * decade >= max(value, 2 * base))


def _clock_top(value: float) -> float:
    if value <= 10_000:
        return _round_top(value)
    return next((step for step in _CLOCK_STEPS_MS if step >= value), _round_top(value, 86_400_000))


COUNT = Unit(short, _round_top)
DURATION = Unit(milliseconds, _clock_top)
SIZE = Unit(_size, lambda value: _round_top(value, 1024 ** int(math.log(max(value, 1), 1024))))


def chart(series: Sequence[Series], unit: Unit, ages: Sequence[str]) -> Chart:
    """Return the chart of some series. `ages` says how long ago each slot was."""
    peaks = [_peak(each.values) or 0 for each in series]
    top, count = unit.top(max(peaks)), len(ages)
    columns, size = [], math.ceil(count / COLUMNS_MAX)
    for first in range(0, count, size):
        values = [(each.label, _peak(each.values[first : first + size])) for each in series]
        if text := ", ".join(f"{label} {unit.text(value)}".lstrip() for label, value in values if value is not None):
            columns.append(_strip(first, min(first + size, count) - 1, count, f"{ages[first]}: {text}"))
    summary = ", ".join(
        f"{each.label} up to {unit.text(peak)}".lstrip() for each, peak in zip(series, peaks, strict=True)
    )
    return Chart([_line(each, top) for each in series], [*map(unit.text, (top, top / 2, 0))], columns, summary)


def strips(marked: Sequence[bool]) -> list[Strip]:
    """Return the strips that cover the marked slots."""
    return [_strip(run[0], run[-1], len(marked)) for run in _runs(marked)]


def _peak(values: Sequence[float | None]) -> float | None:
    return max((each for each in values if each is not None), default=None)


def _runs(marked: Sequence[bool]) -> Iterator[list[int]]:
    return (list(slots) for is_marked, slots in groupby(range(len(marked)), marked.__getitem__) if is_marked)


def _x(slot: float, count: int) -> int:
    return round(min(max(slot / (count - 1), 0), 1) * WIDTH)


def _strip(first: int, last: int, count: int, text: str = "") -> Strip:
    left = _x(first - 0.5, count)
    return Strip(left, _x(last + 0.5, count) - left, text)


def _line(series: Series, top: float) -> Line:
    values, path, area = series.values, "", ""
    for run in _runs([value is not None for value in values]):
        points = " ".join(f"{_x(at, len(values))},{HEIGHT * (1 - (values[at] or 0) / top):.0f}" for at in run)
        # A stroke of no length draws a dot for a lone sample.
        path += f"M{points}h0"
        area += f"M{_x(run[0], len(values))},{HEIGHT} {points}V{HEIGHT}z"
    return Line(series.label, series.tone, path, area)
