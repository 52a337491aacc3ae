"""Participants: half batches that are decided as their coordinator is, on whatever shard that one is.

Rule 16: only the decision of the coordinator it names takes a participant out of doubt. Until then it asks: it stands
in one line, that of its coordinator's shard, at the time of its next question.
"""

from __future__ import annotations

from tallymq.txn.messages import coordinator
from tallymq.txn.messages.transaction import move_all
from tallymq.txn.model import keys
from tallymq.txn.model.commands import Resolution, Resolve
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Refusal, Resolved
from tallymq.txn.model.state import HalfState
from tallymq.txn.model.types import TransactionState


def resolve(draft: Draft, command: Resolve) -> Resolved:
    """Decide participants as their coordinators were; saying it again is fine."""
    return Resolved(tuple([_resolve_one(draft, resolution) for resolution in command.resolutions]))


def _resolve_one(draft: Draft, resolution: Resolution) -> Refusal | None:
    half = draft.get(keys.half_key(resolution.index, resolution.batch), HalfState)
    if half is None:
        return Refusal.HANDLE_EXPIRED
    told = resolution.coordinator
    name, owner = (told.shard, told.instance, told.sequence), (resolution.producer_group, resolution.principal)
    if not coordinator.is_part_of(half, name, owner):
        return Refusal.WRONG_HANDLE
    wanted = TransactionState.COMMITTED if resolution.commit else TransactionState.ROLLED_BACK
    found = coordinator.outcome(half)
    if found is TransactionState.IN_DOUBT:
        move_all(draft, half, coordinator.DECIDED_BY, commit=resolution.commit)
    elif found is not wanted:
        return Refusal.CONTRADICTION
    return None
