"""What the node registry and the layout imply for replica placement. Shared by administration and the controllers."""

from collections.abc import Sequence
from functools import lru_cache

from msgspec.structs import replace

from tallymq.raftlog.membership import NODES_MAX, VOTERS_MAX
from tallymq.raftlog.node.placement import DesiredMembers, NodePlace, desired_members
from tallymq.raftlog.node.rebalancing import rebalance
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.config.values import parse_address
from tallymq.service.core.cluster import Cluster
from tallymq.txn.model.answers import NodeInfo
from tallymq.txn.model.layout import Layout
from tallymq.txn.model.types import NodeStage
from tallymq.txn.queries import lookup

MEMBERS = (NodeStage.JOINED, NodeStage.LEAVING)
"""The stages of nodes that have replicas or are about to get them."""


def places_of(nodes: Sequence[NodeInfo], *, adding: str = "", removing: str = "", zone: str = "") -> list[NodePlace]:
    """Return the nodes that get replicas: those in the registry, optionally after adding one and removing another.

    `zone` is the added node's zone; the default is its registered zone, unless it was removed. A node that lost its
    disk is included while it waits to rejoin.
    """
    zones = {
        node.name: node.zone
        for node in nodes
        # A waiting node has an address only if it was a member before.
        if node.stage is NodeStage.JOINED or (node.stage is NodeStage.WAITING and node.peer_host)
    }
    zones.pop(removing, None)
    if adding:
        known = {node.name: node.zone for node in nodes if node.stage is not NodeStage.REMOVED}
        zones[adding] = zone or known.get(adding, "")
    return [NodePlace(*place) for place in zones.items()]


def members_of(cluster: Cluster, layout: Layout, places: Sequence[NodePlace], shard: int) -> DesiredMembers:
    """Return a shard's desired members among `places`: as close to the layout's placement as they allow.

    The metadata shard, and all shards until a placement is stored, follow the rule that bootstrapped them.
    """
    replication_factor = layout.replication_factor or cluster.initial_replication_factor
    if not METADATA_SHARD < shard <= len(layout.voters):
        return desired_members(places, shard, replication_factor)
    return DesiredMembers(_adapted(layout, frozenset(places), replication_factor)[shard - 1])


@lru_cache(maxsize=4)
def _adapted(layout: Layout, places: frozenset[NodePlace], replication_factor: int) -> Sequence[frozenset[str]]:
    stored = [frozenset(layout.nodes[position] for position in voters) for voters in layout.voters]
    is_unchanged = places == {*map(NodePlace, layout.nodes, layout.zones, strict=False)}
    return stored if is_unchanged else rebalance(stored, [*places], replication_factor)


def next_layout(cluster: Cluster, places: Sequence[NodePlace], shard_count: int, replication_factor: int) -> Layout:
    """Return the layout for the present nodes with this size. At the present size, it moves nothing."""
    zones = dict(sorted((place.name, place.zone) for place in places))
    drained = tuple(node for node in cluster.layout.drained if node in zones)
    layout = replace(cluster.layout, shard_count=shard_count, drained=drained)
    if cluster.is_fully_replicated and replication_factor == VOTERS_MAX:
        return layout
    present = len(cluster.shards)
    voters = [members_of(cluster, cluster.layout, places, shard).voters for shard in range(1, present)]
    if (shard_count, replication_factor) != (present, cluster.replication_factor):
        voters = rebalance(voters + [frozenset[str]()] * (shard_count - present), places, replication_factor)
    nodes = tuple(zones)
    packed = tuple(bytes(sorted(map(nodes.index, each))) for each in voters)
    return replace(layout, replication_factor=replication_factor, nodes=nodes, zones=(*zones.values(),), voters=packed)


def base_layout(cluster: Cluster) -> Layout:
    """Return the layout that the running operation started from, or that the next change of the nodes would.

    It holds the placement from before the change. Replicas move as little as possible from there, and a cancellation
    leads back to it.
    """
    metadata = cluster.metadata
    is_needed = cluster.layout.version or not cluster.is_fully_replicated
    if not is_needed or lookup.running_operation(metadata.view):
        return cluster.layout
    places = places_of(lookup.nodes(metadata.view))
    return next_layout(cluster, places, len(cluster.shards), cluster.replication_factor)


def reachable_nodes(cluster: Cluster) -> frozenset[str]:
    """Return this node and those that it is connected to."""
    return cluster.host.connected_peers() | {cluster.node}


def declared_nodes_max(cluster: Cluster, nodes: int) -> int:
    """Return the node limit that a command must declare to allow a cluster of `nodes` nodes. 0 stands for five."""
    return 0 if cluster.is_fully_replicated or nodes <= VOTERS_MAX else NODES_MAX


def names_of(info: NodeInfo) -> set[str]:
    """Return a node's name and hosts in lower case. No other node may use them."""
    client = parse_address(info.client_address)
    return {info.name.lower(), info.peer_host.lower(), client.host.lower() if client else ""}
