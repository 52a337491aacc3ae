"""When a leader may propose the commands of a state machine version above `MACHINE_VERSION_MIN`.

The commands of the minimum version need no check: see `MemberVersions.raise_to_minimum`.

A later version is committed to a shard before its first such command. That entry raises the state format of the whole
store, and with it of every snapshot that the node sends, so all nodes of the cluster must support the version, not only
the shard's members. Once committed, it holds while a node is down, too.

While any node has the setting `hold_upgrades`, no shard goes beyond the version of the metadata shard, and only the
operator raises that (`admin.cluster.upgrades`).
"""

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.txn.model.commands import RaiseVersion
from tallymq.txn.queries.cross_shard import recorded_version


async def enable_version(cluster: Cluster, shard: Shard, version: int) -> bool:
    """Commit the version to a shard if all nodes support it; return whether it is in force there. Raises Refused."""
    if recorded_version(shard.view) >= version:
        return True
    cluster.require_leader(shard)
    if cluster.versions.blockers(shard, version):
        return False
    await cluster.require(shard, RaiseVersion(version))
    return True


async def require_version(cluster: Cluster, shard: Shard, version: int) -> None:
    """Put the version in force on a shard, for a command that needs it. Raises Refused UPGRADE_UNFINISHED."""
    if not await enable_version(cluster, shard, version):
        raise cluster.versions.upgrade_unfinished(shard, version)


def is_supported(cluster: Cluster, shard: Shard, version: int) -> bool:
    """Return whether the version is in force on a shard, or could be."""
    return recorded_version(shard.view) >= version or not cluster.versions.blockers(shard, version)


def require_support(cluster: Cluster, shard: Shard, version: int) -> None:
    """Raise Refused UPGRADE_UNFINISHED unless the version is in force on a shard, or could be."""
    if not is_supported(cluster, shard, version):
        raise cluster.versions.upgrade_unfinished(shard, version)
