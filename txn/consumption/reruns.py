"""The offsets that a group has had before a reset, so that their handlers may run for a second time.

An inbox skips those messages, unless its database has lost their rows. A handler then publishes its messages anew. The
next group may have passed over their first copies, or pruned their rows, so the copies must say how old those can be.

Offsets that the group may never have handled are left out: their handlers publish for the first time.
"""

from msgspec.structs import replace

from tallymq.txn.consumption import unhandled
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import LeasedSpan
from tallymq.txn.model.state import CursorState
from tallymq.txn.model.types import SKIP_HORIZONS_VERSION


def after_reset(draft: Draft, old: CursorState, offset: int) -> unhandled.Ranges:
    """Return a cursor's ranges once it has been moved to an offset."""
    if draft.machine_version() < SKIP_HORIZONS_VERSION:
        return ()
    starts = [0, *(end for _, end in old.unhandled)]
    ends = [*(first for first, _ in old.unhandled), old.next_offset]
    handled = [(max(start, offset), min(end, old.next_offset)) for start, end in zip(starts, ends, strict=True)]
    return unhandled.added(old.reruns, [(first, end) for first, end in handled if first < end])


def mark(cursor: CursorState, span: LeasedSpan) -> LeasedSpan:
    """Return the span, with a mark if it has such an offset. A span lies within one batch."""
    end_offset = span.first_offset + span.count
    is_rerun = any(first < end_offset and span.first_offset < end for first, end in cursor.reruns)
    return replace(span, is_rerun=True) if is_rerun else span
