"""Resets in the metadata shard: a log per group, and the resets that shards have yet to carry out.

One entry fixes the target offsets of all queues. Each shard's leader then applies them (`reset`), so a reset that has
begun completes without its caller.
"""

from msgspec.structs import replace

from tallymq.txn.consumption import departure
from tallymq.txn.consumption.group import present
from tallymq.txn.model import keys
from tallymq.txn.model.commands import BeginReset, EndReset
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import GroupState, PendingReset, ResetLog, TopicState

LOGGED_MAX = 16
"""How many resets a group's log keeps. A retried request is recognized as long as its reset is in the log."""


def begin(draft: Draft, command: BeginReset) -> Done | Rejection:
    """Log a reset and hand it to the shards. A group has at most one pending reset per topic."""
    group = present(draft, command.group)
    reset = command.reset
    if isinstance(group, Rejection):
        return group
    logged = (draft.get(keys.reset_log_key(command.group), ResetLog) or ResetLog()).resets
    if any(each.request_id == reset.request_id for each in logged):
        return Done()
    topic = draft.get(keys.topic_key(reset.topic), TopicState)
    if topic is None or topic.topic_id != command.topic_id:
        return Rejection.UNKNOWN_TOPIC
    if topic.deleting:
        return Rejection.TOPIC_DELETING
    key = keys.pending_reset_key(command.group, reset.topic)
    if draft.get(key, PendingReset) is not None:
        return Rejection.RESET_IN_PROGRESS
    reset = replace(reset, time_ms=next_move_ms(draft, command.group, group, reset.topic))
    draft.put(keys.reset_log_key(command.group), ResetLog((*logged, reset)[-LOGGED_MAX:]))
    draft.put(key, PendingReset(command.group, group.deletion, command.topic_id, reset, command.targets))
    draft.metadata_changed()
    return Done()


def next_move_ms(draft: Draft, name: str, group: GroupState, topic: str) -> int:
    """Return the time for a group's next reset on a topic, or for its departure from it.

    The time identifies the move, and a queue ignores a reset that is not later than its last move. So it must increase.
    """
    logged = (draft.get(keys.reset_log_key(name), ResetLog) or ResetLog()).resets
    previous_ms = max(logged[-1].time_ms if logged else 0, departure.left_ms(group.options, topic))
    return max(draft.stamped_ms, previous_ms + 1)


def end(draft: Draft, command: EndReset) -> Done:
    """Forget a pending reset. Its log entry stays."""
    key = keys.pending_reset_key(command.group, command.topic)
    pending = draft.get(key, PendingReset)
    if pending is not None and pending.reset.time_ms == command.reset_ms:
        draft.delete(key)
    return Done()
