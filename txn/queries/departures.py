"""Queries about a group's departure from a topic: what it would give up, and whether a shard has carried it out."""

from tallymq.txn.consumption import departure
from tallymq.txn.consumption.group import present
from tallymq.txn.model import keys
from tallymq.txn.model.answers import GroupInfo, offsets_within
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import CursorState, InFlightRange, QueueState
from tallymq.txn.model.types import View
from tallymq.txn.queries import redrives

RANGES_READ_MAX = 1_024
"""A queue with more ranges in flight is taken to have a running lease."""


def left_topic_ms(group: GroupInfo | None, topic: str) -> int:
    """Return when a group last left a topic, as far as the shard that `group` is from knows; 0 for never."""
    return 0 if group is None else departure.left_ms(group.options, topic)


def is_reserved(view: View, group: str, topic_id: int, queue: int, now_ms: int) -> bool:
    """Return whether a consumer by offsets has recently read the queue for the group."""
    cursor = _cursor(view, group, topic_id, queue)
    return cursor is not None and cursor.offsets is not None and now_ms < cursor.offsets.claimed_until_ms


def has_running_lease(view: View, group: str, topic_id: int, queue: int, now_ms: int) -> bool:
    """Return whether a lease of the group on the queue has yet to run out. On a full disk, expired ones stay stored."""
    draft = reading(view)
    state = present(draft, group)
    if isinstance(state, Rejection):
        return False
    start = keys.in_flight_key(keys.cursor_id_of(topic_id, queue, state.number), 0)
    ranges = [each for _, each in draft.range(start, keys.offsets_end(start), RANGES_READ_MAX, InFlightRange)]
    return len(ranges) == RANGES_READ_MAX or any(each.lease and each.due_ms > now_ms for each in ranges)


def others_redrives_ahead(view: View, group: str, topic: str, number: int, start: int) -> int:
    """Return how many of a queue's offsets from `start` on were redriven for other groups."""
    draft = reading(view)
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    if queue is None or not queue.redriven:
        return 0
    state = present(draft, group)
    # No group has the number 0.
    cursor_id = keys.cursor_id_of(queue.topic_id, number, 0 if isinstance(state, Rejection) else state.number)
    ranges = redrives.ranges_of_others(draft, cursor_id, queue, start, queue.next_offset)
    return offsets_within(ranges, start, queue.next_offset)


def is_departing(view: View, group: str, topic_id: int, queue: int) -> bool:
    """Return whether the group has left the topic, and some of its state on the queue is still there."""
    cursor = _cursor(view, group, topic_id, queue)
    return cursor is not None and cursor.is_departing


def _cursor(view: View, name: str, topic_id: int, queue: int) -> CursorState | None:
    draft = reading(view)
    group = present(draft, name)
    if isinstance(group, Rejection):
        return None
    return draft.get(keys.cursor_key(keys.cursor_id_of(topic_id, queue, group.number)), CursorState)
