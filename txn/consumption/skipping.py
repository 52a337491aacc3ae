"""Skipping: a lease moves a group's cursor past offsets that are not meant for the group.

A skipped offset enters no in-flight range and takes no key lock. Like an acknowledged offset, it is finished: it counts
towards neither the group's lag nor its hold on retention, and it blocks no later message of its key.
"""

from itertools import islice
from typing import NamedTuple

from tallymq.txn.consumption.group_options import filter_on
from tallymq.txn.consumption.in_flight import SPAN_MAX, entries_at, is_for
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import FilteredLease, Lease
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import CursorState, GroupState, QueueState

ENTRIES_MAX = 1_024
"""The most queue entries that one lease examines for redriven messages."""


class Window(NamedTuple):
    """The next `size` offsets at a group's cursor. A lease stays within them, and skips the offsets in `skipped`."""

    start: int
    size: int
    skipped: int

    @property
    def wanted(self) -> int:
        """The bits of the offsets that are for the group."""
        return bits.full(self.size) & ~self.skipped


def has_current_filter(command: Lease, group: GroupState) -> bool:
    """Return whether a lease was evaluated under the group's filter as it is now, or needs no evaluation."""
    if type(command) is FilteredLease:
        return command.filter_version == group.options_version
    return not any(filter_on(group, command.topic))


def window_of(command: FilteredLease, cursor: CursorState, queue: QueueState) -> Window:
    """Return the offsets at the cursor on which the leader has evaluated the filter.

    The window is empty if the offsets that the command covers do not include the cursor's.
    """
    start = max(cursor.next_offset, queue.first_offset)
    # Other leases may have moved the cursor since the leader evaluated the filter.
    passed_count = start - command.first_offset
    size = min(command.count - passed_count, queue.next_offset - start, SPAN_MAX)
    if passed_count < 0 or size <= 0 or command.topic_id != queue.topic_id:
        return Window(start, size=0, skipped=0)
    return Window(start, size, (bits.unpack(command.skipped) >> passed_count) & bits.full(size))


def window_for(
    draft: Draft, command: Lease, cursor_id: bytes, cursor: CursorState, queue: QueueState, records_max: int
) -> Window:
    """Return the window of a lease that is filtered, or has redriven messages ahead of its cursor."""
    window = window_of(command, cursor, queue) if type(command) is FilteredLease else None
    if window is None or queue.redriven_until > cursor.next_offset:
        return _with_redriven(draft, cursor_id, cursor, queue, window, records_max)
    return window


def _with_redriven(
    draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState, window: Window | None, records_max: int
) -> Window:
    """Return a window that includes the messages redriven for this group, and skips those redriven for others.

    `window` comes from the group's filter, and is None if the group has no filter. The result ends as soon as it holds
    enough messages for the lease.
    """
    start = max(cursor.next_offset, queue.first_offset)
    if window is None:
        window = Window(start, size=min(queue.next_offset - start, SPAN_MAX), skipped=0)
    _, size, skipped = window
    if size == 0:
        return Window(start, size=0, skipped=0)
    end = 0
    for entry in islice(entries_at(draft, cursor_id[keys.QUEUE_ID], start), ENTRIES_MAX):
        # The entry covers the window's bits [first, end).
        first = end
        end = min(entry.first_offset + entry.count - start, size)
        if entry.redrive is not None:
            members = bits.full(end - first) << first
            skipped = skipped & ~members if is_for(draft, cursor_id, entry) else skipped | members
        if end == size:
            break
        wanted_count = end - (skipped & bits.full(end)).bit_count()
        # On a key-ordered queue, any number of the messages may turn out to be blocked.
        if not cursor.ordered_by_key and wanted_count >= records_max:
            break
    return Window(start, end, skipped & bits.full(end))
