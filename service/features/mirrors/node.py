"""Builds a node's side of mirrors, as their source and as their target."""

from functools import partial

from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.admin.topics.handlers import TopicAdmin
from tallymq.service.core.consume.filter_claims import FilterClaims
from tallymq.service.features.interface import Loops, Node
from tallymq.service.features.mirrors.admin import MirrorAdmin
from tallymq.service.features.mirrors.link import GrpcLink
from tallymq.service.features.mirrors.operations import OPERATIONS
from tallymq.service.features.mirrors.runner import MirrorRunner
from tallymq.service.features.mirrors.source import MirrorSource


def build(node: Node) -> Loops:
    """Serve the operations, and return the runner."""
    forwarding = node.core.forwarding

    async def grow(topic: str, queue_count: int) -> None:
        await forwarding.call(TopicAdmin.update_topic, SYSTEM, topic, TopicChanges(queue_count=queue_count))

    copy_filter = partial(forwarding.call.bind(FilterClaims.copy_filter), SYSTEM)
    runner = MirrorRunner(node.cluster, node.admission, node.secrets, GrpcLink, grow, copy_filter)
    admin = MirrorAdmin(node.cluster, runner, node.broker.call, lambda name: forwarding.at(name).using(OPERATIONS))
    for handlers in (admin, MirrorSource(node.cluster, node.authorizer, node.core.draining)):
        node.broker.dispatcher.add(handlers, OPERATIONS)
    return runner
