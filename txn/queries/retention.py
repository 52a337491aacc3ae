"""Queries about what keeps a queue's messages beyond the topic's retention."""

from collections import Counter
from itertools import takewhile

from tallymq.txn.consumption import unhandled
from tallymq.txn.consumption.in_flight import entries_at
from tallymq.txn.maintenance.trimming import cursors, trim_until, watermarks
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.answers import QueueInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import QueueState
from tallymq.txn.model.types import View
from tallymq.txn.queries.lookup import group_queue

BATCHES_MAX = 256
"""How many of a queue's oldest batches are compared with its size limit."""


def holders(view: View, topic: str, number: int, now_ms: int) -> list[str]:
    """Return the groups that have not finished a message that retention would otherwise remove from a queue."""
    draft = reading(view)
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    if queue is None or (until := trim_until(draft, queue, number, now_ms, BATCHES_MAX)) == queue.first_offset:
        return []
    queue_id, found = keys.queue_id_of(queue.topic_id, number), []
    old_ms = jumps.cutoff_ms(draft, now_ms, queue.retention_ms)
    for group, watermark in watermarks(draft, queue_id):
        oldest = next(entries_at(draft, queue_id, max(watermark, queue.first_offset)), None)
        if oldest is not None and (watermark < until or (queue.retention_ms > 0 and oldest.visible_ms <= old_ms)):
            found.append(group)
    return found


def first_unread(view: View, queue: QueueInfo, start: int, until: int, read: range) -> int:
    """Return the offset of the first committed message from `start` to `until` that nobody has read, or else `until`.

    `read` are the offsets that readers without a group have had. The queue knows those of its former groups. A queue
    with groups has no such message, because the groups hold what they have not finished.
    """
    draft = reading(view)
    queue_id = keys.queue_id_of(queue.topic_id, queue.queue)
    if any(cursors(draft, queue_id)):
        return until
    state = draft.get(keys.queue_key(queue.topic, queue.queue), QueueState)
    ranges = unhandled.added(() if state is None else state.read_ranges, [(read.start, read.stop)])
    for entry in takewhile(lambda each: each.first_offset < until, entries_at(draft, queue_id, start)):
        is_read = any(first <= entry.first_offset and entry.first_offset + entry.count <= end for first, end in ranges)
        # A redriven copy was for a group that is gone, so no receiver would get it.
        if not (entry.source.is_plain or is_read or entry.redrive is not None):
            return entry.first_offset
    return until


def unfinished(view: View, queue: QueueInfo) -> Counter[str]:
    """Return how many messages a queue keeps for each of its groups."""
    found = watermarks(reading(view), keys.queue_id_of(queue.topic_id, queue.queue))
    return Counter({group: queue.next_offset - max(watermark, queue.first_offset) for group, watermark in found})


def backlog(view: View, group: str, topic: str, number: int) -> tuple[int, int] | None:
    """Return how many messages a queue keeps for a group and when the oldest became visible, or None for none."""
    draft = reading(view)
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    position = group_queue(view, group, topic, number)
    if queue is None or position is None:
        return None
    first = max(position.floor_offset, queue.first_offset)
    oldest = next(entries_at(draft, keys.queue_id_of(queue.topic_id, number), first), None)
    return None if oldest is None else (queue.next_offset - first, oldest.visible_ms)
