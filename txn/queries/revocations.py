"""Which certificates belonged to nodes that have left the cluster.

This follows from the node registry and its operations: a certificate with a node's name is revoked if it was issued
before that name's previous holder left. A restore empties the registry, so it stores the revocations first.
"""

from collections.abc import Sequence

import msgspec

from tallymq.txn.metadata.operation import RECORDS_MAX
from tallymq.txn.model import keys
from tallymq.txn.model.answers import NodeInfo, OperationInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.types import NodeStage, OperationKind, OperationStage, Struct, View
from tallymq.txn.queries import nodes as registry


class Revocation(msgspec.Struct, frozen=True):
    """Revokes a name's certificates from before `before_ms`, except those for the key that its holder joined with."""

    before_ms: int
    key_digest: bytes = b""


class RestoredRevocations(Struct, frozen=True):
    """Metadata shard: the revocations from before the last restore, sorted by node name."""

    names: tuple[tuple[str, Revocation], ...] = ()


def revocations(view: View) -> dict[str, Revocation]:
    """Return the revocations of a cluster, by node name."""
    restored = reading(view).get(keys.RESTORED_REVOCATIONS, RestoredRevocations) or RestoredRevocations()
    return dict(restored.names) | revocations_of(registry.nodes(view), registry.operations(view, 0, RECORDS_MAX))


def revocations_of(nodes: Sequence[NodeInfo], operations: Sequence[OperationInfo]) -> dict[str, Revocation]:
    """Return the revocations that follow from the registry and its operations."""
    # The last operation on a name before it is added again, or while it is removed, is the one that removed it.
    last_ms: dict[str, int] = {}
    before_ms: dict[str, int] = {}
    for each in sorted(operations, key=lambda each: each.operation):
        newcomer = each.node if each.kind is OperationKind.ADD else each.by
        if each.by == each.node:
            # Until its successor has joined, a node may get its place back.
            if each.stage is OperationStage.DONE or not (each.ended_ms or each.waits_for):
                before_ms[newcomer] = each.begun_ms
        elif newcomer in last_ms:
            before_ms[newcomer] = last_ms[newcomer]
        if each.ended_ms and each.stage is not OperationStage.FAILED:
            last_ms |= {name: each.ended_ms for name in (each.node, each.by) if name}
    removed = {node.name for node in nodes if node.stage is NodeStage.REMOVED}
    before_ms |= {name: last_ms[name] for name in removed & last_ms.keys()}
    digests = {node.name: node.key_digest for node in nodes if node.name not in removed}
    return {name: Revocation(time_ms, digests.get(name, b"")) for name, time_ms in before_ms.items()}
