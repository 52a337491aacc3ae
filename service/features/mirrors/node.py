"""Builds a node's side of mirrors, as their source and as their target."""

from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.service.core.access import SYSTEM
from tallymq.service.features.interface import Loops, Node
from tallymq.service.features.mirrors.link import GrpcLink
from tallymq.service.features.mirrors.runner import MirrorRunner


def build(node: Node) -> Loops:
    """Serve the operations, and return the runner."""
    forwarding = node.core.forwarding

    async def grow(topic: str, queue_count: int) -> None:
        await forwarding.admin.topics.update_topic(SYSTEM, topic, TopicChanges(queue_count=queue_count))

    admin = node.broker.admin.mirrors
    admin.at_node = lambda name: forwarding.admin_at(name).mirrors
    admin.runner = MirrorRunner(node.cluster, node.admission, node.secrets, GrpcLink, grow)
    return admin.runner
