"""What the loss of each zone would take, and the notices about zones."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass

from tallymq._shared.cluster.setup import Notice
from tallymq._shared.cluster.survey import Survey, shards_text
from tallymq.proto import admin_pb2 as admin
from tallymq.proto.zones import ZoneWarning, ignored_zones, missing_zones, stopped_shards

_MEMBERS = (admin.NODE_STAGE_JOINED, admin.NODE_STAGE_LEAVING)


@dataclass(frozen=True)
class ZoneLoss:
    """What the loss of one zone would take.

    `whole_shards` have all their voters there; `stopped_shards`, which include those, would lose their quorum. A node
    without a zone counts as outside every zone.

    Example:
        for loss in tally.admin.cluster_health().zones:
            print(loss.zone, loss.stopped_shards)
    """

    zone: str
    nodes: list[str]
    whole_shards: list[int]
    stopped_shards: list[int]


def zone_losses(cluster_view: Survey, voters: Mapping[int, Set[str]]) -> list[ZoneLoss]:
    """Return what the loss of each zone would take, given each shard's voters."""
    nodes_of: dict[str, list[str]] = defaultdict(list)
    for node in sorted(set[str]().union(*voters.values())):
        if (status := cluster_view.addresses.get(node)) is not None and status.zone:
            nodes_of[status.zone].append(node)
    losses = []
    for zone, nodes in sorted(nodes_of.items()):
        whole_shards = [number for number, each in voters.items() if each <= set(nodes)]
        losses.append(ZoneLoss(zone, nodes, whole_shards, stopped_shards(voters, nodes)))
    return losses


def zone_notices(cluster_view: Survey, losses: Sequence[ZoneLoss]) -> Iterator[Notice]:
    """Yield the zones whose loss would stop shards, and the reasons to doubt `losses`."""
    yield from _risks(losses)
    for warning in zone_warnings(cluster_view):
        yield "zones", warning.subject, warning.message, warning.action


def member_zones(cluster_view: Survey) -> dict[str, str]:
    """Return each member's zone, or "" if it has none."""
    # A bootstrap member has no stage and no zone until it is registered.
    return {node: each.zone for node, each in cluster_view.addresses.items() if each.stage in _MEMBERS}


def zone_warnings(cluster_view: Survey) -> list[ZoneWarning]:
    """Return the warnings of missing and ignored zones."""
    zones = member_zones(cluster_view)
    configured = {
        node: {each.node: each.zone for each in setup.member_zones} for node, setup in cluster_view.setups.items()
    }
    return [*missing_zones(zones), *ignored_zones(zones, configured)]


def _risks(losses: Sequence[ZoneLoss]) -> Iterator[Notice]:
    """The quorum check covers zones with a single node."""
    action = "To survive that, add nodes in another zone: `tallymq node add NAME --zone ZONE`."
    for loss in losses:
        partly = [number for number in loss.stopped_shards if number not in loss.whole_shards]
        for numbers, share in ((loss.whole_shards, "All replicas"), (partly, "Too many replicas")):
            if numbers and len(loss.nodes) > 1:
                message = (
                    f"{share} of {shards_text(numbers)} are on one machine, or in one zone: {loss.zone}. "
                    "Its loss stops them."
                )
                yield "zones", loss.zone, message, action
