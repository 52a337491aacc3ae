"""The time before which a group has passed over messages of a key-ordered queue, and left no trace in its inbox.

Such a message can return by itself: as a copy, or from a cluster that has not seen the group pass it. It has no inbox
row, so it would be applied after later messages of its key. Each delivery therefore carries the *skip horizon*. An
inbox stores it, and refuses a returning message that is older and has no row.

The horizon rises with a reset or a start that skips, a purge, and a change of the filter. An inbox records its dead
letters one by one. So they raise the horizon only if such a record may be missing.
"""

from msgspec.structs import replace

from tallymq.txn.consumption import unhandled
from tallymq.txn.consumption.failover import epoch_ms
from tallymq.txn.consumption.in_flight import entries_at
from tallymq.txn.model import keys
from tallymq.txn.model.commands import FilteredLease, Lease
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import LeasedSpan
from tallymq.txn.model.state import CursorState, GroupState, QueueState
from tallymq.txn.model.types import SKIP_HORIZONS_VERSION

UNRECORDED = " (not recorded in the inbox)"
"""Ends the reason of a dead letter if its consumer could not store its dead-letter rows."""
REPLY_MS_MAX = 10_000
"""A shipper dates a message when the broker has replied, which is up to this long after it became visible."""


def raised(draft: Draft, cursor_id: bytes, cursor: CursorState, end_offset: int) -> CursorState:
    """Return the cursor with a horizon that covers the offsets below `end_offset`."""
    if not cursor.ordered_by_key or draft.machine_version() < SKIP_HORIZONS_VERSION:
        return cursor
    if cursor.skip_horizon_ms is None:
        # Stored data: a cursor from before the horizons, whose consumers have recorded no dead letters either.
        passed = [end for _, end in (*cursor.unhandled, *cursor.skipped)]
        end_offset = max(end_offset, *passed, cursor.next_offset if cursor.dead_letters else 0)
    time_ms = _time_before(draft, cursor_id, cursor, end_offset) if end_offset else 0
    return replace(cursor, skip_horizon_ms=max(cursor.skip_horizon_ms or 0, time_ms))


def before_lease(draft: Draft, command: Lease, cursor_id: bytes, cursor: CursorState, group: GroupState) -> CursorState:
    """Return a key-ordered cursor with its horizon. Call this before the cursor takes the group's current filter."""
    was_filtered = cursor.filter_id not in (unhandled.NO_FILTER, unhandled.UNKNOWN_FILTER)
    # A cursor that has followed another site keeps its old filter id. That site has its own horizon.
    has_read_here = cursor.next_offset > cursor.followed_until
    # A consumer without a filter gets every message at once. The group loses its filter only later.
    is_unfiltered = type(command) is FilteredLease and command.skips_nothing
    has_changed = is_unfiltered or cursor.filter_id != unhandled.filter_id(group, cursor.topic)
    if was_filtered and has_read_here and has_changed:
        return raised(draft, cursor_id, cursor, cursor.next_offset)
    return raised(draft, cursor_id, cursor, 0) if cursor.skip_horizon_ms is None else cursor


def mark(draft: Draft, spans: list[LeasedSpan], horizon_ms: int) -> list[LeasedSpan]:
    """Return the spans with a horizon, and with the epoch, which tells whether the horizon is older than a restore."""
    epoch = epoch_ms(draft)
    return [replace(span, skip_horizon_ms=horizon_ms, epoch_ms=epoch) for span in spans]


def _time_before(draft: Draft, cursor_id: bytes, cursor: CursorState, end_offset: int) -> int:
    """Return the latest time that a copy of a message below `end_offset` can have, or 0 if that is unknown."""
    queue = draft.get(keys.queue_key(cursor.topic, keys.queue_number_of(cursor_id)), QueueState)
    if queue is None:
        return 0
    if end_offset > queue.first_offset:
        visible_ms = next(entries_at(draft, cursor_id[keys.QUEUE_ID], end_offset - 1)).visible_ms
    else:
        visible_ms = queue.trimmed_ms
    if not visible_ms or visible_ms < epoch_ms(draft):
        # The messages that followed before a restore may be lost, and then the group has not passed over them.
        return visible_ms
    return min(visible_ms + REPLY_MS_MAX, draft.stamped_ms)
