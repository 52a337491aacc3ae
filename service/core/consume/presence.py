"""Tracks which groups have, or recently had, consumers on this node.

The metadata leader asks every node for this before it lets an abandoned group expire.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

REMEMBERED_S = 600.0
"""How long a departed consumer is remembered: many times the interval at which the metadata leader asks."""
KEEP_ALIVE_S = 20.0
"""How often a forwarded subscription tells a node that it is still there. Without credit, it makes no other calls."""


class Usage(NamedTuple):
    """How long ago each recently used group had a consumer on a node (0: now), and how long the node has run."""

    idle_ms: dict[str, int]
    uptime_ms: int


class Presence:
    """Counts the open calls of each group, and remembers when the last one ended."""

    def __init__(self) -> None:
        self._now_s = asyncio.get_running_loop().time
        self._started_s = self._now_s()
        self._open = Counter[str]()
        self._seen_s = OrderedDict[str, float]()

    @contextmanager
    def present(self, group: str) -> Iterator[None]:
        """Count a group as in use within the block."""
        self._open[group] += 1
        try:
            yield
        finally:
            self._open[group] -= 1
            if not self._open[group]:
                del self._open[group]
            self.seen(group)

    def seen(self, group: str) -> None:
        """Note that a group is in use now."""
        now_s = self._seen_s[group] = self._now_s()
        self._seen_s.move_to_end(group)
        while next(iter(self._seen_s.values())) < now_s - REMEMBERED_S:
            self._seen_s.popitem(last=False)

    def usage(self, groups: Sequence[str]) -> Usage:
        """Return what this node knows about these groups."""
        now_s = self._now_s()
        idle_ms = {name: round((now_s - self._seen_s[name]) * 1_000) for name in groups if name in self._seen_s}
        return Usage(
            idle_ms | {name: 0 for name in groups if name in self._open}, round((now_s - self._started_s) * 1_000)
        )
