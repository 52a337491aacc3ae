"""Lists a group's open leases on a queue, with the consumer that each was given to."""

from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import LeasedRange
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import CursorState, InFlightRange
from tallymq.txn.model.types import View
from tallymq.txn.queries.lookup import cursor_id_of

PAGE_RANGES = 256


def page(
    view: View, group: str, topic: str, queue: int, offset: int
) -> tuple[list[tuple[int, LeasedRange]], int | None]:
    """Return (consumer, range) for some leased messages from `offset` on, and the next page's offset or None."""
    draft = reading(view)
    cursor_id = cursor_id_of(draft, group, topic, queue)
    cursor = None if cursor_id is None else draft.get(keys.cursor_key(cursor_id), CursorState)
    if cursor_id is None or cursor is None or not cursor.leased:
        return [], None
    start = keys.in_flight_key(cursor_id, offset)
    stored = draft.range(start, keys.offsets_end(start), PAGE_RANGES, InFlightRange)
    found = [
        (each.consumer, LeasedRange(topic, queue, each.lease, each.first_offset + first, count))
        for _, each in stored
        if each.lease
        for first, count in bits.spans(bits.unpack(each.outstanding))
    ]
    is_complete = len(stored) < PAGE_RANGES or sum(leased.count for _, leased in found) == cursor.leased
    return found, None if is_complete else keys.offset_in(stored[-1][0]) + 1
