"""Provisional cursors: a group that was created for a topic holds the topic's messages before it has a consumer.

Such a group has the option `holds_messages` on the topic, and a cursor on each of the topic's queues, whether the
option or the queue reached the shard first. A provisional cursor counts for retention and for lag. For everything else
the group has no position yet, so its first consumer replaces the cursor and chooses where to start.
"""

from tallymq.txn.model import keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import MARK, CursorState, GroupState, Mark, QueueState
from tallymq.txn.model.types import GroupOptions


def position(draft: Draft, cursor_id: bytes) -> CursorState | None:
    """Return a group's cursor, or None if the group has yet to choose where it starts."""
    cursor = draft.get(keys.cursor_key(cursor_id), CursorState)
    return None if cursor is None or cursor.is_provisional else cursor


def held_topics(options: tuple[GroupOptions, ...]) -> list[str]:
    """Return the topics that a group with these options was created for."""
    return [each.topic for each in options if each.holds_messages]


def options_changed(draft: Draft, name: str, before: GroupState, after: GroupState) -> None:
    """Update the index of the groups that hold each topic, and hold the existing queues of newly held topics."""
    held_before = set(held_topics(before.options))
    held_after = set(held_topics(after.options))
    for topic in sorted(held_before - held_after):
        draft.delete(keys.holder_key(topic, name))
    for topic in sorted(held_after - held_before):
        draft.put(keys.holder_key(topic, name), MARK)
        first_key = keys.queue_key(topic, 0)
        for key, queue in draft.scan(first_key, keys.queues_end(first_key), QueueState):
            queue_topic, number = keys.queue_name(key)
            _hold(draft, name, after, queue_topic, number, queue)


def queue_created(draft: Draft, topic: str, number: int, queue: QueueState) -> None:
    """Hold a new queue for the groups that were created for its topic."""
    prefix = keys.holder_key(topic, "")
    for key, _ in draft.scan(prefix, keys.end_of(prefix), Mark):
        name = key.removeprefix(prefix).decode()
        group = draft.get(keys.group_key(name), GroupState)
        assert group is not None, "a holder without its group"
        _hold(draft, name, group, topic, number, queue)


def cursor_removed(draft: Draft, name: str, topic: str, number: int, queue: QueueState) -> None:
    """Hold a queue for a group that has left its topic, if the group has been created for that topic again since."""
    if draft.get(keys.holder_key(topic, name), Mark) is not None:
        group = draft.get(keys.group_key(name), GroupState)
        assert group is not None, "a holder without its group"
        _hold(draft, name, group, topic, number, queue)


def _hold(draft: Draft, name: str, group: GroupState, topic: str, number: int, queue: QueueState) -> None:
    key = keys.cursor_key(keys.cursor_id_of(queue.topic_id, number, group.number))
    # The removal of a group or queue may already have passed this key.
    if not group.leaving and not queue.removing and draft.get(key, CursorState) is None:
        draft.put(
            key, CursorState(name, topic, queue.first_offset, ordered_by_key=queue.ordered_by_key, is_provisional=True)
        )
