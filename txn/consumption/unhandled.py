"""The offsets that a group may have finished without handling them, so that reconciliation expects no inbox row.

A cursor alone does not distinguish an acknowledged offset from an offset that the group passed over. A group passes
over offsets that precede its start, that a reset or an earlier filter skipped, or whose dead letters were deleted. The
cursor records these offsets as ranges.

The ranges may differ between replicas, so no command's result may depend on them. A replica that ran a version before
12 has not recorded them, and treats every offset that the group had passed by then as unhandled.
"""

import zlib
from bisect import bisect_right
from collections.abc import Iterable

from msgspec.structs import replace

from tallymq.txn.model import bits
from tallymq.txn.model.state import CursorState, GroupState

Ranges = tuple[tuple[int, int], ...]
"""Ascending ranges [first, end) that do not touch."""

RANGES_MAX = 32
"""The most ranges per cursor. Beyond that, the oldest ranges are merged, including the offsets between them."""
UNKNOWN_FILTER = 0
NO_FILTER = 1
_FIRST_CHECKSUM = 2


def filter_id(group: GroupState, topic: str) -> int:
    """Return a checksum of the group's filter on a topic, or NO_FILTER. It is never UNKNOWN_FILTER."""
    # `group_options` imports this module, through `departure`.
    tags, where = next(((each.tags, each.where) for each in group.options if each.topic == topic), ("", ""))
    if not tags and not where:
        return NO_FILTER
    return _FIRST_CHECKSUM + zlib.crc32(f"{tags}\0{where}".encode())


def under_filter(cursor: CursorState, group: GroupState) -> CursorState:
    """Return the cursor with the id of the group's current filter.

    If the filter has changed, every offset below the cursor counts as unhandled, because the current filter cannot tell
    which offsets the earlier filter skipped.
    """
    current = filter_id(group, cursor.topic)
    if cursor.filter_id == current:
        return cursor
    return replace(cursor, filter_id=current, unhandled=added((), [(0, cursor.next_offset)]), reruns=())


def contains(ranges: Ranges, offset: int) -> bool:
    """Return whether an offset lies in one of the ranges."""
    following = bisect_right(ranges, offset, key=lambda each: each[0])
    return following > 0 and offset < ranges[following - 1][1]


def merged(ranges: Iterable[tuple[int, int]]) -> Ranges:
    """Return the union of ranges."""
    firsts: list[int] = []
    ends: list[int] = []
    for first, end in sorted(ranges):
        if ends and first <= ends[-1]:
            ends[-1] = max(ends[-1], end)
        elif first < end:
            firsts.append(first)
            ends.append(end)
    return tuple(zip(firsts, ends, strict=True))


def added(ranges: Ranges, more: Iterable[tuple[int, int]]) -> Ranges:
    """Return the union of ranges, as at most RANGES_MAX."""
    union = merged((*ranges, *more))
    excess = len(union) - RANGES_MAX
    if excess <= 0:
        return union
    # Close the oldest gaps.
    first, _ = union[0]
    _, end = union[excess]
    return ((first, end), *union[excess + 1 :])


def spans_of(first_offset: int, members: int) -> list[tuple[int, int]]:
    """Return the ranges of a bit set whose bit 0 is `first_offset`."""
    return [(first_offset + first, first_offset + first + count) for first, count in bits.spans(members)]


def after_reset(ranges: Ranges, watermark: int, offset: int) -> Ranges:
    """Return the ranges once a group has been moved from its ack watermark to an offset."""
    return tuple([(first, min(end, offset)) for first, end in added(ranges, [(watermark, offset)]) if first < offset])


def reached_offset(cursor: CursorState, end_offset: int) -> int:
    """Return the offset from which the group has never got a message. `end_offset` is the end of the queue."""
    # If it is unknown how far the group has ever read, any offset of the queue may have been delivered.
    is_unknown = cursor.offsets is not None or (cursor.reset_ms and cursor.reached_offset is None)
    return end_offset if is_unknown else max(cursor.next_offset, cursor.reached_offset or 0)


def with_skipped(cursor: CursorState, offset: int, end_offset: int) -> CursorState:
    """Record the offsets that a reset to `offset` certainly skips. `end_offset` is the end of the queue."""
    reached = reached_offset(cursor, end_offset)
    # At the limit, drop the oldest range. Merging two ranges would mark the offsets between them as skipped.
    newest = cursor.skipped[-(RANGES_MAX - 1) :]
    skipped = after_reset(newest, reached, offset)
    return replace(cursor, skipped=skipped, reached_offset=reached, followed_until=min(cursor.followed_until, offset))
