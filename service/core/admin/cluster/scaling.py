"""Add shards, change the replication factor, and drain nodes. Each stores a new layout, which the nodes then follow.

The calls state the wanted result and not a difference, so they are safe to repeat.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from tallymq.proto.broker_logic.validation import check_node_name, check_range
from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.raftlog.node.added_shards import first_entry
from tallymq.raftlog.node.placement import REPLICATION_FACTOR_MIN, NodePlace
from tallymq.raftlog.settings import METADATA_SHARD, SHARDS_MAX
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.cluster import plans
from tallymq.service.core.admin.cluster.membership import all_replicas, check_applies
from tallymq.service.core.admin.cluster.plans import Step
from tallymq.service.core.admin.cluster.topology import members_of, next_layout, places_of, reachable_nodes
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.queries.watching import wait_until
from tallymq.txn.model.commands import PutLayout
from tallymq.txn.model.layout import AddedShard, Layout
from tallymq.txn.queries import lookup

ADDED_SHARDS_MAX = 256
"""Shards per call. A node opens them all in one step of its event loop."""


@dataclass(frozen=True)
class ClusterSize:
    """The size of the cluster after a call, and the moves that its existing shards still have to make."""

    shard_count: int
    replication_factor: int
    steps: list[Step]


class ScalingAdmin:
    """Scaling use cases. `is_standalone`: the node is configured without peers and keeps no node registry."""

    def __init__(self, cluster: Cluster, *, is_standalone: bool) -> None:
        self._cluster = cluster
        self._is_standalone = is_standalone

    async def resize_cluster(
        self, principal: Principal, *, shard_count: int = 0, replication_factor: int = 0, dry_run: bool = False
    ) -> ClusterSize:
        """Set the number of shards and the replication factor; 0 keeps one. Return once new shards have leaders."""
        check_range(shard_count, 1, SHARDS_MAX, "shard_count", zero=True)
        check_range(replication_factor, REPLICATION_FACTOR_MIN, VOTERS_MAX, "replication_factor", zero=True)
        cluster = self._cluster
        replicas = await all_replicas(cluster)
        present, places, layout = len(cluster.shards), self._places(), cluster.layout
        shard_count, replication_factor = shard_count or present, replication_factor or cluster.replication_factor
        if shard_count < present:
            raise Refused(Error.OUT_OF_RANGE, f"the cluster has {present} shards, and shards cannot be removed")
        if shard_count > present + ADDED_SHARDS_MAX:
            raise Refused(Error.OUT_OF_RANGE, f"at most {ADDED_SHARDS_MAX} shards can be added at a time")
        new = range(present, shard_count)
        if new or replication_factor != cluster.replication_factor:
            layout = next_layout(cluster, places, shard_count, replication_factor)
            # A running operation is the better explanation than the node that it waits for.
            check_applies(cluster.metadata, PutLayout(layout, ()))
            added = tuple(self._new_shard(number, layout, places) for number in new)
            await self._store(PutLayout(layout, added), dry_run=dry_run)
        if not dry_run:
            await wait_until(lambda: all(cluster.shards[number].leader for number in new))
        desired = {each.shard: members_of(cluster, layout, places, each.shard) for each in replicas}
        return ClusterSize(shard_count, replication_factor, plans.to_reach(replicas, desired))

    async def drain_node(self, principal: Principal, node: str, *, dry_run: bool = False) -> list[Step]:
        """Keep all leadership off a node. Return once it leads nothing and can be stopped without an outage."""
        check_node_name(node, "node")
        cluster = self._cluster
        replicas = await all_replicas(cluster)
        self._check_member(node)
        steps = plans.to_drain(node, replicas, reachable_nodes(cluster), cluster.layout.drained)
        await self._set_drained({*cluster.layout.drained, node}, dry_run=dry_run)
        votes_in = [cluster.shards[each.shard] for each in replicas if node in each.voters]
        if not dry_run:
            await wait_until(lambda: all(shard.leader not in ("", node) for shard in votes_in))
        return steps

    async def undrain_node(self, principal: Principal, node: str) -> None:
        """Let a drained node lead again."""
        check_node_name(node, "node")
        await self._cluster.catch_up(self._cluster.metadata)
        self._check_member(node)
        await self._set_drained({*self._cluster.layout.drained} - {node}, dry_run=False)

    async def _set_drained(self, drained: set[str], *, dry_run: bool) -> None:
        layout = replace(self._cluster.layout, drained=tuple(sorted(drained)))
        if layout != self._cluster.layout:
            await self._store(PutLayout(layout, ()), dry_run=dry_run)

    async def _store(self, command: PutLayout, *, dry_run: bool) -> None:
        cluster = self._cluster
        if not dry_run:
            await cluster.require(cluster.metadata, command)

    def _new_shard(self, number: int, layout: Layout, places: Sequence[NodePlace]) -> AddedShard:
        """Return a shard to add. Raises Refused NODE_UNREACHABLE if it could not start."""
        cluster = self._cluster
        voters = members_of(cluster, layout, places, number).voters
        bound = {place.node: place for place in cluster.metadata.configuration.places}
        # A standalone node never binds itself to its directory.
        own_directory = cluster.host.directory_of(METADATA_SHARD, cluster.node)
        bound[cluster.node] = replace(bound[cluster.node], directory=own_directory)
        if unknown := sorted(node for node in voters if node not in bound or not bound[node].directory):
            raise Refused(Error.NODE_UNREACHABLE, f"{', '.join(unknown)} has never connected")
        if 2 * len(down := voters - reachable_nodes(cluster)) >= len(voters):
            raise Refused(
                Error.NODE_UNREACHABLE, f"shard {number} would have no quorum without {', '.join(sorted(down))}"
            )
        return AddedShard(number, first_entry(bound[node] for node in voters))

    def _places(self) -> list[NodePlace]:
        metadata = self._cluster.metadata
        nodes = lookup.nodes(metadata.view)
        if self._is_standalone and not nodes:
            return [NodePlace(self._cluster.node)]
        if missing := {*metadata.voters, *metadata.learners} - {node.name for node in nodes}:
            raise Refused(Error.REGISTRY_NOT_READY, ", ".join(sorted(missing)))
        return places_of(nodes)

    def _check_member(self, node: str) -> None:
        if all(address.node != node for address in self._cluster.nodes):
            raise Refused(Error.NOT_A_MEMBER, node)
