"""The node registry and the layout of a new epoch."""

from typing import NamedTuple

from msgspec.structs import replace

from tallymq.txn.metadata import layout, node, operation
from tallymq.txn.model import keys
from tallymq.txn.model.commands import BeginRemove, EndOperation, PutLayout, PutNode
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.layout import AddedShard, Layout
from tallymq.txn.model.state import NodeState, OperationState
from tallymq.txn.model.types import NodeStage, OperationStage, View
from tallymq.txn.queries.revocations import RestoredRevocations, revocations

REASON = "the cluster was recovered from one node"


class Survivor(NamedTuple):
    """The only member of a recovered cluster, the shard count in its settings, and its former peers."""

    node: PutNode
    initial_shard_count: int
    peers: tuple[str, ...] = ()


def rewrite(draft: Draft, view: View, survivor: Survivor | None, shard_count: int) -> None:
    """Remove every node but the survivor. Without one, delete the registry and layout, so that the settings rule."""
    if survivor is None:
        draft.put(keys.RESTORED_REVOCATIONS, RestoredRevocations(tuple(sorted(revocations(view).items()))))
        _clear(draft, shard_count)
        return
    if survivor.peers or node.present(draft):
        _keep_only(draft, survivor)
    _update_layout(draft, survivor, shard_count)


def _clear(draft: Draft, shard_count: int) -> None:
    nodes = draft.range(keys.NODES, keys.end_of(keys.NODES), node.RECORDS_MAX, NodeState)
    operations = draft.range(keys.OPERATIONS, keys.end_of(keys.OPERATIONS), operation.RECORDS_MAX, OperationState)
    added = draft.range(keys.ADDED_SHARDS, keys.end_of(keys.ADDED_SHARDS), shard_count, AddedShard)
    for key in (*dict(nodes), *dict(operations), *dict(added), keys.LAYOUT, keys.NEWEST_OPERATION):
        draft.delete(key)


def _update_layout(draft: Draft, survivor: Survivor, shard_count: int) -> None:
    """End all drains, and list the shards whose addition the metadata has lost. Those need no first configuration."""
    known = draft.get(keys.LAYOUT, Layout) or Layout()
    unlisted = range(known.shard_count or survivor.initial_shard_count, shard_count)
    if unlisted or known.drained:
        added = tuple(AddedShard(shard, b"") for shard in unlisted)
        layout.put(draft, PutLayout(replace(known, shard_count=shard_count, drained=()), added))


def _keep_only(draft: Draft, survivor: Survivor) -> None:
    """Record an ordinary removal of each other node, which revokes its certificate. Each advances `draft.index`."""
    if running := operation.running(draft):
        failed = replace(running[1], stage=OperationStage.FAILED, ended_ms=draft.stamped_ms, text=REASON)
        draft.put(keys.operation_key(running[0]), failed)
    own = survivor.node
    unregistered = NodeState(NodeStage.JOINED, "", "", "", 0, draft.index)
    for name in survivor.peers:
        if draft.get(keys.node_key(name), NodeState) is None:
            draft.put(keys.node_key(name), unregistered)
    known = draft.get(keys.node_key(own.name), NodeState)
    if known is None or not known.peer_host:
        node.put_with_addresses(draft, own.name, known or unregistered, own)
    node.move(draft, own.name, NodeStage.JOINED)
    for name in sorted(node.present(draft) - {own.name}):
        operation.begin_remove(draft, BeginRemove(node=name, principal=""))
        operation.end(draft, EndOperation(draft.index, OperationStage.DONE, REASON))
        draft.index += 1
