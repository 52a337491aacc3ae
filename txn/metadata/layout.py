"""Stores the cluster's layout in the metadata shard. The proposer computes it; this module only orders the changes."""

from msgspec.structs import replace

from tallymq.txn.metadata import operation
from tallymq.txn.model import keys
from tallymq.txn.model.commands import PutLayout
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.layout import AddedShard, Layout
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.types import View


def put(draft: Draft, command: PutLayout) -> Done | Rejection:
    """Replace the layout if it still has the version that the proposer read.

    During a node operation only the drained nodes may change, because the rest defines the operation's goal.
    """
    known, wanted = draft.get(keys.LAYOUT, Layout) or Layout(), command.layout
    if wanted.version != known.version:
        return Rejection.LAYOUT_CHANGED
    if operation.running(draft) is not None and replace(wanted, drained=known.drained) != known:
        return Rejection.OPERATION_IN_PROGRESS
    draft.put(keys.LAYOUT, replace(wanted, version=known.version + 1))
    for added in command.added:
        draft.put(_added_key(added.shard), added)
    draft.metadata_changed()
    return Done()


def current(view: View) -> Layout:
    """Return the layout."""
    return reading(view).get(keys.LAYOUT, Layout) or Layout()


def first_configuration(view: View, shard: int) -> bytes:
    """Return the encoded Raft configuration that the log of an added shard starts with."""
    added = reading(view).get(_added_key(shard), AddedShard)
    assert added is not None, "it is stored together with the shard count"
    return added.configuration


def _added_key(shard: int) -> bytes:
    return keys.ADDED_SHARDS + shard.to_bytes(4)
