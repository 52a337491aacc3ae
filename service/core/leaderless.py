"""Shards that nobody leads, and nodes that are away, as far as this node knows, and since when."""

from __future__ import annotations

import asyncio
from typing import Protocol

from tallymq.service.core.errors import shards_text
from tallymq.service.core.host import Host

AWAY_MS = 60_000
"""A node that is not connected, or a shard that nobody leads, for so long is not waited for any more."""
CHOSEN_MS = 5_000
"""Within so long a shard has a leader again if most of its nodes are well; whoever asks for it meanwhile asks again."""


class Leaderless:
    """Of one node. What lasted less than the pause between two looks it may have missed: `Placing` looks regularly."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._since_s: dict[int, float] = {}

    def look(self) -> None:
        """Take note of what nobody leads now."""
        now_s = asyncio.get_running_loop().time()
        self._since_s = {
            number: self._since_s.get(number, now_s) for number, shard in self._host.shards.items() if not shard.leader
        }

    def for_ms(self, duration_ms: int) -> set[int]:
        """Look, and return the shards that nobody has led for so long."""
        self.look()
        now_s = asyncio.get_running_loop().time()
        return {number for number, since_s in self._since_s.items() if (now_s - since_s) * 1_000 >= duration_ms}


class ClusterView(Protocol):
    """The part of `Cluster` that is needed here. `Cluster` itself imports this module."""

    node: str
    host: Host
    leaderless: Leaderless


class Absences:
    """Since when other nodes cannot be reached, and nobody leads a shard: a moment's silence does not say for good."""

    def __init__(self, cluster: ClusterView) -> None:
        self._cluster = cluster
        self._began_s = asyncio.get_running_loop().time()
        self._left_s: dict[str, float] = {}

    def left(self, node: str) -> None:
        """It was connected until now."""
        self._left_s[node] = asyncio.get_running_loop().time()

    def may_return(self, node: str) -> bool:
        """Return whether a node is here, or may be soon."""
        if node == self._cluster.node or node in self._cluster.host.connected_peers():
            return True
        away_s = asyncio.get_running_loop().time() - self._left_s.get(node, self._began_s)
        return away_s * 1_000 < AWAY_MS

    def leaderless(self) -> set[int]:
        """Return the shards that nobody leads, and has not for long: too few of those are here that have copies."""
        return self._cluster.leaderless.for_ms(AWAY_MS)

    def given_up(self, goes: str) -> set[int]:
        """Return the shards that nothing waits for where a node goes, "" for none: not what it may have alone."""
        return set() if goes and self.may_return(goes) else self.leaderless()


def leaderless_text(absences: Absences, goes: str) -> str:
    """Return which shards nobody leads, and what an operator should do, where a node goes ("": none); "" if all do."""
    if not (shards := absences.leaderless()):
        return ""
    start = f"nobody leads shard {shards_text(shards)}: start the nodes that have copies"
    if absences.given_up(goes):
        return f"{start}; nothing else waits for that"
    return f"{start}; {goes} may have the last one, and goes without them only once it was stopped for a minute"
