"""Builds a node's side of the remoting protocol."""

from tallymq.service.features.interface import Node
from tallymq.service.features.remoting.members import Members
from tallymq.service.features.remoting.operations import OPERATIONS
from tallymq.service.features.remoting.queues import Queues


def build(node: Node) -> None:
    """Serve the queues and the members."""
    queues = Queues(node.cluster, node.consumers, node.pacing, node.traffic, node.core.metrics)
    node.broker.dispatcher.add(queues, OPERATIONS)
    node.broker.dispatcher.add(Members(node.cluster, node.core.draining), OPERATIONS)
