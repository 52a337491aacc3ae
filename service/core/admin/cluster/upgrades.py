"""Reports what an upgrade has yet to put in force, and finishes one that the setting `hold_upgrades` holds."""

from collections.abc import Sequence
from dataclasses import dataclass

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.current_change import about_to_change
from tallymq.service.core.errors import Error, Refused
from tallymq.txn.model.commands import RaiseVersion
from tallymq.txn.model.types import REDELIVERY_CHECKS_VERSION, STATE_MACHINE_VERSION
from tallymq.txn.queries.cross_shard import recorded_version

FEATURES_BY_VERSION = {
    REDELIVERY_CHECKS_VERSION: (
        "`reconcile --repair`, `group reset --until`, and storing the databases whose consumers must wait"
    ),
}
"""What waits for each state machine version above the minimum, in an operator's words."""


@dataclass(frozen=True)
class UpgradeStatus:
    """The fields are those of `UpgradeStatus` in proto/admin.proto."""

    holds: bool
    machine_version_max: int
    waiting_features: Sequence[str]


def upgrade_status(cluster: Cluster) -> UpgradeStatus:
    """Return this node's view of the upgrade."""
    holds = cluster.node in cluster.versions.upgrade_holders()
    return UpgradeStatus(holds, STATE_MACHINE_VERSION, _waiting_features(cluster))


def _waiting_features(cluster: Cluster) -> list[str]:
    if not cluster.versions.are_formats_known:
        return []
    in_force = recorded_version(cluster.metadata.view)
    return [features for version, features in FEATURES_BY_VERSION.items() if version > in_force]


class UpgradeAdmin:
    """The use case. It raises only the metadata shard: the leaders of the other shards then follow by themselves."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def finish_upgrade(self, principal: Principal, *, dry_run: bool = False) -> list[str]:
        """Put the newest version in force, and return the features that waited for it. Safe to repeat."""
        cluster = self._cluster
        await cluster.catch_up(cluster.metadata)
        self._require_upgraded_nodes()
        features = _waiting_features(cluster)
        if features and not dry_run:
            # The audit log passes over RaiseVersion, which is otherwise a side effect of some other call.
            await about_to_change(cluster.metadata)
            # A node may have stopped while the record was stored.
            self._require_upgraded_nodes()
            await cluster.require(cluster.metadata, RaiseVersion(STATE_MACHINE_VERSION))
        return features

    def _require_upgraded_nodes(self) -> None:
        """A node that is down does not count by its last report: it may be on its way back to the earlier version."""
        cluster = self._cluster
        others = {*cluster.metadata.voters, *cluster.metadata.learners} - {cluster.node}
        if unready := sorted(each for each in others if cluster.host.machine_version_of(each) < STATE_MACHINE_VERSION):
            raise Refused(Error.UPGRADE_UNFINISHED, ", ".join(unready))
