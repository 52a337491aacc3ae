"""Tracks which groups have, or recently had, consumers on this node, and on which topics.

The metadata leader asks every node for this before it lets an abandoned group expire, and for the health checks.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

REMEMBERED_S = 600.0
"""How long a departed consumer is remembered: many times the interval at which the metadata leader asks."""
KEEP_ALIVE_S = 20.0
"""How often a forwarded subscription tells a node that it is still there. Without credit, it makes no other calls."""

ANY_TOPIC = ""
"""In place of a topic: the group as a whole."""


class Usage(NamedTuple):
    """How long ago each recently used group had a consumer on a node (0: now), and how long the node has run."""

    idle_ms: dict[str, int]
    uptime_ms: int

    def absent_ms(self, group: str) -> int:
        """Return for how long a group has certainly had no consumer on the node."""
        return self.idle_ms.get(group, min(self.uptime_ms, int(REMEMBERED_S * 1_000)))


class Presence:
    """Counts the open calls of each group, and remembers when the last one ended."""

    def __init__(self) -> None:
        self._now_s = asyncio.get_running_loop().time
        self._started_s = self._now_s()
        self._open = Counter[tuple[str, str]]()
        self._seen_s = OrderedDict[tuple[str, str], float]()
        """By group and topic, least recent first."""

    @contextmanager
    def present(self, group: str, topic: str) -> Iterator[None]:
        """Count a group as reading a topic within the block."""
        pairs = (group, ANY_TOPIC), (group, topic)
        for pair in pairs:
            self._open[pair] += 1
        try:
            yield
        finally:
            for pair in pairs:
                self._open[pair] -= 1
                if not self._open[pair]:
                    del self._open[pair]
            self.seen(group, topic)

    def seen(self, group: str, topic: str) -> None:
        """Note that a group reads a topic now."""
        now_s = self._now_s()
        for pair in (group, ANY_TOPIC), (group, topic):
            self._seen_s[pair] = now_s
            self._seen_s.move_to_end(pair)
        while next(iter(self._seen_s.values())) < now_s - REMEMBERED_S:
            self._seen_s.popitem(last=False)

    def idle_ms(self, group: str, topic: str) -> int | None:
        """Return how long ago a group had a consumer of a topic here (0: now), or None if none is remembered."""
        if (group, topic) in self._open:
            return 0
        seen_s = self._seen_s.get((group, topic))
        return None if seen_s is None else round((self._now_s() - seen_s) * 1_000)

    def absent_ms(self, group: str, topic: str) -> int:
        """Return for how long a group has certainly had no consumer of a topic here."""
        idle_ms = self.idle_ms(group, topic)
        return self.usage([]).absent_ms(group) if idle_ms is None else idle_ms

    def usage(self, groups: Sequence[str]) -> Usage:
        """Return what this node knows about these groups."""
        idle_ms = {name: ms for name in groups if (ms := self.idle_ms(name, ANY_TOPIC)) is not None}
        return Usage(idle_ms, round((self._now_s() - self._started_s) * 1_000))
