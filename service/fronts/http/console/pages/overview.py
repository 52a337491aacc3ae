"""The first page: the findings of `tallymq cluster health`, and the cluster's figures with charts of the last hour."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from tallymq._shared.cluster.health import GROUP_BEHIND_MS_MAX, Finding, examine
from tallymq._shared.cluster.stalls import stalled_groups
from tallymq._shared.cluster.survey import Survey
from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.admin.cluster.monitoring import INTERVAL_MS, Sample
from tallymq.service.fronts.http.console import charts
from tallymq.service.fronts.http.console.activity import History, get_history, get_rates
from tallymq.service.fronts.http.console.formats import age_text, now_ms
from tallymq.service.fronts.http.console.pages.cluster import node_states
from tallymq.service.fronts.http.console.survey import survey
from tallymq.service.fronts.http.console.visit import Done, Page, View, Visit, invalid, url

SPANS_MINUTES = (5, 15, 60)
FINDINGS_MAX = 6
SETTLE_MS = 1_000
"""All nodes have taken a slot's sample this long after it was due."""
_SLOTS_PER_MINUTE = 60_000 // INTERVAL_MS


class _Measure(NamedTuple):
    """A line of a chart: its legend, if it needs one, its value in a node's sample, and how those combine."""

    label: str
    tone: str
    read: Callable[[Sample], float | None]
    combine: Callable[[Iterable[float]], float] = sum
    needs_all_shards: bool = False
    """Whether a sample that lacks a shard leaves a gap, because the sum would be too low."""

    def of(self, samples: Sequence[Sample]) -> float | None:
        """Return the value of one slot, or None if it is unknown."""
        if self.needs_all_shards and any(each.is_partial for each in samples):
            return None
        values = [value for value in map(self.read, samples) if value is not None]
        return self.combine(values) if values else None


_CHARTS: dict[str, tuple[charts.Unit, *tuple[_Measure, ...]]] = {
    "messages": (
        charts.COUNT,
        _Measure("stored", "info", lambda each: each.stored * 1_000 / each.interval_ms),
        _Measure("acknowledged", "good", lambda each: each.acknowledged * 1_000 / each.interval_ms),
        _Measure("failed", "bad", lambda each: each.failed * 1_000 / each.interval_ms),
    ),
    "latency": (
        charts.DURATION,
        _Measure("p99", "info", lambda each: each.write_p99_us / 1_000 or None, max),
        _Measure("p50", "good", lambda each: each.write_p50_us / 1_000 or None, max),
    ),
    "lag": (charts.DURATION, _Measure("", "info", lambda each: each.lag_ms or (0 if each.has_lags else None), max)),
    "in_doubt": (charts.COUNT, _Measure("", "info", lambda each: each.in_doubt, needs_all_shards=True)),
    "dead_letters": (charts.COUNT, _Measure("", "info", lambda each: each.dead_letters, needs_all_shards=True)),
    "disk": (charts.SIZE, _Measure("", "info", lambda each: each.free_bytes, min)),
}


class Window(NamedTuple):
    """The charts of some minutes. `gaps` cover the times for which the nodes of `lacking` have no samples."""

    minutes: int
    charts: dict[str, charts.Chart]
    gaps: list[charts.Strip]
    lacking: list[str]
    latest: dict[str, Sample]
    """The newest sample of each node that has a recent one."""


def window_of(history: History, newest: int, minutes: int = 0) -> Window:
    """Return the charts up to a slot. Without `minutes`, choose the shortest span that shows all samples."""
    oldest = min((min(samples) for samples in history.values() if samples), default=newest)
    fitting = [span for span in SPANS_MINUTES if span * _SLOTS_PER_MINUTE >= newest - oldest]
    minutes = minutes or min(fitting, default=SPANS_MINUTES[-1])
    slots = range(newest - minutes * _SLOTS_PER_MINUTE, newest + 1)
    by_slot = [[samples[slot] for samples in history.values() if slot in samples] for slot in slots]
    ages = [f"{age_text((newest - slot) * INTERVAL_MS)} ago" if slot < newest else "Now" for slot in slots]

    def series(measure: _Measure) -> charts.Series:
        return charts.Series(measure.label, measure.tone, [*map(measure.of, by_slot)])

    drawn = {name: charts.chart([*map(series, measures)], unit, ages) for name, (unit, *measures) in _CHARTS.items()}
    # The nodes of a new cluster start moments apart, and a busy node may take its newest sample late.
    expected = range(max(oldest + 2, slots[0]), newest)
    gaps = [slot in expected and len(samples) < len(history) for slot, samples in zip(slots, by_slot, strict=True)]
    gaps[-1] = gaps[-2] and len(by_slot[-1]) < len(history)
    lacking = [node for node, samples in history.items() if any(slot not in samples for slot in expected)]
    latest = {node: each[slot] for slot in (newest - 1, newest) for node, each in history.items() if slot in each}
    return Window(minutes, drawn, charts.strips(gaps), lacking, latest)


def _address(finding: Finding) -> str:
    """Return the page that shows more about a finding."""
    if finding.check == "transactions":
        return url("transactions", group="" if finding.subject == "transactions" else finding.subject)
    if finding.check == "dead_letters":
        return url("dead-letters", group="" if finding.subject == "groups" else finding.subject)
    if finding.check == "groups":
        return url("group", name=finding.subject)
    return url({"access": "users", "load": "map"}.get(finding.check, "cluster"))


def _stalled(nodes: Survey) -> set[str]:
    """Return the groups that make no progress: with consumers, without any, or far behind. The map marks them too."""
    leader = nodes.leader(0)
    report = leader[0].report if leader else pb.NodeReport()
    behind = [lag for lag in report.group_lags if lag.overdue_ms > GROUP_BEHIND_MS_MAX]
    return (
        {each.group for each in stalled_groups(nodes)}
        | {each.group for each in report.idle_consumers}
        | {lag.group for lag in behind}
    )


async def _overview(visit: Visit) -> View | Done:
    if not visit.may("describe"):
        return Done(url("topics"))
    if (minutes := visit.number("minutes")) not in (0, *SPANS_MINUTES):
        raise invalid(f"Minutes: choose one of {', '.join(map(str, SPANS_MINUTES))}.")
    newest, nodes = (now_ms() - SETTLE_MS) // INTERVAL_MS, await survey(visit)
    rates, history = await asyncio.gather(get_rates(visit, nodes), get_history(visit, nodes))
    dead_letters = Counter[str]()
    for (group, _), count in rates.dead_letters.items():
        dead_letters[group] += count
    health, leader = examine(nodes, rates.dead_letters, now_ms()), nodes.leader(0)
    shown = {
        "nodes": nodes,
        "states": node_states(nodes),
        "health": health,
        "findings": [(each, _address(each)) for each in health.findings[:FINDINGS_MAX]],
        "rates": rates,
        "dead_letters": +dead_letters,
        "lags": leader[0].report.group_lags if leader else (),
        "overdue_ms": max((lag.overdue_ms for lag in leader[0].report.group_lags), default=0) if leader else 0,
        "stalled": sorted(_stalled(nodes)),
        "window": await asyncio.to_thread(window_of, history, newest, minutes),
        "spans": SPANS_MINUTES,
    }
    return View("overview.html", shown)


ROUTES = (Page("", "", _overview),)
