"""Builds a node's side of webhooks."""

from tallymq.service.features.interface import Node
from tallymq.service.features.webhooks.admin import WebhookAdmin
from tallymq.service.features.webhooks.operations import OPERATIONS


def build(node: Node) -> None:
    """Serve the operations."""
    admin = WebhookAdmin(node.cluster, node.authorizer, node.secrets, node.settings.value("webhook_targets"))
    for handlers in (admin, admin.assigner):
        node.broker.dispatcher.add(handlers, OPERATIONS)
