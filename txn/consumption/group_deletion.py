"""Deleting a consumer group, which stops it from holding back retention and deletes its dead letters.

The metadata shard's log orders the deletion. Each shard then removes the group's state in chunks, so that no command
runs long. Meanwhile the group cannot lease, and its name is free on a shard only once the removal is complete. A
tombstone keeps the index of the deletion, so that a stale proposer cannot bring the group back and a new group of the
same name is not mistaken for the old one. Later, ForgetGroups removes the tombstones, and the shard keeps only the
index up to which it has carried out every deletion.
"""

from msgspec.structs import replace

from tallymq.txn.consumption import provisional, read_ranges
from tallymq.txn.consumption.group import NO_GROUP, forgotten, predates, present
from tallymq.txn.consumption.group_options import expires_after_ms
from tallymq.txn.consumption.in_flight import has_in_flight
from tallymq.txn.consumption.removal import OF_GROUP, remove
from tallymq.txn.metadata.mirror import forget_group
from tallymq.txn.metadata.tenant import release_group_name
from tallymq.txn.model import keys
from tallymq.txn.model.commands import DeleteGroup, DropGroup, ExpireGroup, ForgetGroups
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, GroupDropped, Rejection
from tallymq.txn.model.state import CursorState, Forgotten, GroupState


def delete(draft: Draft, command: DeleteGroup) -> Done | Rejection:
    """Mark a group as deleted in the metadata shard. Every shard then removes its state for that group."""
    key = keys.group_key(command.name)
    known = draft.get(key, GroupState)
    if known is None or not known.number:
        return Rejection.UNKNOWN_GROUP
    if not known.leaving:
        draft.put(key, replace(known, deletion=draft.index, leaving=True))
        draft.delete(keys.reset_log_key(command.name))
        if command.leaves_mirrors:
            forget_group(draft, command.name)
        draft.metadata_changed()
    return Done()


def expire(draft: Draft, command: ExpireGroup) -> Done | Rejection:
    """Extend a group's lifetime, or delete the group if its lifetime has ended.

    The state machine checks the expiry itself, because the group may have been paused after the leader proposed this
    command.
    """
    group = present(draft, command.name)
    if isinstance(group, Rejection):
        return group
    if command.keep_until_ms > group.kept_until_ms:
        group = replace(group, kept_until_ms=command.keep_until_ms)
        draft.put(keys.group_key(command.name), group)
    if expires_after_ms(group) and group.kept_until_ms <= draft.stamped_ms:
        return delete(draft, DeleteGroup(command.name))
    return Done()


def drop(draft: Draft, command: DropGroup) -> GroupDropped:
    """Remove part of a deleted group's state.

    One call removes at most `limit` keys and reads at most `limit` cursors.
    """
    key = keys.group_key(command.name)
    known = draft.get(key, GroupState)
    if known is None or not _is_remnant(draft, known, command.deletion):
        return GroupDropped(complete=True)
    leaving = replace(known, deletion=max(known.deletion, command.deletion), leaving=True)
    resume_key = _remove_cursors(draft, leaving, max(command.limit, 1))
    if resume_key:
        draft.put(key, replace(leaving, left_from=resume_key))
    else:
        tombstone = replace(NO_GROUP, deletion=leaving.deletion)
        provisional.options_changed(draft, command.name, known, tombstone)
        draft.put(key, tombstone)
        draft.metadata_changed()
    return GroupDropped(complete=not resume_key)


def forget(draft: Draft, command: ForgetGroups) -> Done | Rejection:
    """Remove the tombstones of deleted groups.

    This is rejected unless the shard has carried out all those deletions.
    """
    found = [(each, known) for each in command.groups if (known := draft.get(keys.group_key(each.name), GroupState))]
    if any(_is_remnant(draft, known, each.deletion) for each, known in found):
        return Rejection.GROUP_DELETING
    for each, known in found:
        if not known.number and known.deletion <= command.until:
            draft.delete(keys.group_key(each.name))
            release_group_name(draft, each.name)
    if command.until > forgotten(draft):
        draft.put(keys.FORGOTTEN, Forgotten(command.until))
    return Done()


def _is_remnant(draft: Draft, group: GroupState, deletion: int) -> bool:
    """Return whether the stored group has been deleted, but its state has not been removed from this shard yet."""
    return group.number > 0 and (group.leaving or predates(draft, group.deletion, deletion))


def _remove_cursors(draft: Draft, group: GroupState, limit: int) -> bytes:
    """Remove a group's cursors and their state. Return the key to resume from, or b"" when none are left."""
    if group.left_from and group.left_from[keys.PREFIX] != keys.CURSORS:
        # The last call stopped within the state of a cursor, so continue with that cursor.
        in_progress = group.left_from
        start = keys.cursor_key(in_progress[keys.KEY_CURSOR_ID])
    else:
        in_progress = b""
        start = group.left_from or keys.CURSORS
    cursors = draft.range(start, keys.end_of(keys.CURSORS), limit, CursorState)
    budget = limit
    for key, cursor in cursors:
        cursor_id = key[keys.AFTER_PREFIX]
        if keys.group_number_of(cursor_id) != group.number:
            continue
        # Usually the group has finished every message. The scans are then skipped, because they would only step over
        # the store's tombstones.
        kinds = OF_GROUP if has_in_flight(cursor) or cursor.dead_letters or cursor.clearing_from else ()
        resume_at = in_progress if in_progress[keys.KEY_CURSOR_ID] == cursor_id else b""
        if not resume_at:
            read_ranges.keep(draft, group, cursor_id, cursor)
        resume_key, budget = remove(draft, cursor_id, kinds, resume_at, budget)
        if resume_key:
            return resume_key
        draft.delete(key)
        # Wake consumers of this name: they now belong to a new group, which has no position here yet.
        draft.grew(cursor.topic, keys.queue_number_of(cursor_id), cursor.group)
        budget -= 1
        if budget <= 0:
            return key
    if len(cursors) < limit:
        return b""
    last_key, _ = cursors[-1]
    return last_key + b"\0"
