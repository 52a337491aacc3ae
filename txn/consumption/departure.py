"""A group's departure from a topic, on each shard.

LeaveTopic stores the time of the departure in the group's options, which reach every shard in the order of their
versions. A shard removes the group's cursors on the topic when it sees a new time. So it does that exactly once,
however leaders change, and a group that has returned since keeps its new cursors.

A cursor with unfinished messages or dead letters is first cleared in chunks, by the timer of `reset`. A returning group
gets new cursors, whose lease tokens derive from the time and therefore exceed all its earlier ones.
"""

from tallymq.txn.consumption import provisional, read_ranges
from tallymq.txn.consumption.in_flight import has_in_flight
from tallymq.txn.consumption.replay_epoch import keep_epochs
from tallymq.txn.messages.queue import load
from tallymq.txn.model import keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import CursorState, GroupState, QueueState
from tallymq.txn.model.types import GroupOptions


def left_ms(options: tuple[GroupOptions, ...], topic: str) -> int:
    """Return when a group with these options last left a topic, or 0."""
    return next((each.left_ms for each in options if each.topic == topic), 0)


def options_changed(draft: Draft, name: str, before: GroupState, after: GroupState) -> None:
    """Bring a group's cursors in line with its new options, which may hold further topics or have left some."""
    provisional.options_changed(draft, name, before, after)
    if not before.number or before.leaving:
        # A new group has no cursors, and those of a deleted group are being removed anyway.
        return
    known_ms = {each.topic: each.left_ms for each in before.options}
    for each in after.options:
        if each.left_ms and each.left_ms != known_ms.get(each.topic):
            # The earlier options still have the topic's filter.
            _leave(draft, before, each.topic)


def _leave(draft: Draft, group: GroupState, topic: str) -> None:
    first_key = keys.queue_key(topic, 0)
    for key, queue in draft.scan(first_key, keys.queues_end(first_key), QueueState):
        _, number = keys.queue_name(key)
        cursor_id = keys.cursor_id_of(queue.topic_id, number, group.number)
        cursor = draft.get(keys.cursor_key(cursor_id), CursorState)
        if cursor is None or queue.removing:
            continue
        read_ranges.keep(draft, group, cursor_id, cursor)
        if has_in_flight(cursor) or cursor.dead_letters or cursor.clearing_from:
            draft.put(keys.cursor_key(cursor_id), _departing(cursor_id, cursor, queue))
            draft.put_timer(draft.stamped_ms, keys.Timer.RESET, cursor_id)
        else:
            remove_cursor(draft, cursor_id, cursor)


def _departing(cursor_id: bytes, cursor: CursorState, queue: QueueState) -> CursorState:
    """Return a cursor whose leases have ended, and which grants no new ones."""
    return CursorState(
        cursor.group,
        cursor.topic,
        # If the group returns at once, the queues that were split from this one must wait for it; see `growth`.
        next_offset=queue.first_offset,
        lease_last=cursor.lease_last,
        lease_at_reset=cursor.lease_last,
        dead_letters=cursor.dead_letters,
        ordered_by_key=cursor.ordered_by_key,
        clearing_from=keys.in_flight_key(cursor_id, 0),
        epochs=cursor.epochs,
        bounded_epochs=cursor.bounded_epochs,
        is_departing=True,
    )


def remove_cursor(draft: Draft, cursor_id: bytes, cursor: CursorState) -> None:
    """Remove the cursor of a group that has left the topic, once none of its other state is left on the queue."""
    number = keys.queue_number_of(cursor_id)
    queue = load(draft, cursor.topic, number)
    draft.delete(keys.cursor_key(cursor_id))
    if not queue.removing:
        keep_epochs(draft, cursor_id, cursor, queue)
    provisional.cursor_removed(draft, cursor.group, cursor.topic, number, queue)
    # A consumer that has returned meanwhile is waiting for a new cursor.
    draft.grew(cursor.topic, number, cursor.group)
