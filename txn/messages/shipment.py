"""Shipments: publishes of outbox rows, which a shard fences and remembers until their deletion is durable.

A source numbers its shipments with a fencing token. It uses a higher one on a topic only after it has deleted the rows
of the lower ones. So a shard keeps just the rows of the highest token, for as long as the topic exists.
"""

from __future__ import annotations

from msgspec.structs import replace

from tallymq.txn.messages import publication, queue, usage
from tallymq.txn.model import keys
from tallymq.txn.model.commands import FenceSource, Ship
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Rejection, SourceFenced, Stored
from tallymq.txn.model.state import FrameState, SourceState

ROWS_BYTES_MAX = 65_536
"""The most that a shard remembers for one source and topic."""


def ship(draft: Draft, command: Ship, batch_first: int) -> Stored | Rejection:
    """Publish a frame and remember its rows, unless its token is fenced. A retry gets the original reply."""
    identity, shipment = command.identity, command.shipment
    if draft.get(keys.frame_key(identity.instance, identity.sequence), FrameState) is not None:
        return publication.publish(draft, command, batch_first)
    if not command.batches:
        return Rejection.EMPTY_BATCH
    if isinstance(
        home := queue.find_by_id(draft, command.batches[0].topic, command.topic_id, command.queue), Rejection
    ):
        return home
    key = keys.source_key(command.topic_id, command.queue, shipment.source)
    known = draft.get(key, SourceState)
    if known is not None and shipment.token < known.token_min:
        return Rejection.SHIPMENT_FENCED
    rows = known.rows + shipment.rows if known is not None and known.token == shipment.token else shipment.rows
    if len(rows) > ROWS_BYTES_MAX:
        return Rejection.SHIPMENT_TOO_LARGE
    result = publication.publish(draft, command, batch_first)
    if isinstance(result, Stored):
        usage.put(draft, key, known, SourceState(shipment.token, shipment.token, rows))
    return result


def fence(draft: Draft, command: FenceSource) -> SourceFenced | Rejection:
    """Reject lower tokens from now on, and return the last shipment. This is idempotent."""
    if isinstance(home := queue.find_by_id(draft, command.topic, command.topic_id, command.queue), Rejection):
        return home
    key = keys.source_key(command.topic_id, command.queue, command.source)
    known = draft.get(key, SourceState)
    state = known or SourceState(0, 0, b"")
    state = replace(state, token_min=max(state.token_min, command.token))
    usage.put(draft, key, known, state)
    return SourceFenced(state.token_min, state.rows)
