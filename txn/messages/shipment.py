"""Shipments: publishes of outbox rows, which the shard remembers so that no row is published twice.

An outbox shipper publishes rows and then deletes them from its table. If it fails between the two steps, the next
shipper must learn which rows were published, and late frames of the failed shipper must not be stored.

Each shipment therefore carries a fencing token of its *source*, the outbox that the rows come from. The shard rejects a
token that is lower than the highest token it has seen. A source uses a higher token on a topic only after it has
deleted the rows that it shipped under lower tokens. So the shard remembers only the rows of the highest token, for as
long as the topic exists.
"""

from msgspec.structs import replace

from tallymq.txn.messages import publication, queue, usage
from tallymq.txn.model import keys
from tallymq.txn.model.commands import FenceSource, Ship
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Rejection, SourceFenced, Stored
from tallymq.txn.model.state import FrameState, SourceState

ROWS_BYTES_MAX = 65_536
"""The most bytes of row names that a shard remembers for one source and topic."""


def ship(draft: Draft, command: Ship, batch_first: int) -> Stored | Rejection:
    """Publish a frame and remember its rows, unless its fencing token is stale. A retry gets the original reply."""
    identity = command.identity
    shipment = command.shipment
    if draft.get(keys.frame_key(identity.instance, identity.sequence), FrameState) is not None:
        return publication.publish(draft, command, batch_first)
    if not command.batches:
        return Rejection.EMPTY_BATCH
    found = queue.find_by_id(draft, command.batches[0].topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    key = keys.source_key(command.topic_id, command.queue, shipment.source)
    known = draft.get(key, SourceState)
    if known is not None and shipment.token < known.token_min:
        return Rejection.SHIPMENT_FENCED
    rows = shipment.rows
    if known is not None and known.token == shipment.token:
        rows = known.rows + rows
    if len(rows) > ROWS_BYTES_MAX:
        return Rejection.SHIPMENT_TOO_LARGE
    result = publication.publish(draft, command, batch_first)
    if isinstance(result, Stored):
        usage.put(draft, key, known, SourceState(token_min=shipment.token, token=shipment.token, rows=rows))
    return result


def fence(draft: Draft, command: FenceSource) -> SourceFenced | Rejection:
    """Reject the source's lower fencing tokens from now on, and return its last shipment. This is idempotent."""
    found = queue.find_by_id(draft, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    key = keys.source_key(command.topic_id, command.queue, command.source)
    known = draft.get(key, SourceState)
    state = known or SourceState(token_min=0, token=0, rows=b"")
    state = replace(state, token_min=max(state.token_min, command.token))
    usage.put(draft, key, known, state)
    return SourceFenced(state.token_min, state.rows)
