"""The state machine version that all members of a shard support, stored so that an offline member blocks nothing.

An entry raises the version, and it never decreases. A member that joins later without supporting it stops at that
entry, as at any entry that is too new. A command that allows more than five nodes raises the version itself
(`node.admit`).
"""

from tallymq.txn.messages import delayed_index
from tallymq.txn.metadata import owners
from tallymq.txn.model import keys
from tallymq.txn.model.commands import RaiseVersion
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done
from tallymq.txn.model.state import VersionState
from tallymq.txn.model.types import ACCOUNTING_VERSION, REFUNDS_VERSION


def raise_version(draft: Draft, command: RaiseVersion) -> Done:
    """Record the version, unless a higher one is already recorded."""
    if command.version >= REFUNDS_VERSION > known(draft):
        # Stored data: earlier versions did not index delayed messages.
        delayed_index.begin(draft)
    if command.version >= ACCOUNTING_VERSION > known(draft):
        # Stored data: earlier versions left the webhooks of a deleted user as they were.
        owners.orphan(draft, lambda owner: owners.is_gone(draft, owner))
    if command.version > known(draft):
        draft.put(keys.MACHINE_VERSION, VersionState(command.version))
    return Done()


def known(draft: Draft) -> int:
    """Return the state machine version that every member is known to support, or 0 if none is recorded."""
    return draft.machine_version()
