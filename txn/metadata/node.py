"""The node registry in the metadata shard: which nodes should hold replicas, and their addresses.

The registry is a desired state. JOINED nodes should hold replicas, and each shard's leader converges its own membership
on that, step by step. So no command here waits for a shard, and a half-finished change needs no rollback: the next
leader reads the same desired state. Only nodes of the running operation are WAITING or LEAVING.

| from    | command                                    | to      |
|---------|--------------------------------------------|---------|
| none    | PutNode, before the first operation        | JOINED  |
| none    | BeginAdd, BeginReplace (the new node)      | WAITING |
| JOINED  | BeginReplace with the same name            | WAITING |
| WAITING | Join                                       | JOINED  |
| JOINED  | BeginRemove, or Join of its replacement    | LEAVING |
| LEAVING | EndOperation                               | REMOVED |

`operation` has the reverse transitions, for a cancelled operation or an expired token. A REMOVED node can be added
again. A join token's secret is never stored, only its digest and the digest of the key that redeemed it.
"""

from msgspec.structs import replace

from tallymq.txn.metadata import versioning
from tallymq.txn.model import keys
from tallymq.txn.model.commands import NODES_MAX_DEFAULT, BeginAdd, BeginReplace, Join, PutNode, RaiseVersion
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import NewestOperation, NodeState
from tallymq.txn.model.types import NodeStage
from tallymq.txn.model.versions import machine_version, needs_more_nodes

RECORDS_MAX = 500
"""The most node records, including removed nodes. At the limit, the record of the earliest removed node is deleted."""


def put(draft: Draft, command: PutNode) -> Done | Rejection:
    """Register a bootstrap member, or update a node's addresses."""
    known = draft.get(keys.node_key(command.name), NodeState)
    if known is None or known.stage is NodeStage.REMOVED:
        if draft.get(keys.NEWEST_OPERATION, NewestOperation) is not None:
            return Rejection.NOT_A_MEMBER
        if not admit(draft, command):
            return Rejection.TOO_MANY_NODES
        known = NodeState(NodeStage.JOINED, command.zone, "", "", 0, draft.index)
    return put_with_addresses(draft, command.name, replace(known, zone=command.zone), command)


def admit(draft: Draft, command: PutNode | BeginAdd) -> bool:
    """Return whether the node limit allows another node. A limit above five also raises the recorded version.

    A member that does not support that version stops at this entry, so there is no need to poll the members again.
    """
    if len(present(draft)) >= (command.nodes_max or NODES_MAX_DEFAULT):
        return False
    if needs_more_nodes(command):
        versioning.raise_version(draft, RaiseVersion(machine_version([command])))
    return True


def present(draft: Draft) -> frozenset[str]:
    """Return the names of all nodes that are not REMOVED. This scans the registry, so only node operations use it."""
    return frozenset(name for name, node in _all(draft).items() if node.stage is not NodeStage.REMOVED)


def move(draft: Draft, name: str, stage: NodeStage) -> None:
    """Set the stage of an existing node."""
    known = draft.get(keys.node_key(name), NodeState)
    assert known is not None, "the nodes of an operation are kept while it runs"
    draft.put(keys.node_key(name), replace(known, stage=stage, changed=draft.index))
    draft.metadata_changed()


def put_with_addresses(draft: Draft, name: str, node: NodeState, command: PutNode | Join) -> Done:
    """Store a node with the addresses in `command`."""
    key = keys.node_key(name)
    wanted = replace(
        node, client_address=command.client_address, peer_host=command.peer_host, peer_port=command.peer_port
    )
    if wanted != draft.get(key, NodeState):
        draft.put(key, wanted)
        draft.metadata_changed()
    return Done()


def await_join(draft: Draft, name: str, command: BeginAdd | BeginReplace) -> None:
    """Store the join token of a node that is about to join. A node that lost its disk keeps its other details."""
    key = keys.node_key(name)
    known = draft.get(key, NodeState)
    if known is None:
        _evict_removed(draft)
    if known is None or known.stage is NodeStage.REMOVED:
        known = NodeState(NodeStage.WAITING, command.zone, "", "", 0, draft.index)
    waiting = replace(
        known,
        stage=NodeStage.WAITING,
        zone=command.zone,
        changed=draft.index,
        digest=command.digest,
        expires_ms=command.expires_ms,
        redeemed=False,
    )
    draft.put(key, waiting)
    draft.metadata_changed()


def _all(draft: Draft) -> dict[str, NodeState]:
    pairs = draft.range(keys.NODES, keys.end_of(keys.NODES), RECORDS_MAX, NodeState)
    return {key[keys.AFTER_PREFIX].decode(): node for key, node in pairs}


def _evict_removed(draft: Draft) -> None:
    nodes = _all(draft)
    if len(nodes) >= RECORDS_MAX:
        _, name = min((node.changed, name) for name, node in nodes.items() if node.stage is NodeStage.REMOVED)
        draft.delete(keys.node_key(name))
