"""The participant side of a cross-shard transaction.

A participant is resolved only by the decision of the coordinator that the participant names. Until then the participant
polls: it is in the inquiry queue for its coordinator's shard, ordered by the time of its next inquiry.
"""

from tallymq.txn.messages import coordinator
from tallymq.txn.messages.transaction import move_all
from tallymq.txn.model import keys
from tallymq.txn.model.commands import Resolution, Resolve
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Rejection, Resolved
from tallymq.txn.model.state import HalfState
from tallymq.txn.model.types import TransactionState


def resolve(draft: Draft, command: Resolve) -> Resolved:
    """Apply coordinators' decisions to their participants. This is idempotent."""
    return Resolved(tuple([_resolve_one(draft, resolution) for resolution in command.resolutions]))


def _resolve_one(draft: Draft, resolution: Resolution) -> Rejection | None:
    half = draft.get(keys.half_key(resolution.index, resolution.batch), HalfState)
    if half is None:
        return Rejection.HANDLE_EXPIRED
    sender = resolution.coordinator
    name = (sender.shard, sender.instance, sender.sequence)
    owner = (resolution.producer_group, resolution.principal)
    if not coordinator.is_part_of(half, name, owner):
        return Rejection.WRONG_HANDLE
    wanted = TransactionState.COMMITTED if resolution.commit else TransactionState.ROLLED_BACK
    found = coordinator.outcome(half)
    if found is TransactionState.IN_DOUBT:
        move_all(draft, half, coordinator.DECIDED_BY, commit=resolution.commit)
    elif found is not wanted:
        return Rejection.CONTRADICTION
    return None
