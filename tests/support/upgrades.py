"""Restarts the nodes of a cluster on the code of another release."""

from tests.compatibility.wire import Wire
from tests.support.waiting import wait_for

CURRENT = {}
SETTINGS = {"shards": 3, "segment_bytes": 1 << 20, "ballast_bytes": 0, "free_bytes_min": 0}
POLL_S = 0.2


def restart(cluster, node, code):
    assert node.stop() == 0
    node.environment = code
    node.start()
    node.wait_ready()
    spread_leaders(cluster)


def spread_leaders(cluster):
    """Make each node lead one shard, so that each version both leads and follows the other."""
    wanted = {shard: node.name for shard, node in enumerate(cluster.nodes)}
    with Wire(cluster) as wire:

        def is_spread():
            leaders = cluster.leaders()
            for shard, name in wanted.items():
                if leaders.get(shard) != name:
                    wire.try_call("TransferShard", shard=shard, node=name)
            return leaders == wanted

        wait_for("each node to lead a shard", is_spread)
