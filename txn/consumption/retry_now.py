"""An operator ends the wait of retrying and postponed messages.

Only their due time changes. So they keep their attempts and key locks, and take turns like any other due message.

The scan goes by offset, not by due time. Otherwise a message that fails again during a long scan would be retried
again, and could lose all its attempts.
"""

from msgspec.structs import replace

from tallymq.txn.consumption.group import find_cursor
from tallymq.txn.consumption.in_flight import cut_out, put_range, within
from tallymq.txn.model import keys
from tallymq.txn.model.commands import RetryNow
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Rejection, Retried
from tallymq.txn.model.state import InFlightRange


def retry_now(draft: Draft, command: RetryNow) -> Retried | Rejection:
    """Make the waiting messages among some offsets due."""
    found = find_cursor(draft, command.group, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    _, _, cursor_id, cursor = found
    # While a reset clears the cursor, its ranges are stale.
    if cursor is None or cursor.clearing_from:
        return Retried(count=0, next_offset=command.end_offset)
    start = keys.in_flight_key(cursor_id, command.first_offset)
    limit = max(command.limit, 1)
    page = draft.range(start, keys.offsets_end(start), limit, InFlightRange)
    count = 0
    for key, in_flight in page:
        chosen = within(in_flight, command.first_offset, command.end_offset)
        if chosen and is_due_later(in_flight, draft.stamped_ms):
            cut_out(draft, cursor_id, keys.offset_in(key), in_flight, chosen)
            put_range(draft, cursor_id, chosen, replace(in_flight, due_ms=draft.stamped_ms))
            count += chosen.bit_count()
    if count:
        draft.grew(command.topic, command.queue, command.group)
    if len(page) < limit:
        return Retried(count, command.end_offset)
    last_key, _ = page[-1]
    return Retried(count, min(keys.offset_in(last_key) + 1, command.end_offset))


def is_due_later(in_flight: InFlightRange, now_ms: int) -> bool:
    """Return whether a range waits for a time that has not come."""
    return in_flight.lease == 0 and in_flight.due_ms > now_ms
