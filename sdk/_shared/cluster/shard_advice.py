"""The number of shards that the planner and the health notices advise."""

SHARDS_MIN = 4
SHARDS_PER_NODE = 3
"""Several shards on each node leave something to move to a new node."""


def shards_for(nodes: int) -> int:
    """Return the shards of a cluster, with shard 0."""
    return SHARDS_MIN if nodes <= 3 else SHARDS_PER_NODE * nodes + 1
