"""Builds a node's side of backups."""

from tallymq.service.features.backups.admin import BackupAdmin
from tallymq.service.features.backups.operations import OPERATIONS
from tallymq.service.features.interface import Node


def build(node: Node) -> None:
    """Serve the operations."""
    node.broker.dispatcher.add(BackupAdmin(node.cluster), OPERATIONS)
