"""Finds the half messages in doubt behind which decided messages of the same key wait."""

from itertools import islice

from tallymq.txn.model import bits, keys
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import HoldState, KeyHashesState, QueueState
from tallymq.txn.model.types import View

RECORDS_MAX = 256
FOLLOWERS_MAX = 32
"""How many records of a batch are examined, and how many messages behind each. They bound the cost of one query."""


def blocking_record(view: View, half: HalfInfo) -> int | None:
    """Return the number of the first record in doubt of a half batch that blocks its key, or None."""
    draft = reading(view)
    queue = draft.get(keys.queue_key(half.topic, half.queue), QueueState)
    if queue is None or not queue.ordered_by_key:
        return None
    hashes = draft.get(keys.key_hashes_key(half.index, half.batch), KeyHashesState)
    if hashes is None or not queue.held:
        return None
    queue_id = keys.queue_id_of(queue.topic_id, half.queue)
    for record in islice(bits.numbers(half.in_doubt), RECORDS_MAX):
        key_hash = keys.packed_number(hashes.packed, record)
        start = keys.hold_key(queue_id, key_hash, half.index, half.batch, record)
        end = keys.end_of(keys.hold_prefix(queue_id, key_hash))
        if any(state.held for _, state in draft.range(start, end, FOLLOWERS_MAX, HoldState)):
            return record
    return None
