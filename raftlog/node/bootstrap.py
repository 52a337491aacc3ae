"""What keeps the founders of a cluster from founding a shard twice.

Where shards are on some of the nodes, who votes in one at first follows from the names of all founders. With other
`members` others vote: a few nodes could be a majority of a shard that the other founders have already.

Rule 1: the first leader of a shard is elected only by nodes that reach more than half of all founders each.
Rule 2: and only by nodes that know of no founder with other `members`. Founders say in their hello a digest of those
names; a node of the cluster tells it to whoever names others and is none of it.
Rule 3: while a founder cannot be reached, a node that has just started waits for as long as either may take to dial the
other: it may be about to hear that the cluster is there already.
A shard of one copy is founded without asking: nothing is written to it before there is a metadata shard. Where all
nodes have all shards no rule is needed: a majority of the voters is one of the founders.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Collection

from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.transport.handshake import ID_BYTES_MAX, Greeting

LOG = logging.getLogger(__name__)

DIALLED_IDLES = 2
"""Times `peer_idle_ms_max` after which each of two nodes has dialled the other, whichever was to do it."""
SAID_IDLES = 6
"""The same until a node says that it waits: founders are not all started in the same moment."""


class Founding:
    """One node's, from its start. `is_connected(node)` says whether another one can be reached."""

    def __init__(self, settings: HostSettings, is_connected: Callable[[str], bool], now_s: Callable[[], float]) -> None:
        self._node = settings.node
        self._founders = _founders(settings)
        self.digest = digest_of_founders(settings)
        self._is_connected = is_connected
        self._now_s = now_s
        self._idle_s = settings.peer_idle_ms_max / 1000
        self._started_s = now_s()
        self._others: set[str] = set()
        self._said = False

    def may_found(self) -> bool:
        """Return whether a shard may get its first leader now; say once why not, if that does not soon pass."""
        if self._others:
            return False
        missing = [node for node in self._founders if node != self._node and not self._is_connected(node)]
        if not missing:
            return True
        waited_s = self._now_s() - self._started_s
        if 2 * len(missing) < len(self._founders):
            return waited_s >= DIALLED_IDLES * self._idle_s
        if not self._said and waited_s >= SAID_IDLES * self._idle_s:
            self._said = True
            LOG.warning("%s", _waiting(self._node, len(self._founders), missing))
        return False

    def names_others(self, greeting: Greeting) -> bool:
        """Return whether a node names other founders."""
        return bool(greeting.founders) and greeting.founders != self.digest

    def note_founders(self, greeting: Greeting, *, has_data: bool) -> None:
        """Take note of whom a node names; others matter where this node's `members` have it. See `disagree`."""
        if self.names_others(greeting):
            if greeting.node in self._founders:
                self.disagree(greeting.node, has_data=has_data)
        elif greeting.founders:
            self._others.discard(greeting.node)

    def disagree(self, peer: str, *, has_data: bool) -> None:
        """Found nothing from now on, for a peer has other founders; `has_data`: this node is in a cluster."""
        if peer not in self._others:
            self._others.add(peer)
            LOG.warning("%s", (_two_minds if has_data else _founds_nothing)(self._node, peer))


def digest_of_founders(settings: HostSettings) -> bytes:
    """Return what this node says of the founders' names; b"" where it joined, or where all nodes have all shards."""
    names = _founders(settings)
    return hashlib.sha256("\n".join(names).encode()).digest()[:ID_BYTES_MAX] if names else b""


def _founders(settings: HostSettings) -> tuple[str, ...]:
    return () if settings.is_everywhere else settings.founders


def _waiting(node: str, count: int, missing: Collection[str]) -> str:
    return (
        f"{node} founds no shard yet: of the {count} `members` more than half must be reached for that, and "
        f"{', '.join(sorted(missing))} cannot be. Start those that do not run. If they are a cluster already, {node} "
        "is none of its founders: stop it, empty its data directory, and let it join with `tallymq node add`"
    )


def _founds_nothing(node: str, peer: str) -> str:
    return (
        f"{node} founds no shard, for {peer} was first started with other `members`. If {peer} is in a cluster, "
        f"stop {node}, empty its data directory, and let it join with `tallymq node add`. If there is none yet, stop "
        "whichever has the wrong `members`, empty its data directory, and start it with those of the others"
    )


def _two_minds(node: str, peer: str) -> str:
    return (
        f"{node} and {peer} were first started with different `members`. If both are in this cluster, replace "
        "whichever had the wrong ones, with `tallymq node replace`. If one is in none, or in another one, stop that one"
    )
