"""Reads a node's metrics, and compares them with the manual and the alert rules."""

import re

from prometheus_client.parser import text_string_to_metric_families

from tests.support.paths import ROOT
from tests.support.service.running import Running

RULES = ROOT / "packaging/prometheus/tallymq.rules.yaml"
RULE = re.compile(r"- alert: (\w+)\n +expr: (.+(?:\n {10}.+)*)\n(?: +for: \w+\n)?"
                  r" +labels:\n +severity: (?:page|ticket)\n"
                  r" +annotations:\n +summary: \".+\"\n +description: >-\n")  # fmt: skip
HIGHEST = re.compile(r"max by \(job, (?:shard|instance|group, topic|mirror, topic)\) \((\w+)(?: or \w+)?\) > (\d+)")
NOBODY = re.compile(r"max by \(job, shard\) \((\w+)\) == 0")
PAGE = ROOT / "docs/metrics.md"


def rules() -> dict[str, str]:
    """Return each alert's expression. Raise ValueError for a rule that is not in the usual format."""
    text = RULES.read_text(encoding="utf-8")
    found = dict(RULE.findall(text))
    if len(found) != text.count("- alert:"):
        raise ValueError("an alert lacks a part")
    return found


def shown(node: Running) -> dict[str, list[float]]:
    """The values of each metric of a node, one for each set of labels."""
    found: dict[str, list[float]] = {}
    for family in text_string_to_metric_families(node.node._metrics.page().decode()):
        for sample in family.samples:
            found.setdefault(sample.name, []).append(sample.value)
    return found


def holding(node: Running) -> set[str]:
    """Return the alerts on values (not on rates) that would fire now if this were the only node."""
    values, held = shown(node), set()
    for name, expression in rules().items():
        if highest := HIGHEST.fullmatch(expression):
            held |= {name} if max(values.get(highest[1], [0.0])) > int(highest[2]) else set()
        elif nobody := NOBODY.fullmatch(expression):
            held |= {name} if min(values[nobody[1]]) == 0 else set()
    return held


def documented_metrics() -> list[list[str]]:
    """Return the page's rows: name, type, labels, meaning and action."""
    lines = PAGE.read_text(encoding="utf-8").splitlines()
    rows = [line for line in lines if line.startswith("| `")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in rows]


async def shown_lags(node: Running) -> list[tuple[str, int]]:
    lags = node.node.parts.monitors.group_lags
    await lags.refresh()
    return [(lag.group, lag.messages) for lag in lags.shown]
