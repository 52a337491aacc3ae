"""Creates consumer groups on first use: on the shards that need them, and on the metadata shard if it is led here.

The metadata shard has the authoritative settings. A consumer opens a stream to every node, so that shard's leader sees
a group at its first subscription. A group first seen in a fetch on another node gets default settings on the shard that
needs it, and `controllers.reconcile` later adopts it into the metadata shard.
"""

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.upgrade import enable_version
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model.answers import GroupInfo, GroupRecord
from tallymq.txn.model.commands import PutGroup
from tallymq.txn.model.versions import machine_version
from tallymq.txn.queries import lookup


def put_group(info: GroupInfo | PutGroup, deletion: int, *, new_only: bool = False) -> PutGroup:
    """Return the command that gives a shard the settings of `info`. With `new_only`, an existing group is kept.

    `deletion` is the last deletion of that name known to the shard that `info` comes from.
    """
    settings = (info.attempts_max, info.lease_ms, info.backoff_ms_min, info.backoff_ms_max)
    return PutGroup(
        info.name, *settings, new_only, deletion, bool(info.policies), info.policies, info.options, info.options_version
    )


def is_unknown_to_metadata(metadata: Shard, record: GroupRecord) -> bool:
    """Return whether the metadata shard has neither a shard's group nor a deletion of that group."""
    if record.forgotten < lookup.forgotten_index(metadata.view):
        # The shard is so far behind that it may still have a deleted group whose tombstone the metadata shard has
        # removed.
        return False
    known = lookup.group_record(metadata.view, record.name)
    return known is None or (known.info is None and not known.leaving and record.deletion >= known.deletion)


def require_deletions_seen(shard: Shard, metadata_index: int) -> None:
    """Raise Refused METADATA_BEHIND if the metadata at `metadata_index` predates deletions that the shard has
    forgotten.

    Such metadata may still contain a deleted group, and the shard has no tombstone left to reject it.
    """
    if metadata_index < lookup.forgotten_index(shard.view):
        raise Refused(Error.METADATA_BEHIND, "deleted groups")


def deletion_of(metadata: Shard, name: str) -> int:
    """Return the last deletion of a group name that the local replica of the metadata shard knows."""
    known = lookup.group_record(metadata.view, name)
    return 0 if known is None else known.deletion


def admit_group(cluster: Cluster, name: str) -> None:
    """Raise Refused QUOTA_EXCEEDED unless the group exists or the quota allows a new group.

    Copying an existing group between shards needs no admission.
    """
    if cluster.charges is not None:
        cluster.charges.admit_group(name)


async def ensure_in_metadata(cluster: Cluster, name: str) -> None:
    """Create the group on the metadata shard if it is new and this node leads that shard. Raises Refused."""
    metadata = cluster.metadata
    if metadata.is_leader and lookup.group(metadata.view, name) is None:
        admit_group(cluster, name)
        await cluster.require(metadata, put_group(default_group(name), deletion_of(metadata, name), new_only=True))


async def ensure_on_shard(cluster: Cluster, shard: Shard, name: str) -> None:
    """Create the group on a shard that lacks it, with the settings from the metadata shard. Raises Refused."""
    await ensure_in_metadata(cluster, name)
    if lookup.group(shard.view, name) is None:
        admit_group(cluster, name)
        await copy_to_shard(cluster, shard, name)


async def copy_to_shard(cluster: Cluster, shard: Shard, name: str) -> None:
    """Like `ensure_on_shard`, for a group that some shard already has and that therefore needs no admission."""
    if lookup.group(shard.view, name) is None:
        require_deletions_seen(shard, cluster.metadata.applied_index)
        known = lookup.group(cluster.metadata.view, name) or default_group(name)
        command = put_group(known, deletion_of(cluster.metadata, name), new_only=True)
        if known.policies or known.options_version:
            await enable_version(cluster, shard, machine_version([command]))
        await cluster.require(shard, command)
