"""Publish to a cluster during faults, then compare the stored messages with the acknowledged ones."""

from dataclasses import dataclass

from tests.support.nodes import Cluster
from tests.workloads.publishing import Publishing, browse_all

TOPIC = "faults"
CALLERS = 64
# Messages acknowledged before and after each fault: enough to keep some in flight at all times.
MESSAGES = 2_000


def begin(cluster: Cluster) -> Publishing:
    return Publishing([node.client_address for node in cluster.nodes], TOPIC, CALLERS)


@dataclass
class Stored:
    """The topic's contents compared with the acknowledged messages."""

    messages: int
    twice: int
    """Duplicate messages."""
    lost: int
    """Messages that were acknowledged but are missing."""
    unknown: int
    """Messages that were stored but not acknowledged. Each caller can have at most one."""

    @property
    def is_whole(self) -> bool:
        """Whether each acknowledged message is stored once, with no more unacknowledged messages than callers."""
        return (self.twice, self.lost) == (0, 0) and self.unknown <= CALLERS


def stored(cluster: Cluster, load: Publishing) -> Stored:
    """Reads the whole topic from the leaders of its queues."""
    cluster.wait_leaders()
    bodies: list[bytes] = []
    topic = cluster.create_topic(TOPIC)
    leaders = cluster.leaders()
    for queue, shard in enumerate(topic.queue_shards):
        bodies += browse_all(cluster.node(leaders[shard]).client_address, TOPIC, queue)
    there, acknowledged = set(bodies), {one.body for one in load.acknowledged}
    found = Stored(len(bodies), len(bodies) - len(there), len(acknowledged - there), len(there - acknowledged))
    print(f"\n{len(acknowledged)} acknowledged; {found}")
    return found
