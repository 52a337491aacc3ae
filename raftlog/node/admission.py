"""What a node takes that has little room left, or none: what makes room, and what others have stored already."""

from __future__ import annotations

from tallymq.raftlog.errors import Taken
from tallymq.txn.model.commands import (
    Acknowledge,
    BeginAdd,
    BeginRemove,
    BeginReplace,
    CancelOperation,
    Command,
    ConfirmDelete,
    CreateTopic,
    DeleteGroup,
    DeleteTopic,
    DropDeadLetters,
    DropGroup,
    DropQueue,
    EndOperation,
    EnsureQueue,
    Join,
    Prepare,
    Publish,
    PutGroup,
    PutNode,
    PutTopicPolicy,
    RemoveTopic,
    TrimQueue,
    UndeleteTopic,
)

_DELETING = (DeleteTopic, UndeleteTopic, ConfirmDelete, DropQueue, RemoveTopic, DeleteGroup, DropGroup)
# Few and small, and where all disks are full another node is what makes room.
_NODES = (PutNode, BeginAdd, Join, BeginRemove, BeginReplace, CancelOperation, EndOperation)
_FREEING = (TrimQueue, DropDeadLetters, Acknowledge, *_DELETING, *_NODES)
_NEW = (Publish, Prepare, CreateTopic, EnsureQueue, PutGroup, PutTopicPolicy)


def is_taken(command: Command, taken: Taken) -> bool:
    """Return whether a node that takes only so much takes this."""
    if taken is Taken.KNOWN:
        return not isinstance(command, _NEW)
    return taken is Taken.FREEING and isinstance(command, _FREEING)
