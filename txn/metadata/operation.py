"""Node operations: add, remove and replace. One runs at a time.

An operation ends when its proposer has seen every shard reach its goal (`goal_of`). Until then it is RUNNING, or
CANCELLING if an operator cancelled it after shards may have changed. If no shard can have changed, it is undone at
once.

| operation                    | CancelOperation                  | EndOperation                               |
|------------------------------|----------------------------------|--------------------------------------------|
| add, replace: not joined yet | undone at once                   | FAILED after the token expires, and undone |
| add, replace: joined         | CANCELLING: the new node leaves  | DONE: a replaced node is REMOVED           |
| add, replace: CANCELLING     | no change                        | CANCELLED: the new node is REMOVED         |
| remove                       | CANCELLING: the node is restored | DONE: the node is REMOVED                  |
| remove: CANCELLING           | no change                        | CANCELLED: the node stays                  |

Each phase has exactly one outcome, so an EndOperation that was proposed for an earlier phase is rejected.

An operation waits only for its own goal, so an unrelated dead node does not block it.
"""

from typing import NamedTuple

from msgspec.structs import replace

from tallymq.txn.metadata.node import admit, await_join, move, present, put_with_addresses
from tallymq.txn.model import keys
from tallymq.txn.model.commands import BeginAdd, BeginRemove, BeginReplace, CancelOperation, EndOperation, Join
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, OperationBegun, Rejection
from tallymq.txn.model.state import NewestOperation, NodeState, OperationState
from tallymq.txn.model.types import NodeStage, OperationKind, OperationStage

RECORDS_MAX = 500
"""The most operation records. At the limit, the oldest is deleted."""

UNENDED = (OperationStage.RUNNING, OperationStage.CANCELLING)


class Goal(NamedTuple):
    """An operation is complete once the shards have a replica on `node_to_add` and none on `node_to_remove`.

    "" sets no condition. `waits_for` is the node that must join first, or "".
    """

    node_to_add: str = ""
    node_to_remove: str = ""
    waits_for: str = ""


def running(draft: Draft) -> tuple[int, OperationState] | None:
    """Return the number and state of the unfinished operation, if any. Only the newest can be unfinished."""
    newest = _newest(draft)
    return newest if newest is not None and newest[1].stage in UNENDED else None


def begin_add(draft: Draft, command: BeginAdd) -> OperationBegun | Rejection:
    """Allow a new node to join."""
    if _is_busy(draft):
        return Rejection.OPERATION_IN_PROGRESS
    if command.node in present(draft):
        return Rejection.NODE_EXISTS
    if not admit(draft, command):
        return Rejection.TOO_MANY_NODES
    await_join(draft, command.node, command)
    return _begin(draft, OperationKind.ADD, command.node, "", command.principal)


def begin_remove(draft: Draft, command: BeginRemove) -> OperationBegun | Rejection:
    """Start removing a node's replicas."""
    if _is_busy(draft):
        return Rejection.OPERATION_IN_PROGRESS
    there = present(draft)
    if command.node not in there:
        return Rejection.NOT_A_MEMBER
    if len(there) == 1:
        return Rejection.LAST_NODE
    move(draft, command.node, NodeStage.LEAVING)
    return _begin(draft, OperationKind.REMOVE, command.node, "", command.principal)


def begin_replace(draft: Draft, command: BeginReplace) -> OperationBegun | Rejection:
    """Allow a new node to join in place of another, which stays until then unless they have the same name."""
    if _is_busy(draft):
        return Rejection.OPERATION_IN_PROGRESS
    there = present(draft)
    if command.node not in there:
        return Rejection.NOT_A_MEMBER
    if command.by != command.node and command.by in there:
        return Rejection.NODE_EXISTS
    if command.by == command.node and len(there) == 1:
        return Rejection.LAST_NODE
    await_join(draft, command.by, command)
    return _begin(draft, OperationKind.REPLACE, command.node, command.by, command.principal)


def join(draft: Draft, command: Join) -> Done | Rejection:
    """Redeem a join token. The same key may repeat the request, in case the reply was lost."""
    known = draft.get(keys.node_key(command.node), NodeState)
    if known is None or not known.digest or known.digest != command.digest:
        return Rejection.TOKEN_UNKNOWN
    if known.redeemed:
        if known.stage is not NodeStage.JOINED or known.key_digest != command.key_digest:
            return Rejection.TOKEN_USED
        return put_with_addresses(draft, command.node, known, command)
    if draft.stamped_ms >= known.expires_ms:
        return Rejection.TOKEN_EXPIRED
    if known.stage is not NodeStage.WAITING:
        return Rejection.TOKEN_UNKNOWN
    asked = running(draft)
    if asked is not None and asked[1].by == command.node != asked[1].node:
        move(draft, asked[1].node, NodeStage.LEAVING)
    joined = replace(known, stage=NodeStage.JOINED, changed=draft.index, redeemed=True, key_digest=command.key_digest)
    return put_with_addresses(draft, command.node, joined, command)


def cancel(draft: Draft, command: CancelOperation) -> Done | Rejection:
    """Undo an operation, either at once or by making it CANCELLING."""
    state = draft.get(keys.operation_key(command.operation), OperationState)
    if state is None:
        return Rejection.UNKNOWN_OPERATION
    if state.stage is OperationStage.CANCELLING:
        return Done()
    if state.stage is not OperationStage.RUNNING:
        return Rejection.OPERATION_ENDED
    text = f"cancelled by {command.principal}" if command.principal else "cancelled"
    if state.kind is OperationKind.REMOVE:
        # Some shards may have removed the node already, so the cancellation ends only when they all have it again.
        move(draft, state.node, NodeStage.JOINED)
        _take_back(draft, command.operation, state, text)
    elif goal_of(draft, state).waits_for:
        _forget_waiting(draft, state)
        _close(draft, command.operation, state, OperationStage.CANCELLED, text)
    else:
        move(draft, _newcomer(state), NodeStage.LEAVING)
        if state.by not in ("", state.node):
            move(draft, state.node, NodeStage.JOINED)
        _take_back(draft, command.operation, state, text)
    return Done()


def end(draft: Draft, command: EndOperation) -> Done | Rejection:
    """End an operation with the only outcome that its current phase allows. This is idempotent."""
    state = draft.get(keys.operation_key(command.operation), OperationState)
    if state is None:
        return Rejection.UNKNOWN_OPERATION
    if state.stage not in UNENDED:
        return Done() if state.stage == command.outcome else Rejection.OPERATION_ENDED
    outcome = _end_of(draft, state)
    if outcome is None or command.outcome != outcome:
        return Rejection.OPERATION_CHANGED
    goal = goal_of(draft, state)
    if goal.waits_for:
        _forget_waiting(draft, state)
    elif goal.node_to_remove:
        move(draft, goal.node_to_remove, NodeStage.REMOVED)
    text = "; ".join(part for part in (state.text, command.text) if part)
    _close(draft, command.operation, state, outcome, text)
    return Done()


def goal_of(draft: Draft, state: OperationState) -> Goal:
    """Return the state that an operation needs the shards to reach. The goal is empty once it has ended."""
    if state.stage is OperationStage.CANCELLING:
        is_removal = state.kind is OperationKind.REMOVE
        return Goal(node_to_add=state.node) if is_removal else Goal(node_to_remove=_newcomer(state))
    if state.stage is not OperationStage.RUNNING:
        return Goal()
    if state.kind is OperationKind.REMOVE:
        return Goal(node_to_remove=state.node)
    newcomer = _newcomer(state)
    node = draft.get(keys.node_key(newcomer), NodeState)
    waits = node is not None and node.stage is NodeStage.WAITING
    if waits and state.by == state.node:
        return Goal(waits_for=newcomer, node_to_remove=newcomer)
    replaced = state.node if state.by not in ("", state.node) else ""
    return Goal(node_to_add=newcomer, node_to_remove=replaced, waits_for=newcomer if waits else "")


def _end_of(draft: Draft, state: OperationState) -> OperationStage | None:
    if state.stage is OperationStage.CANCELLING:
        return OperationStage.CANCELLED
    waits_for = goal_of(draft, state).waits_for
    if not waits_for:
        return OperationStage.DONE
    node = draft.get(keys.node_key(waits_for), NodeState)
    has_ended = node is None or draft.stamped_ms >= node.expires_ms
    return OperationStage.FAILED if has_ended else None


def _newcomer(state: OperationState) -> str:
    return state.by or state.node


def _forget_waiting(draft: Draft, state: OperationState) -> None:
    """Restore a WAITING node's earlier stage: JOINED if it was replacing its own disk, otherwise REMOVED."""
    move(draft, _newcomer(state), NodeStage.JOINED if state.by == state.node else NodeStage.REMOVED)


def _newest(draft: Draft) -> tuple[int, OperationState] | None:
    newest = draft.get(keys.NEWEST_OPERATION, NewestOperation)
    state = None if newest is None else draft.get(keys.operation_key(newest.operation), OperationState)
    return None if newest is None or state is None else (newest.operation, state)


def _is_busy(draft: Draft) -> bool:
    newest = _newest(draft)
    # An operation is numbered by its entry's index, so one entry can begin only one.
    return newest is not None and (newest[1].stage in UNENDED or newest[0] == draft.index)


def _begin(draft: Draft, kind: OperationKind, node: str, by: str, principal: str) -> OperationBegun:
    pairs = draft.range(keys.OPERATIONS, keys.end_of(keys.OPERATIONS), RECORDS_MAX, OperationState)
    if len(pairs) >= RECORDS_MAX:
        draft.delete(pairs[0][0])
    state = OperationState(kind, node, by, principal, draft.stamped_ms, OperationStage.RUNNING)
    draft.put(keys.operation_key(draft.index), state)
    draft.put(keys.NEWEST_OPERATION, NewestOperation(draft.index))
    draft.metadata_changed()
    return OperationBegun(draft.index)


def _take_back(draft: Draft, number: int, state: OperationState, text: str) -> None:
    draft.put(keys.operation_key(number), replace(state, stage=OperationStage.CANCELLING, text=text))
    draft.metadata_changed()


def _close(draft: Draft, number: int, state: OperationState, stage: OperationStage, text: str) -> None:
    ended = replace(state, stage=stage, ended_ms=draft.stamped_ms, text=text)
    draft.put(keys.operation_key(number), ended)
    draft.metadata_changed()
