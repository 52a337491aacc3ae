"""Queries about purges: what one would take from each group, and what earlier ones have removed."""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from tallymq.txn.consumption.in_flight import entries_at, has_in_flight, overlapping, within
from tallymq.txn.maintenance.trimming import cursors
from tallymq.txn.messages.queue import load
from tallymq.txn.model import keys
from tallymq.txn.model.answers import offsets_within
from tallymq.txn.model.commands import AdvanceGroup
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import NO_PURGES, Purges, QueueState
from tallymq.txn.model.types import View
from tallymq.txn.queries import redrives


def of_queue(view: View, topic: str, number: int) -> Purges:
    """Return what purges have removed from a queue."""
    queue = reading(view).get(keys.queue_key(topic, number), QueueState)
    return NO_PURGES if queue is None else queue.purges or NO_PURGES


class Loss(NamedTuple):
    """A group's unfinished messages within a purge, and all its dead letters on the queue, which a purge keeps."""

    group: str
    messages: int
    dead_letters: int = 0


def copies_below(view: View, topic: str, number: int, end: int) -> int:
    """Return how many of a queue's offsets below `end` are redriven copies, and no messages of their own."""
    draft = reading(view)
    queue = load(draft, topic, number)
    return redrives.count_below(draft, keys.queue_id_of(queue.topic_id, number), queue, end)


def losses(view: View, topic: str, number: int, end: int) -> Iterator[Loss]:
    """Yield what each group has not finished below a queue's offset `end`, in one or more parts that add up."""
    draft = reading(view)
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    if queue is None:
        return
    first = queue.first_offset
    queue_id = keys.queue_id_of(queue.topic_id, number)
    copies = redrives.copies(draft, queue_id, queue, first, end)
    for cursor_id, cursor in cursors(draft, queue_id):
        start = max(cursor.next_offset, first)
        others = offsets_within(redrives.of_others(draft, cursor_id, copies), start, end) if start < end else 0
        yield Loss(cursor.group, max(end - start, 0) - others, cursor.dead_letters)
        delivered_end = min(cursor.next_offset, end)
        if has_in_flight(cursor) and first < delivered_end:
            for _, in_flight in overlapping(draft, cursor_id, first, delivered_end):
                yield Loss(cursor.group, within(in_flight, first, delivered_end).bit_count())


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
