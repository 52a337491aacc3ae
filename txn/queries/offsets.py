"""Queries for groups that consume by offsets."""

from typing import NamedTuple

from tallymq.txn.consumption import growth, offsets
from tallymq.txn.consumption.group import find_cursor
from tallymq.txn.consumption.group_options import is_paused
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import CursorState
from tallymq.txn.model.types import View


class Standing(NamedTuple):
    """A group on one queue. The defaults are those of a group that the shard does not know."""

    group_number: int = 0
    cursor: CursorState | None = None
    is_paused: bool = False
    """It is paused, or a reset is still removing its earlier state."""
    waits_for_parent: bool = False
    """The queue was added to a key-ordered topic, and the group has yet to finish earlier messages of its keys."""


def standing(view: View, group: str, topic: str, topic_id: int, number: int) -> Standing:
    """Return how a group stands on a queue."""
    draft = reading(view)
    found = find_cursor(draft, group, topic, topic_id, number)
    if isinstance(found, Rejection):
        return Standing()
    state, queue, cursor_id, cursor = found
    is_stopped = is_paused(state, topic) or (cursor is not None and bool(cursor.clearing_from))
    return Standing(state.number, cursor, is_stopped, growth.is_blocked(draft, topic, cursor_id, queue))


def retries(view: View, group: str, topic: str, topic_id: int, number: int, offset: int) -> int:
    """Return how many deliveries of a message failed before the one at this offset."""
    draft = reading(view)
    found = find_cursor(draft, group, topic, topic_id, number)
    entry = None if isinstance(found, Rejection) else offsets.entry_for(draft, found.cursor_id, found.queue, offset)
    return 0 if entry is None else offsets.attempts_before(entry)


def excludes_leases(view: View, group: str, topic: str, topic_id: int, number: int, now_ms: int) -> bool:
    """Return whether a lease would be rejected because the group consumes the queue by offsets."""
    draft = reading(view)
    found = find_cursor(draft, group, topic, topic_id, number)
    if isinstance(found, Rejection):
        return False
    _, queue, cursor_id, cursor = found
    return cursor is not None and offsets.excludes_leases(draft, cursor_id, cursor, queue, now_ms)
