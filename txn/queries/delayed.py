"""Lists the delayed messages of a shard's queues by delivery time, and measures them."""

import heapq
from collections.abc import Iterable, Iterator
from itertools import islice

from msgspec.structs import replace

from tallymq.txn.maintenance.timer import next_timer_ms
from tallymq.txn.messages import delayed_index
from tallymq.txn.messages.queue import load
from tallymq.txn.model import bits, keys
from tallymq.txn.model.answers import DelayedInfo, QueueInfo
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.state import DelayedState, QueueState
from tallymq.txn.model.types import View
from tallymq.txn.queries import quotas

_CHUNK_MAX = 256


def delayed_messages(
    view: View, topic: str, queues: Iterable[int], first: DelayedInfo, limit: int
) -> list[DelayedInfo]:
    """Return at most `limit` messages of these queues that do not sort before `first`, soonest first."""
    draft = reading(view)
    # Every delayed message has a timer. Starting at the earliest skips the tombstones of the delivered ones.
    first = max(first, DelayedInfo(next_timer_ms(draft), 0, 0, 0, 0))
    return list(islice(heapq.merge(*[_of_queue(draft, topic, number, first) for number in queues]), limit))


def with_size(view: View, info: QueueInfo) -> QueueInfo:
    """Return a queue with its `delayed_bytes`. Messages from before state machine version 15 are estimated."""
    if not info.delayed:
        return info
    queue = load(reading(view), info.topic, info.queue)
    undated = queue.delayed - queue.dated
    estimate = quotas.delayed_bytes(view, replace(info, delayed=undated)) if undated else 0
    return replace(info, delayed_bytes=queue.dated_bytes + estimate)


def _of_queue(draft: Draft, topic: str, number: int, first: DelayedInfo) -> Iterator[DelayedInfo]:
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    if queue is None or not queue.delayed:
        return
    queue_id = keys.queue_id_of(queue.topic_id, number)
    index, batch = (first.index, first.batch) if number == first.queue else (0, 0)
    start, chunk = keys.delayed_key(queue_id, first.due_ms + (number < first.queue), index, batch), 1
    while pairs := draft.range(start, keys.end_of(keys.DELAYED + queue_id), chunk, DelayedState):
        for key, delayed in pairs:
            place = (keys.delayed_due_ms(key), number, *keys.half_name(key))
            for record in bits.numbers(bits.unpack(delayed.selected)):
                if (found := DelayedInfo(*place, record, delayed_index.message_id(delayed.source, record))) >= first:
                    yield found
        start, chunk = pairs[-1][0] + b"\0", min(chunk * 4, _CHUNK_MAX)
