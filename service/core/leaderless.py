"""Tracks how long shards have had no leader and nodes have been disconnected, as seen by this node."""

import asyncio

from tallymq.service.core.errors import shards_text
from tallymq.service.core.host import Host

AWAY_MS = 60_000
"""A node that is disconnected, or a shard that has no leader, for this long is no longer waited for."""
ELECTION_WAIT_MS = 5_000
"""A shard with a healthy majority elects a leader within this time. Until then, callers should retry."""


class Leaderless:
    """Samples which shards have no leader. Changes between samples are missed, so placement samples regularly."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._since_s: dict[int, float] = {}

    def refresh(self) -> None:
        """Take a sample."""
        now_s = asyncio.get_running_loop().time()
        self._since_s = {
            number: self._since_s.get(number, now_s) for number, shard in self._host.shards.items() if not shard.leader
        }

    def for_ms(self, duration_ms: int) -> set[int]:
        """Take a sample, and return the shards that have had no leader for at least `duration_ms`."""
        self.refresh()
        now_s = asyncio.get_running_loop().time()
        return {number for number, since_s in self._since_s.items() if (now_s - since_s) * 1_000 >= duration_ms}


class Absences:
    """Tells a brief outage of a node or a shard from a lasting one."""

    def __init__(self, node: str, host: Host, leaderless: Leaderless) -> None:
        self._node = node
        self._host = host
        self._leaderless = leaderless
        self._began_s = asyncio.get_running_loop().time()
        self._left_s: dict[str, float] = {}

    def left(self, node: str) -> None:
        """Record that a node has just disconnected."""
        self._left_s[node] = asyncio.get_running_loop().time()

    def may_return(self, node: str) -> bool:
        """Return whether a node is connected or disconnected only recently."""
        if node == self._node or node in self._host.connected_peers():
            return True
        away_s = asyncio.get_running_loop().time() - self._left_s.get(node, self._began_s)
        return away_s * 1_000 < AWAY_MS

    def leaderless(self) -> set[int]:
        """Return the shards that have long had no leader, because too few of their replicas are reachable."""
        return self._leaderless.for_ms(AWAY_MS)

    def given_up(self, leaving: str) -> set[int]:
        """Return the shards that an operation does not wait for. `leaving` is the node it removes, or empty.

        There are none while that node may return, because it may have a shard's only replica.
        """
        return set() if leaving and self.may_return(leaving) else self.leaderless()


def leaderless_text(absences: Absences, leaving: str) -> str:
    """Return the leaderless shards and advice for the operator, or "" if there are none. `leaving` may be empty."""
    if not (shards := absences.leaderless()):
        return ""
    start = f"no leader for shard {shards_text(shards)}: start the nodes that have its replicas"
    if absences.given_up(leaving):
        return f"{start}; the rest of the operation does not wait for this"
    return (
        f"{start}; {leaving} may have the last replica; it is removed regardless once it has been stopped for a minute"
    )
