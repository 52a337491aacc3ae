"""Consumer groups are made when first seen: in the metadata shard where this node leads it, and where they are used.

The metadata shard holds the true copy. A consumer opens a stream to every node, so the node that leads the metadata
shard sees every group at its first subscription; a group first seen by a fetch elsewhere gets default settings on the
shard that needs it, and is adopted by the metadata shard when its leader next compares (`reconcile.py`).
"""

from __future__ import annotations

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.upgrade import enable_refunds
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model.answers import GroupCopy, GroupInfo
from tallymq.txn.model.commands import PutGroup
from tallymq.txn.queries import lookup


def put_group(info: GroupInfo | PutGroup, deletion: int, *, new_only: bool = False) -> PutGroup:
    """Return the command that gives a shard the settings of `info`; `new_only`: unless it has the group already.

    `deletion`: the last one of that name that was heard of where `info` is from.
    """
    settings = (info.attempts_max, info.lease_ms, info.backoff_ms_min, info.backoff_ms_max)
    return PutGroup(info.name, *settings, new_only, deletion, bool(info.policies), info.policies)


def is_news(metadata: Shard, copy: GroupCopy) -> bool:
    """Return whether a group that a shard has is one that the metadata shard has not heard of, nor deleted."""
    known = lookup.group_copy(metadata.view, copy.name)
    return known is None or (known.info is None and not known.leaving and copy.deletion >= known.deletion)


def deletion_of(metadata: Shard, name: str) -> int:
    """Return the last deletion of a group of this name that this node's copy of the metadata shard knows of."""
    known = lookup.group_copy(metadata.view, name)
    return 0 if known is None else known.deletion


async def ensure_true_copy(cluster: Cluster, name: str) -> None:
    """Make the group in the metadata shard if it is new and this node leads that shard; raises Refused."""
    metadata = cluster.metadata
    if metadata.is_leader and lookup.group(metadata.view, name) is None:
        await cluster.require(metadata, put_group(default_group(name), deletion_of(metadata, name), new_only=True))


async def ensure_on_shard(cluster: Cluster, shard: Shard, name: str) -> None:
    """Make the group on a shard that does not know it, with the settings of the true copy; raises Refused."""
    await ensure_true_copy(cluster, name)
    if lookup.group(shard.view, name) is None:
        known = lookup.group(cluster.metadata.view, name) or default_group(name)
        if known.policies:
            await enable_refunds(cluster, shard)
        await cluster.require(shard, put_group(known, deletion_of(cluster.metadata, name), new_only=True))
