"""What a queue remembers of the groups that it has lost: the offsets that they had read.

On a topic without groups, the default retention keeps a transaction's message until somebody has read it. A cursor
goes when its group is deleted, expires or leaves the topic, and what that group had read must stay read.

What a group has only passed over is still waiting for its receiver. So a short look at the end of a topic, or a look
with a filter, releases nothing.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from tallymq.txn.consumption import unhandled
from tallymq.txn.consumption.in_flight import watermark_of
from tallymq.txn.model import keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import CursorState, GroupState, QueueState
from tallymq.txn.model.types import READ_RANGES_VERSION

RANGES_MAX = 4
"""The most ranges that a queue keeps. It keeps the lowest, because retention stops at the first unread message."""


def keep(draft: Draft, group: GroupState, cursor_id: bytes, cursor: CursorState) -> None:
    """Store in its queue what a cursor has read. Call it before any of the cursor's in-flight ranges is removed."""
    # Stored data: older entries forget what the group had read.
    if draft.machine_version() < READ_RANGES_VERSION:
        return
    # A cursor does not know which messages its filter has skipped.
    if (cursor.filter_id or unhandled.filter_id(group, cursor.topic)) != unhandled.NO_FILTER:
        return
    # Consumers by offsets choose their own start and apply their own filters, and the cursor records neither.
    if cursor.offsets is not None:
        return
    key = keys.queue_key(cursor.topic, keys.queue_number_of(cursor_id))
    queue = draft.get(key, QueueState)
    if queue is None or queue.removing:
        return
    new = _between(cursor.skipped, queue.first_offset, watermark_of(draft, cursor_id, cursor))
    untrimmed = tuple((first, end) for first, end in queue.read_ranges if end > queue.first_offset)
    # With few ranges, their union closes no gap.
    ranges = unhandled.added(untrimmed, [*new][:RANGES_MAX])[:RANGES_MAX]
    if ranges != queue.read_ranges:
        draft.put(key, replace(queue, read_ranges=ranges))


def _between(skipped: unhandled.Ranges, start: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the ranges of offsets from `start` up to `end` that were not skipped."""
    for skipped_first, skipped_end in (*skipped, (end, end)):
        if start < (until := min(skipped_first, end)):
            yield start, until
        start = max(start, skipped_end)
