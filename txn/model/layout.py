"""The cluster's layout: what operators have changed about its shards and nodes since it was created."""

from tallymq.txn.model.types import Struct


class Layout(Struct, frozen=True):
    """The stored layout. A count of 0 stands for the one that the cluster was created with.

    Attributes:
        version: How often the layout has changed.
        nodes: The nodes that `voters` was computed for, by name. Empty until a placement is stored.
        zones: The zone of each of those nodes.
        voters: For each shard from 1 on, the positions of its voters in `nodes`, one byte each.
        drained: The nodes that should lead nothing.
    """

    version: int = 0
    shard_count: int = 0
    replication_factor: int = 0
    nodes: tuple[str, ...] = ()
    zones: tuple[str, ...] = ()
    voters: tuple[bytes, ...] = ()
    drained: tuple[str, ...] = ()


class AddedShard(Struct, frozen=True):
    """A shard that was added to a running cluster, and the encoded Raft configuration that its log starts with."""

    shard: int
    configuration: bytes
