"""Finds the offsets of a queue that hold redriven copies, so that a plan does not count them as messages for all."""

from collections.abc import Iterable, Iterator
from itertools import islice, takewhile

from tallymq.txn.consumption.in_flight import entries_at, is_for
from tallymq.txn.model import keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import QueueEntry, QueueState

ENTRIES_MAX = 8_192
"""The most entries that one search reads. It misses later copies, so a plan's count is then too high."""
RANGES_MAX = 256
"""The most ranges that `ranges_of_others` returns, with the same effect."""


def copies(draft: Draft, queue_id: bytes, queue: QueueState, start: int, end: int) -> list[QueueEntry]:
    """Return the entries with any offset in [start, end) that were appended again for one group."""
    start = max(start, queue.first_offset, queue.redriven_from)
    end = min(end, queue.redriven_until)
    if not queue.redriven or start >= end:
        return []
    entries = takewhile(lambda entry: entry.first_offset < end, entries_at(draft, queue_id, start))
    return [entry for entry in islice(entries, ENTRIES_MAX) if entry.redrive is not None]


def count_below(draft: Draft, queue_id: bytes, queue: QueueState, end: int) -> int:
    """Return how many of a queue's offsets below `end` are redriven copies."""
    if end >= queue.redriven_until:
        return queue.redriven
    found = copies(draft, queue_id, queue, 0, end)
    return sum(min(entry.count, end - entry.first_offset) for entry in found)


def of_others(draft: Draft, cursor_id: bytes, found: Iterable[QueueEntry]) -> Iterator[tuple[int, int]]:
    """Yield the first offset and the end of each of the copies that a cursor's group does not receive."""
    for entry in found:
        if not is_for(draft, cursor_id, entry):
            yield entry.first_offset, entry.first_offset + entry.count


def ranges_of_others(
    draft: Draft, cursor_id: bytes, queue: QueueState, start: int, end: int
) -> tuple[tuple[int, int], ...]:
    """Return the ranges with any offset in [start, end) that were redriven for other groups than the cursor's."""
    ranges: list[tuple[int, int]] = []
    for first, after in of_others(draft, cursor_id, copies(draft, cursor_id[keys.QUEUE_ID], queue, start, end)):
        if ranges and ranges[-1][1] == first:
            first, _ = ranges.pop()
        ranges.append((first, after))
    return tuple(ranges[:RANGES_MAX])
