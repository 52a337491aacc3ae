"""Sets the zones of members. Each shard's leader then moves replicas to match the registry."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

from tallymq.proto.broker_logic.validation import ZONE_BYTES_MAX, check_node_name, check_range, check_text
from tallymq.proto.zones import ignored_zones
from tallymq.raftlog.membership import NODES_MAX
from tallymq.raftlog.node.placement import NodePlace
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.cluster import plans
from tallymq.service.core.admin.cluster.membership import TEXT_BYTES_MAX, all_replicas, store_base_layout
from tallymq.service.core.admin.cluster.plans import ConfiguredZones, Step
from tallymq.service.core.admin.cluster.setup import NodeZone
from tallymq.service.core.admin.cluster.topology import base_layout, members_of, places_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused, clipped
from tallymq.txn.model.commands import PutNode
from tallymq.txn.queries import lookup

WARNINGS_MAX = 64


@dataclass(frozen=True)
class ZoneChange:
    """The moves that the new zones cause, and what is still at risk afterwards."""

    steps: list[Step]
    warnings: list[str]


class ZoneAdmin:
    """The use case. `signer_warning` judges the future voters of the metadata shard, which depend on the zones."""

    def __init__(
        self,
        cluster: Cluster,
        configured_zones: Callable[[], Awaitable[ConfiguredZones]],
        signer_warning: Callable[[frozenset[str]], str],
        *,
        is_standalone: bool,
    ) -> None:
        self._cluster = cluster
        self._configured_zones = configured_zones
        self._signer_warning = signer_warning
        self._is_standalone = is_standalone

    async def set_zones(self, principal: Principal, zones: list[NodeZone], *, dry_run: bool = False) -> ZoneChange:
        """Give members these zones. Safe to repeat.

        It takes several, because the first node with a zone would otherwise attract a replica of every shard.
        """
        wanted = _validated(zones)
        cluster = self._cluster
        configured = await self._configured_zones()
        replicas = await all_replicas(cluster)
        present = self._present_zones()
        if unknown := wanted.keys() - present.keys():
            raise Refused(Error.NOT_A_MEMBER, ", ".join(sorted(unknown)))
        changes = {node: zone for node, zone in wanted.items() if zone != present[node]}
        self._check_settings(present | changes, changes, configured)
        places = [NodePlace(node, zone) for node, zone in (present | changes).items()]
        layout = base_layout(cluster)
        desired = {number: members_of(cluster, layout, places, number) for number in cluster.shards}
        warnings = plans.zone_warnings(places, desired, configured)
        if warning := self._signer_warning(desired[METADATA_SHARD].voters):
            warnings.append(warning)
        if changes and not dry_run:
            await self._store(changes)
        shown = [clipped(each, TEXT_BYTES_MAX) for each in warnings[:WARNINGS_MAX]]
        return ZoneChange(plans.to_reach(replicas, desired), shown)

    def _present_zones(self) -> dict[str, str]:
        """Return each member's zone. Raises Refused unless the members are settled."""
        metadata = self._cluster.metadata
        if running := lookup.running_operation(metadata.view):
            # The zones define its goal.
            raise Refused(Error.OPERATION_IN_PROGRESS, f"operation {running.operation}")
        nodes = lookup.nodes(metadata.view)
        if self._is_standalone and not nodes:
            raise Refused(Error.SINGLE_NODE, self._cluster.node)
        if missing := {*metadata.voters, *metadata.learners} - {node.name for node in nodes}:
            raise Refused(Error.REGISTRY_NOT_READY, ", ".join(sorted(missing)))
        return {place.name: place.zone for place in places_of(nodes)}

    def _check_settings(
        self, zones: Mapping[str, str], changes: Mapping[str, str], configured: ConfiguredZones
    ) -> None:
        """Refuse a change that would be undone: until the first operation, a leader enforces its settings' zones."""
        if lookup.operations(self._cluster.metadata.view, 0, 1):
            return
        if nodes := sorted({each.subject for each in ignored_zones(zones, configured)} & changes.keys()):
            raise Refused(
                Error.OUT_OF_RANGE,
                message=f"The settings name another zone for {', '.join(nodes)}, and they decide until a node is "
                "added, replaced or removed. Nothing was changed.",
                hint="Change the zone in `members` on every node, and restart them one at a time. Replicas then move.",
            )

    async def _store(self, changes: Mapping[str, str]) -> None:
        metadata = self._cluster.metadata
        await store_base_layout(self._cluster)
        for name, zone in changes.items():
            node = lookup.node(metadata.view, name)
            assert node is not None, "the registry keeps its recent members"
            command = PutNode(name, node.client_address, node.peer_host, node.peer_port, zone)
            await self._cluster.require(metadata, command)


def _validated(zones: Sequence[NodeZone]) -> dict[str, str]:
    check_range(len(zones), 1, NODES_MAX, "the number of zones")
    wanted: dict[str, str] = {}
    for each in zones:
        check_node_name(each.node, "node")
        check_text(each.zone, 0, ZONE_BYTES_MAX, "zone")
        if wanted.setdefault(each.node, each.zone) != each.zone:
            raise Refused(Error.MALFORMED_REQUEST, f"{each.node} is given two zones")
    return wanted
