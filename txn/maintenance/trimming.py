"""Retention: remove a queue's oldest messages once every group has finished with them.

Only `trim` moves a queue's first offset, and only forward, to the start of a queue entry. It never passes the ack
watermark of a group with a position on the queue, so messages that are leased, waiting for a retry or not yet delivered
are kept. A dead letter keeps its own reference to its body, whatever the first offset is.
"""

from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from tallymq.txn.consumption import growth
from tallymq.txn.consumption.in_flight import entries_at, watermark_of
from tallymq.txn.messages import usage
from tallymq.txn.messages.queue import bytes_of, find_by_id
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.commands import TrimQueue
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import QueueTrimmed, Rejection
from tallymq.txn.model.state import CursorState, QueueEntry, QueueState


def trim(draft: Draft, command: TrimQueue) -> QueueTrimmed | Rejection:
    """Remove at most `limit` of a queue's oldest batches."""
    append_visible(draft)
    queue = find_by_id(draft, command.topic, command.topic_id, command.queue)
    if isinstance(queue, Rejection):
        return queue
    queue_id = keys.queue_id_of(queue.topic_id, command.queue)
    held_offset = held_from(draft, queue_id, queue)
    until = min(command.first_offset, held_offset)
    start, end = keys.entry_key(queue_id, queue.first_offset), keys.entry_key(queue_id, until)
    wanted = max(command.limit, 1)
    gone = draft.range(start, end, wanted, QueueEntry) if start < end else []
    for entry_key, entry in gone:
        draft.delete(entry_key)
        draft.release_body(entry.source.reference.index)
        usage.records_changed(draft, command.topic, entry.source.reference, -entry.count)
    if gone:
        last, from_offset = gone[-1][1], queue.first_offset
        record_bytes = queue.record_bytes - sum(bytes_of(entry) for _, entry in gone)
        queue = replace(
            queue, first_offset=last.first_offset + last.count, record_bytes=record_bytes, trimmed_ms=last.visible_ms
        )
        if queue.redriven:
            copies = [each for _, each in gone if each.redrive is not None and each.first_offset >= queue.redriven_from]
            queue = replace(queue, redriven=queue.redriven - sum(each.count for each in copies))
        draft.put(keys.queue_key(command.topic, command.queue), queue)
        growth.wake_after_trim(draft, command.topic, command.queue, queue, from_offset)
    return QueueTrimmed(queue.first_offset, len(gone), held_offset)


def trim_until(draft: Draft, queue: QueueState, number: int, now_ms: int, limit: int) -> int:
    """Return the first offset that the topic's retention settings alone would keep, reading at most `limit` batches.

    A batch can go if it is older than `retention_ms`, or while the queue exceeds `retention_bytes`. A setting of 0
    means no limit.
    """
    queue_id = keys.queue_id_of(queue.topic_id, number)
    until, excess = queue.first_offset, queue.record_bytes - queue.retention_bytes if queue.retention_bytes else 0
    old_ms = jumps.cutoff_ms(draft, now_ms, queue.retention_ms)
    for entry in islice(entries_at(draft, queue_id, queue.first_offset), limit):
        is_old = queue.retention_ms > 0 and entry.visible_ms <= old_ms
        if not is_old and excess <= 0:
            break
        until = entry.first_offset + entry.count
        excess -= bytes_of(entry)
    return until


def held_from(draft: Draft, queue_id: bytes, queue: QueueState) -> int:
    """Return the lowest ack watermark of any group on a queue, or the queue's next offset if it has no groups."""
    lowest = queue.next_offset
    for _, watermark in watermarks(draft, queue_id):
        lowest = min(lowest, watermark)
    return lowest


def is_held(draft: Draft, queue_id: bytes, queue: QueueState) -> bool:
    """Return whether some group has not finished the queue's oldest batch, so that nothing can be trimmed.

    It stops at the first such group, because there may be many abandoned ones.
    """
    oldest = next(entries_at(draft, queue_id, queue.first_offset), None)
    if oldest is None:
        return False
    return any(watermark < oldest.first_offset + oldest.count for _, watermark in watermarks(draft, queue_id))


def watermarks(draft: Draft, queue_id: bytes) -> Iterator[tuple[str, int]]:
    """Yield the name and ack watermark of each group with a position on a queue."""
    for cursor_id, cursor in cursors(draft, queue_id):
        yield cursor.group, watermark_of(draft, cursor_id, cursor)


def cursors(draft: Draft, queue_id: bytes) -> Iterator[tuple[bytes, CursorState]]:
    """Yield the id and state of each cursor on a queue."""
    prefix = keys.CURSORS + queue_id
    for key, cursor in draft.scan(prefix, keys.end_of(prefix), CursorState):
        yield key[keys.AFTER_PREFIX], cursor
