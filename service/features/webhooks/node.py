"""Builds a node's side of webhooks."""

from tallymq.service.features.interface import Node
from tallymq.service.features.webhooks import TARGETS
from tallymq.service.features.webhooks.admin import WebhookAdmin
from tallymq.service.features.webhooks.operations import OPERATIONS


def build(node: Node) -> None:
    """Serve the operations."""
    admin = WebhookAdmin(node.cluster, node.authorizer, node.secrets, TARGETS.of(node.settings))
    for handlers in (admin, admin.assigner):
        node.broker.dispatcher.add(handlers, OPERATIONS)
