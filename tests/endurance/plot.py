"""Draws all series of a run into one SVG file, with the console's charts."""

from collections import defaultdict
from collections.abc import Collection, Mapping
from html import escape
from itertools import pairwise

from tallymq.service.fronts.http.console import charts
from tests.endurance.verdict import ALLOWANCES, Series

SLOTS = 90
"""Each point is the highest value in one of this many parts of the run, which keeps the file small."""
COLUMNS, CELL_WIDTH, CELL_HEIGHT, TOP = 5, 210, 84, 50
CHART_WIDTH, CHART_HEIGHT = 156, 50
COLOURS = ("#0072b2", "#009e73", "#e69f00")
_KINDS = [*ALLOWANCES, "done", "cpu"]
_STYLE = (
    "text{font:10px sans-serif;fill:#222}.failed{fill:#c00;font-weight:bold}.axis{font-size:9px;text-anchor:end}"
    "path{fill:none;vector-effect:non-scaling-stroke}"
)


def svg(series: Mapping[str, Series], failed: Collection[str]) -> str:
    """Return a panel for each measure that is not always zero, with a line for each process."""
    end_s = max(points[-1][0] for points in series.values())
    panels = defaultdict(list)
    for name in sorted(series, key=lambda name: (_KINDS.index(name.partition(":")[0]), name)):
        panels[name.rpartition("/")[0]].append(name)
    cells = []
    for title, names in panels.items():
        if any(name in failed or any(value for _, value in series[name]) for name in names):
            x, y = len(cells) % COLUMNS * CELL_WIDTH + 50, len(cells) // COLUMNS * CELL_HEIGHT + TOP
            cell = _panel(title, [series[name] for name in names], end_s, any(name in failed for name in names))
            cells.append(f'<g transform="translate({x} {y})">{cell}</g>\n')
    width, height = COLUMNS * CELL_WIDTH + 10, -(-len(cells) // COLUMNS) * CELL_HEIGHT + TOP
    heading = (
        f"{end_s / 60:.0f} minutes, from left to right; the shaded third is warm-up. Each node has a line. "
        f"Series that failed, in red: {len(failed)} of {len(series)}. Those that were always 0 are left out."
    )
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}"><style>{_STYLE}</style>\n'
        f'<rect width="100%" height="100%" fill="#fff"/><text x="50" y="18">{heading}</text>\n{"".join(cells)}</svg>\n'
    )


def _panel(title: str, lines: list[Series], end_s: float, has_failed: bool) -> str:
    kind = title.partition(":")[0]
    if kind in ("done", "cpu"):
        title, lines = title.removeprefix("done: ") + "/min", [_per_minute(points) for points in lines]
    slots = min(SLOTS, *(max(len(points) // 2, 2) for points in lines))
    drawn = [
        charts.Series("", COLOURS[number] if number < len(COLOURS) else "#222", _slotted(points, end_s, slots))
        for number, points in enumerate(lines)
    ]
    chart = charts.chart(drawn, charts.SIZE if kind in ("memory", "disk") else charts.COUNT, [""] * slots)
    paths = "".join(f'<path stroke="{line.tone}" d="{line.path}"/>' for line in chart.lines)
    return (
        f'<text y="-5" class="{"failed" if has_failed else ""}">{escape(title)}</text>'
        f'<text x="-3" y="7" class="axis">{chart.labels[0]}</text><text x="-3" y="{CHART_HEIGHT}" class="axis">0</text>'
        f'<rect width="{CHART_WIDTH // 3}" height="{CHART_HEIGHT}" fill="#eee"/>'
        f'<rect width="{CHART_WIDTH}" height="{CHART_HEIGHT}" fill="none" stroke="#ccc"/>'
        f'<g transform="scale({CHART_WIDTH / charts.WIDTH} {CHART_HEIGHT / charts.HEIGHT})">{paths}</g>'
    )


def _per_minute(points: Series) -> Series:
    spans = pairwise(points[:: max(len(points) // 30, 1)])
    return [(end_s, 60 * (after - before) / (end_s - start_s)) for (start_s, before), (end_s, after) in spans]


def _slotted(points: Series, end_s: float, slots: int) -> list[float | None]:
    values: list[float | None] = [None] * slots
    for at_s, value in points:
        slot = min(int(at_s / end_s * slots), slots - 1)
        values[slot] = max(values[slot] or 0, value)
    return values
