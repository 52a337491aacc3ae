"""Prevents a shard from being bootstrapped twice.

When shards are replicated on a subset of the nodes, a shard's initial voters are derived from the names of all
bootstrap members. Nodes with a different `members` setting derive different voters, and could form a second majority
for a shard that already exists. A node therefore takes part in a shard's first election only if:

- It is connected to a majority of all bootstrap members, counting itself.
- It knows of no bootstrap member with a different `members` setting. Bootstrap members send a digest of the names in
  their hello, and a cluster node reports a mismatch to an outsider that sends a different digest.
- It is connected to every bootstrap member, or has run long enough for either side to dial the other. The missing
  member may be about to report that the cluster already exists.

A shard with one replica skips these checks, because nothing is written to it before the metadata shard exists. The
checks are also unnecessary when every node holds every shard: a majority of voters is then a majority of bootstrap
members.

The bootstrap members must agree on each shard's first voters before they have spoken. A formula of their names and
settings chooses them, so those settings never change. It ignores zones, which may be corrected later.
"""

import hashlib
import logging
from collections.abc import Callable, Collection

from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.transport.handshake import ID_BYTES_MAX, Greeting

LOG = logging.getLogger(__name__)

DIAL_IDLES = 2
"""Multiples of `peer_idle_ms_max` after which two nodes have each tried to dial the other."""
WARN_AFTER_IDLES = 6
"""Multiples of `peer_idle_ms_max` before a node logs that it is waiting. Bootstrap members rarely start together."""


class BootstrapGuard:
    """Decides whether this node may bootstrap shards. `is_connected(node)` says whether a peer is connected."""

    def __init__(self, settings: HostSettings, is_connected: Callable[[str], bool], now_s: Callable[[], float]) -> None:
        self._node = settings.node
        self._bootstrap_members = _bootstrap_members(settings)
        self.digest = bootstrap_digest(settings)
        self._is_connected = is_connected
        self._now_s = now_s
        self._idle_s = settings.peer_idle_ms_max / 1000
        self._started_s = now_s()
        self._mismatched: set[str] = set()
        self._warned = False

    def may_bootstrap(self) -> bool:
        """Return whether a shard may elect its first leader now. Warn once if a majority stays unreachable."""
        if self._mismatched:
            return False
        missing = [node for node in self._bootstrap_members if node != self._node and not self._is_connected(node)]
        if not missing:
            return True
        waited_s = self._now_s() - self._started_s
        if 2 * len(missing) < len(self._bootstrap_members):
            return waited_s >= DIAL_IDLES * self._idle_s
        if not self._warned and waited_s >= WARN_AFTER_IDLES * self._idle_s:
            self._warned = True
            LOG.warning("%s", _waiting(self._node, len(self._bootstrap_members), missing))
        return False

    def has_other_members(self, greeting: Greeting) -> bool:
        """Return whether the peer reports a different set of bootstrap members."""
        return bool(greeting.bootstrap_digest) and greeting.bootstrap_digest != self.digest

    def note_bootstrap_members(self, greeting: Greeting, *, has_data: bool) -> None:
        """Record or clear a peer's mismatch. Only a peer in this node's own `members` setting can cause a mismatch."""
        if self.has_other_members(greeting):
            if greeting.node in self._bootstrap_members:
                self.disagree(greeting.node, has_data=has_data)
        elif greeting.bootstrap_digest:
            self._mismatched.discard(greeting.node)

    def disagree(self, peer: str, *, has_data: bool) -> None:
        """Block bootstrapping because `peer` has different bootstrap members. `has_data`: this node is in a cluster."""
        if peer not in self._mismatched:
            self._mismatched.add(peer)
            LOG.warning("%s", (_mismatch_in_cluster if has_data else _mismatch_before_bootstrap)(self._node, peer))


def bootstrap_digest(settings: HostSettings) -> bytes:
    """Return a digest of the bootstrap members' names; b"" if this node joined or every node holds every shard."""
    names = _bootstrap_members(settings)
    return hashlib.sha256("\n".join(names).encode()).digest()[:ID_BYTES_MAX] if names else b""


def _bootstrap_members(settings: HostSettings) -> tuple[str, ...]:
    return () if settings.is_fully_replicated else settings.bootstrap_members


def _waiting(node: str, count: int, missing: Collection[str]) -> str:
    return (
        f"{node} cannot bootstrap yet: it needs a majority of the {count} `members` and cannot reach "
        f"{', '.join(sorted(missing))}. Start those that are not running. If they already form a cluster without "
        f"{node}, stop it, empty its data directory, and let it join with `tallymq node add`"
    )


def _mismatch_before_bootstrap(node: str, peer: str) -> str:
    return (
        f"{node} cannot bootstrap, because {peer} was first started with different `members`. If {peer} is in a "
        f"cluster, stop {node}, empty its data directory, and let it join with `tallymq node add`. Otherwise stop "
        "the node with the wrong `members`, empty its data directory, and start it with the same list as the others"
    )


def _mismatch_in_cluster(node: str, peer: str) -> str:
    return (
        f"{node} and {peer} were first started with different `members`. If both are in this cluster, replace "
        "the one with the wrong list, using `tallymq node replace`. If one is not in this cluster, stop it"
    )
