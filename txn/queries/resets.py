"""Queries about resets: their plans, their progress and a group's log."""

from tallymq.txn.consumption import unhandled
from tallymq.txn.consumption.group import present
from tallymq.txn.consumption.in_flight import watermark_of
from tallymq.txn.consumption.reapplying import progress_of
from tallymq.txn.messages import queue as queues
from tallymq.txn.model import keys
from tallymq.txn.model.answers import QueuePlan
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import CursorState, PendingReset, QueueState, ResetLog
from tallymq.txn.model.types import QueueTarget, Reset, View
from tallymq.txn.queries import redrives
from tallymq.txn.queries.progress import progress


def offset_at(view: View, topic: str, number: int, time_ms: int) -> int:
    """Return the first offset of a queue that became visible at or after a time; 0 if there is no such queue."""
    draft = reading(view)
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    return 0 if queue is None else queues.offset_at(draft, keys.queue_id_of(queue.topic_id, number), queue, time_ms)


def plan(view: View, group: str, topic: str, topic_id: int, number: int, offset: int, time_ms: int) -> QueuePlan | None:
    """Plan a reset to a time, or else to an offset. Return None if the shard does not have the queue."""
    draft = reading(view)
    queue = queues.find_by_id(draft, topic, topic_id, number)
    if isinstance(queue, Rejection):
        return None
    first, end = queue.first_offset, queue.next_offset
    target = offset_at(view, topic, number, time_ms) if time_ms else min(max(offset, first), end)
    is_trimmed = 0 < first == target and 0 < time_ms <= (queue.trimmed_ms or time_ms)
    cursor_id, cursor = _cursor(draft, group, topic_id, number)
    watermark = first if cursor is None else watermark_of(draft, cursor_id, cursor)
    next_offset = first if cursor is None else cursor.next_offset
    others = redrives.ranges_of_others(draft, cursor_id, queue, min(target, watermark), end)
    read_offset = 0
    if cursor is not None and not cursor.is_provisional:
        # An inbox that has come from another site has rows for what the group finished there.
        read_offset = max(unhandled.reached_offset(cursor, end), cursor.followed_until)
    overtaken = cursor.reapplied.overtaken if cursor is not None and cursor.reapplied is not None else 0
    return QueuePlan(
        number,
        first,
        end,
        watermark,
        next_offset,
        target,
        is_trimmed,
        others_redrives=others,
        read_offset=read_offset,
        overtaken=overtaken,
        split_offset=0 if queue.split is None else max(queue.split.offsets, default=0),
        has_unhandled=_has_unhandled(view, group, topic, topic_id, number, target),
    )


def _has_unhandled(view: View, group: str, topic: str, topic_id: int, number: int, offset: int) -> bool:
    found = progress(view, group, topic, topic_id, number)
    return not isinstance(found, Rejection) and found.has_unhandled_from(offset)


def next_page_offset(view: View, pending: PendingReset, target: QueueTarget) -> int | None:
    """Return the offset from which a queue's range is yet to be appended again, or None if nothing is left."""
    reset_ms = pending.reset.time_ms
    _, cursor = _cursor(reading(view), pending.group, pending.topic_id, target.queue)
    if cursor is None or cursor.is_provisional or not cursor.next_offset or cursor.reset_ms >= reset_ms:
        return None
    done = progress_of(cursor, reset_ms, target.offset)
    return done.next_offset if done.reset_ms == reset_ms and done.next_offset < target.until_offset else None


def last_reset_ms(view: View, group: str, topic_id: int, number: int) -> int:
    """Return the last reset that a group has had on a queue; 0 if none."""
    _, cursor = _cursor(reading(view), group, topic_id, number)
    return 0 if cursor is None else cursor.reset_ms


def reached_offset(view: View, group: str, topic_id: int, number: int) -> int:
    """Return how far a group had got on a queue before its last reset; 0 if it had none."""
    _, cursor = _cursor(reading(view), group, topic_id, number)
    return 0 if cursor is None else cursor.reached_offset or 0


def _cursor(draft: Draft, name: str, topic_id: int, number: int) -> tuple[bytes, CursorState | None]:
    group = present(draft, name)
    if isinstance(group, Rejection):
        # No group has the number 0.
        return keys.cursor_id_of(topic_id, number, 0), None
    cursor_id = keys.cursor_id_of(topic_id, number, group.number)
    return cursor_id, draft.get(keys.cursor_key(cursor_id), CursorState)


def pending(view: View, after: PendingReset | None, limit: int) -> list[PendingReset]:
    """Return a page of the metadata shard's pending resets."""
    start = keys.pending_reset_key(after.group, after.reset.topic) + b"\0" if after else keys.PENDING_RESETS
    return [each for _, each in reading(view).range(start, keys.end_of(keys.PENDING_RESETS), limit, PendingReset)]


def logged(view: View, group: str) -> list[tuple[Reset, bool]]:
    """Return a group's latest resets, oldest first, each with whether every shard has carried it out."""
    draft = reading(view)

    def is_finished(reset: Reset) -> bool:
        found = draft.get(keys.pending_reset_key(group, reset.topic), PendingReset)
        return found is None or found.reset != reset

    return [(each, is_finished(each)) for each in (draft.get(keys.reset_log_key(group), ResetLog) or ResetLog()).resets]


def pending_start(view: View, group: str, topic: str) -> PendingReset | None:
    """Return a group's start like another on a topic, if some shard has yet to carry it out."""
    found = reading(view).get(keys.pending_reset_key(group, topic), PendingReset)
    return found if found is not None and found.reset.like else None


def starts_like(view: View, like: str) -> list[PendingReset]:
    """Return the pending starts that still need the state of this group."""
    found = reading(view).scan(keys.PENDING_RESETS, keys.end_of(keys.PENDING_RESETS), PendingReset)
    return [each for _, each in found if each.reset.like == like]
