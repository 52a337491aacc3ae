"""The registry of nodes, known to the metadata shard only: which are to hold copies, and where each is reached.

Rule 11: what is replicated is a wish. The nodes that JOINED are those that are to hold copies; each shard's leader
brings its own members there step by step. So nothing here waits for a shard, and what is half done needs no undoing of
its own: whoever leads next reads the same wish. Only nodes of the operation that runs are WAITING or LEAVING.

| from    | by                                         | to      |
|---------|--------------------------------------------|---------|
| none    | PutNode, before the first operation        | JOINED  |
| none    | BeginAdd, BeginReplace (the new one)       | WAITING |
| JOINED  | BeginReplace by the same name              | WAITING |
| WAITING | Join                                       | JOINED  |
| JOINED  | BeginRemove, Join of the one in its place  | LEAVING |
| LEAVING | EndOperation                               | REMOVED |

and the way back when an operation is cancelled or its token ends: see `operation.py`. A REMOVED node may be added
again.
A token's secret is never here: only its digest is, and the digest of the key that redeemed it.
"""

from __future__ import annotations

from msgspec.structs import replace

from tallymq.txn.metadata import versioning
from tallymq.txn.model import keys
from tallymq.txn.model.commands import (
    NODES_MAX_UNSAID,
    BeginAdd,
    BeginReplace,
    Join,
    PutNode,
    RaiseRules,
    needs_more_nodes,
    rules_version,
)
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Refusal
from tallymq.txn.model.state import NewestOperation, NodeState
from tallymq.txn.model.types import NodeStage

RECORDS_MAX = 500
"""Of nodes, with those that were removed: behind it the one that was removed first is forgotten."""


def put(draft: Draft, command: PutNode) -> Done | Refusal:
    """Make a founding node, or change where a node is reached."""
    known = draft.get(keys.node_key(command.name), NodeState)
    if known is None or known.stage is NodeStage.REMOVED:
        if draft.get(keys.NEWEST_OPERATION, NewestOperation) is not None:
            return Refusal.NOT_A_MEMBER
        if not take_place(draft, command):
            return Refusal.TOO_MANY_NODES
        known = NodeState(NodeStage.JOINED, command.zone, "", "", 0, draft.index)
    return reach(draft, command.name, replace(known, zone=command.zone), command)


def take_place(draft: Draft, command: PutNode | BeginAdd) -> bool:
    """Return whether there may be another node; where more than five may, it is kept that all members know of that.

    Whoever does not stops at this very entry, so nobody needs to be asked again.
    """
    if len(present(draft)) >= (command.nodes_max or NODES_MAX_UNSAID):
        return False
    if needs_more_nodes(command):
        versioning.raise_rules(draft, RaiseRules(rules_version([command])))
    return True


def present(draft: Draft) -> frozenset[str]:
    """Return the names of the nodes that hold copies or are to. Only what operators ask looks at all nodes."""
    return frozenset(name for name, node in _all(draft).items() if node.stage is not NodeStage.REMOVED)


def move(draft: Draft, name: str, stage: NodeStage) -> None:
    """Set the stage of a node that is there."""
    known = draft.get(keys.node_key(name), NodeState)
    assert known is not None, "the nodes of an operation are kept while it runs"
    draft.put(keys.node_key(name), replace(known, stage=stage, changed=draft.index))
    draft.metadata_changed()


def reach(draft: Draft, name: str, node: NodeState, command: PutNode | Join) -> Done:
    """Keep a node, with where it is reached."""
    key = keys.node_key(name)
    wanted = replace(
        node, client_address=command.client_address, peer_host=command.peer_host, peer_port=command.peer_port
    )
    if wanted != draft.get(key, NodeState):
        draft.put(key, wanted)
        draft.metadata_changed()
    return Done()


def await_join(draft: Draft, name: str, command: BeginAdd | BeginReplace) -> None:
    """Keep the token of a node that is to join; of one that lost its disk, also what was known of it."""
    key = keys.node_key(name)
    known = draft.get(key, NodeState)
    if known is None:
        _make_room(draft)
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
    return {key[1:].decode(): node for key, node in pairs}


def _make_room(draft: Draft) -> None:
    nodes = _all(draft)
    if len(nodes) >= RECORDS_MAX:
        _, name = min((node.changed, name) for name, node in nodes.items() if node.stage is NodeStage.REMOVED)
        draft.delete(keys.node_key(name))
