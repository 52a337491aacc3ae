"""Estimates how much of the log a queue's dead letters keep. Only a shard with tenants counts that exactly."""

from collections.abc import Iterator
from typing import NamedTuple

from tallymq.txn.maintenance.trimming import cursors
from tallymq.txn.messages import usage
from tallymq.txn.model import bits, keys
from tallymq.txn.model.answers import QueueInfo
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.state import DeadState
from tallymq.txn.model.types import View
from tallymq.txn.queries.quotas import SAMPLE


class DeadLetterSpace(NamedTuple):
    """A group's dead letters on a queue."""

    group: str
    messages: int
    shared_bytes: int
    """The size of those whose messages are still in the queue. The log has these bytes once, for both."""
    own_bytes: int
    """The size of those that have outlived their messages."""


class _Sample(NamedTuple):
    messages: int
    size_bytes: int
    is_complete: bool

    def scaled_bytes(self, messages: int) -> int:
        return self.size_bytes * messages // max(self.messages, 1)


def of_queue(view: View, queue: QueueInfo) -> Iterator[DeadLetterSpace]:
    """Yield an estimate for each group that has dead letters on a queue."""
    draft = reading(view)
    for cursor_id, cursor in cursors(draft, keys.queue_id_of(queue.topic_id, queue.queue)):
        if not (total := cursor.dead_letters):
            continue
        border = keys.dead_key(cursor_id, queue.first_offset)
        own = _sample(draft, keys.dead_key(cursor_id, 0), border)
        shared = _sample(draft, border, keys.offsets_end(border))
        if own.is_complete:
            own_count = own.messages
        elif shared.is_complete:
            own_count = total - shared.messages
        else:
            # Both parts are too large to count.
            own_count = total // 2
        yield DeadLetterSpace(cursor.group, total, shared.scaled_bytes(total - own_count), own.scaled_bytes(own_count))


def _sample(draft: Draft, start: bytes, end: bytes) -> _Sample:
    found = [dead for _, dead in draft.range(start, end, SAMPLE, DeadState)] if start < end else []
    messages = sum(bits.unpack(each.outstanding).bit_count() for each in found)
    return _Sample(messages, sum(map(usage.size_of, found)), is_complete=len(found) < SAMPLE)
