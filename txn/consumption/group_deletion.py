"""Deleting a consumer group: nobody holds messages for it any more, and its dead letters go.

Rule 18: the metadata shard's log says when a group was deleted. On each shard what the group left goes, in pieces, so
that no command takes long; meanwhile nobody leases for it, and only then is its name free there. What remains is a
note by which deletion that was, so that whoever has not heard of it does not bring the group back, and a group that is
made anew under the name is not taken for the old one.
"""

from __future__ import annotations

from msgspec.structs import replace

from tallymq.txn.consumption.in_flight import has_pieces
from tallymq.txn.consumption.removal import OF_GROUP, remove
from tallymq.txn.model import keys
from tallymq.txn.model.commands import DeleteGroup, DropGroup
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, GroupDropped, Refusal
from tallymq.txn.model.state import CursorState, GroupState


def delete(draft: Draft, command: DeleteGroup) -> Done | Refusal:
    """Delete a group: from here on every shard lets go of what it holds for it."""
    key = keys.group_key(command.name)
    known = draft.get(key, GroupState)
    if known is None or not known.number:
        return Refusal.UNKNOWN_GROUP
    if not known.leaving:
        draft.put(key, replace(known, deletion=draft.index, leaving=True))
        draft.metadata_changed()
    return Done()


def drop(draft: Draft, command: DropGroup) -> GroupDropped:
    """Remove what a group of before that deletion left here: at most `limit` things, looking at as many cursors."""
    key = keys.group_key(command.name)
    known = draft.get(key, GroupState)
    if known is None or not known.number or (known.deletion >= command.deletion and not known.leaving):
        return GroupDropped(complete=True)
    leaving = replace(known, deletion=max(known.deletion, command.deletion), leaving=True)
    left_from = _leave(draft, leaving, max(command.limit, 1))
    if left_from:
        draft.put(key, replace(leaving, left_from=left_from))
    else:
        draft.put(key, GroupState(0, 0, 0, 0, 0, deletion=leaving.deletion))
        draft.metadata_changed()
    return GroupDropped(complete=not left_from)


def _leave(draft: Draft, group: GroupState, limit: int) -> bytes:
    """Take a group from the queues it stands on; return the key to go on from, empty once it stands on none."""
    under_way = b"" if group.left_from[:1] == keys.CURSORS else group.left_from
    start = keys.cursor_key(under_way[1:21]) if under_way else group.left_from or keys.CURSORS
    cursors = draft.range(start, keys.end_of(keys.CURSORS), limit, CursorState)
    left = limit
    for key, cursor in cursors:
        seat = key[1:]
        if keys.seat_group(seat) != group.number:
            continue
        # Mostly it is done with all: then nothing is looked for behind what it was ever given.
        kinds = OF_GROUP if has_pieces(cursor) or cursor.dead_letters else ()
        left_from, left = remove(draft, seat, kinds, under_way if under_way[1:21] == seat else b"", left)
        if left_from:
            return left_from
        draft.delete(key)
        # Whoever waits there for a group of this name waits for another one: its place is not known yet.
        draft.grew(cursor.topic, keys.seat_queue(seat), cursor.group)
        left -= 1
        if left <= 0:
            return key
    return cursors[-1][0] + b"\0" if len(cursors) == limit else b""
