"""Sums dead letters by group, for a node's report and for health."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True)
class DeadLetterCount:
    """A group's dead letters on all topics. `topic` has the most of them, and is empty if it is unknown."""

    group: str
    messages: int
    topic: str


def totals_by_group(counts: Mapping[tuple[str, str], int]) -> list[DeadLetterCount]:
    """Return the groups that have dead letters, largest first, from counts by group and topic."""
    totals = Counter[str]()
    topics: dict[str, str] = {}
    for (group, topic), count in Counter(counts).most_common():
        totals[group] += count
        topics.setdefault(group, topic)
    return [DeadLetterCount(group, total, topics[group]) for group, total in totals.most_common() if total]
