"""Where topics and shard leaders are, as far as this process knows. Any answer may be stale."""

from collections.abc import Collection
from typing import Protocol

from tallymq.proto.broker_logic.model import Route
from tallymq.service.core.admin.cluster.topology import reachable_nodes
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.routing import local_route
from tallymq.service.core.signals import Signal
from tallymq.txn.model.answers import GroupInfo, TopicInfo
from tallymq.txn.queries import lookup
from tallymq.txn.queries.epoch import epoch_of

HANDOVER_MS = 3_000
"""How long the leaders at the ends of a cut link get to transfer their shards before polls report them."""


class Directory(Protocol):
    """A node reads its own replicas. A gateway remembers the routes that nodes have sent."""

    leader_changed: Signal[[int]]
    """Announces a shard that has a new leader."""

    def leader(self, shard: int) -> str:
        """Return the name of a shard's leader, or "" if it is unknown."""

    def cut_off_shards(self, shards: Collection[int]) -> list[int]:
        """Return those of these shards whose leader a lasting fault of this server's links keeps out of reach."""

    def route(self) -> Route | None:
        """Return the nodes and the leaders, or None if this server no longer learns of them."""

    def connected_nodes(self) -> Collection[str]:
        """Return the nodes that this server can send a call to."""

    def is_enough(self, peer_count: int) -> bool:
        """Return whether a server that reaches this many other nodes can expect to learn of a new leader."""

    def topic(self, name: str) -> TopicInfo | None:
        """Return a topic, or None if it is unknown."""

    def group(self, name: str) -> GroupInfo | None:
        """Return a group, if it is known without asking another node."""

    def clock_ms(self) -> int:
        """Return the shards' time in Unix milliseconds."""

    def epoch(self) -> int:
        """Return when the cluster was last restored or recovered, or 0."""

    def learn(self, route: Route) -> None:
        """Take note of a route that a node has sent."""

    def forget(self, topic: str) -> None:
        """Take note that a call has shown a topic's placement to be stale."""

    def redirected(self, shard: int, leader: str) -> None:
        """Take note that a call did not reach a shard's leader. `leader` is the one that it was told, or ""."""


class NodeDirectory:
    """The directory of a node. Raft keeps it current, so it has nothing to learn from calls."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.leader_changed = cluster.leader_changed

    def leader(self, shard: int) -> str:
        """Return the leader that the local replica follows, or the one that announced itself."""
        found = self._cluster.shards.get(shard)
        return "" if found is None else found.leader or found.leader_hint.leader

    def cut_off_shards(self, shards: Collection[int]) -> list[int]:
        """Go by this node's cut links. It cannot tell which shards the node at the other end leads."""
        if not self._cluster.links.cut_from(self._cluster.node, HANDOVER_MS):
            return []
        connected = self.connected_nodes()
        return [shard for shard in shards if self.leader(shard) not in connected]

    def route(self) -> Route | None:
        """Return the local route, unless this node was removed."""
        return None if self._cluster.host.is_removed else local_route(self._cluster)

    def connected_nodes(self) -> Collection[str]:
        """Return this node and its connected peers."""
        return reachable_nodes(self._cluster)

    def is_enough(self, peer_count: int) -> bool:
        """Return whether this node and that many peers are a majority of the cluster."""
        return 2 * (peer_count + 1) > len(self._cluster.nodes)

    def topic(self, name: str) -> TopicInfo | None:
        """Return a topic from the local replica of the metadata shard."""
        return self._cluster.find_topic(name)

    def group(self, name: str) -> GroupInfo | None:
        """Return a group from the local replica of the metadata shard."""
        return lookup.group(self._cluster.metadata.view, name)

    def clock_ms(self) -> int:
        """Return the time of a local shard."""
        return self._cluster.clock_ms

    def epoch(self) -> int:
        """Return the epoch of the local metadata replica."""
        return epoch_of(self._cluster.metadata.view)

    def learn(self, route: Route) -> None:
        """Do nothing."""

    def forget(self, topic: str) -> None:
        """Do nothing."""

    def redirected(self, shard: int, leader: str) -> None:
        """Do nothing."""
