"""Queries about purges: what one would take from each group, and what earlier ones have removed."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from tallymq.txn.consumption.in_flight import entries_at, has_in_flight, overlapping, within
from tallymq.txn.maintenance.trimming import cursors
from tallymq.txn.model import keys
from tallymq.txn.model.commands import AdvanceGroup
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import NO_PURGES, Purges, QueueState
from tallymq.txn.model.types import View


def of_queue(view: View, topic: str, number: int) -> Purges:
    """Return what purges have removed from a queue."""
    queue = reading(view).get(keys.queue_key(topic, number), QueueState)
    return NO_PURGES if queue is None else queue.purges or NO_PURGES


def losses(view: View, queue_id: bytes, first: int, end: int) -> Iterator[tuple[str, int]]:
    """Yield each group with its unfinished messages among a queue's offsets [first, end), in one or more parts."""
    draft = reading(view)
    for cursor_id, cursor in cursors(draft, queue_id):
        yield cursor.group, max(end - max(cursor.next_offset, first), 0)
        delivered_end = min(cursor.next_offset, end)
        if has_in_flight(cursor) and first < delivered_end:
            for _, in_flight in overlapping(draft, cursor_id, first, delivered_end):
                yield cursor.group, within(in_flight, first, delivered_end).bit_count()


def short_of_purged(view: View, command: AdvanceGroup, purged_until_ms: int) -> AdvanceGroup | None:
    """At a mirror's target: stop a command before the first message that the source may have purged.

    The source reports a purged message as finished, although the group may never have handled it.
    """
    if not purged_until_ms:
        return command
    for entry in entries_at(reading(view), keys.queue_id_of(command.topic_id, command.queue), command.from_offset):
        if entry.first_offset >= command.offset:
            break
        origin = entry.source.origin
        visible_ms = entry.visible_ms if origin is None else origin.visible_time_ms
        if entry.redrive is None and visible_ms <= purged_until_ms:
            return replace(command, offset=entry.first_offset) if entry.first_offset > command.from_offset else None
    return command
