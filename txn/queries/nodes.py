"""Queries about nodes and node operations, on a view of the metadata shard."""

from tallymq.txn.metadata import node as registry
from tallymq.txn.metadata import operation as node_operations
from tallymq.txn.model import keys
from tallymq.txn.model.answers import NodeInfo, OperationInfo
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.state import NodeState, OperationState
from tallymq.txn.model.types import View


def nodes(view: View) -> list[NodeInfo]:
    """Return all nodes, including removed ones, sorted by name. There are at most 500."""
    pairs = reading(view).range(keys.NODES, keys.end_of(keys.NODES), registry.RECORDS_MAX, NodeState)
    return [_node_info(key[keys.AFTER_PREFIX].decode(), state) for key, state in pairs]


def node(view: View, name: str) -> NodeInfo | None:
    """Return one node."""
    state = reading(view).get(keys.node_key(name), NodeState)
    return None if state is None else _node_info(name, state)


def _node_info(name: str, state: NodeState) -> NodeInfo:
    return NodeInfo(
        name=name,
        stage=state.stage,
        zone=state.zone,
        client_address=state.client_address,
        peer_host=state.peer_host,
        peer_port=state.peer_port,
        changed=state.changed,
        expires_ms=state.expires_ms,
        key_digest=state.key_digest,
    )


def operation(view: View, number: int) -> OperationInfo | None:
    """Return one operation."""
    draft = reading(view)
    state = draft.get(keys.operation_key(number), OperationState)
    return None if state is None else _operation_info(draft, number, state)


def operations(view: View, before: int, limit: int) -> list[OperationInfo]:
    """Return at most `limit` operations that began before operation `before` (0: no bound), newest first."""
    draft = reading(view)
    end = keys.operation_key(before) if before else keys.end_of(keys.OPERATIONS)
    pairs = draft.range(keys.OPERATIONS, end, node_operations.RECORDS_MAX, OperationState)
    newest = reversed(pairs[-limit:]) if limit > 0 else ()
    return [_operation_info(draft, keys.first_number(key), state) for key, state in newest]


def running_operation(view: View) -> OperationInfo | None:
    """Return the operation that has not ended, if there is one."""
    draft = reading(view)
    found = node_operations.running(draft)
    return None if found is None else _operation_info(draft, *found)


def _operation_info(draft: Draft, number: int, state: OperationState) -> OperationInfo:
    goal = node_operations.goal_of(draft, state)
    return OperationInfo(
        operation=number,
        kind=state.kind,
        node=state.node,
        by=state.by,
        principal=state.principal,
        begun_ms=state.begun_ms,
        stage=state.stage,
        ended_ms=state.ended_ms,
        text=state.text,
        node_to_add=goal.node_to_add,
        node_to_remove=goal.node_to_remove,
        waits_for=goal.waits_for,
    )
