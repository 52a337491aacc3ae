"""Finds the groups that have dead letters, and selects a page of those on one queue."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence

from tallymq.txn.consumption.dead_letter import record_at
from tallymq.txn.consumption.group import present
from tallymq.txn.model import bits, keys
from tallymq.txn.model.answers import DeadLetterInfo, GroupPosition, QueueInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import DeadState
from tallymq.txn.model.types import Reference, Struct, View
from tallymq.txn.queries.lookup import dead_letter_cursors, position_of

SCANNED_MAX = 2_048
"""Stored values read per page. If few of them match, the page is short or empty."""
BATCH_BYTES_MAX = 8 << 20
"""A page ends before its batches, which the caller may have to read, exceed this."""
_CHUNK = 64


class Criteria(Struct, frozen=True):
    """Which dead letters match; a default matches all. `reason` is any part of theirs.

    Those that died again after the redrive `redrive_id` requeued them never match, nor do those whose reason begins
    with one of `excluded_reasons`.
    """

    positions: Mapping[bytes, Sequence[int]] | None = None
    """The wanted ids, as `by_frame` returns them."""
    reason: str = ""
    until_ms: int = 0
    redrive_id: int = 0
    excluded_reasons: tuple[str, ...] = ()
    ignore_case: bool = False
    """If it is set, `reason` must be casefolded."""


def by_frame(message_ids: Iterable[bytes]) -> dict[bytes, list[int]]:
    """Return the sorted positions of messages by frame, so that a scan costs the same however many it looks for."""
    found: dict[bytes, list[int]] = {}
    for each in sorted(set(message_ids), key=keys.position_in_frame):
        found.setdefault(each[keys.MESSAGE_FRAME], []).append(keys.position_in_frame(each))
    return found


def select(
    view: View, group: str, queue: QueueInfo, criteria: Criteria, start: int, end: int, limit: int
) -> tuple[list[DeadLetterInfo], int]:
    """Return at most `limit` matching dead letters at offsets [start, end), and the offset to continue from."""
    found: list[DeadLetterInfo] = []
    batches: set[Reference] = set()
    size = 0
    for scanned, dead in enumerate(_states(view, group, queue, start)):
        if dead.first_offset >= end or scanned == SCANNED_MAX:
            return found, min(dead.first_offset, end)
        for letter in _matching(queue, dead, criteria, start):
            size += 0 if letter.reference in batches else letter.reference.length
            if letter.offset >= end or len(found) == limit or (found and size > BATCH_BYTES_MAX):
                return found, min(letter.offset, end)
            batches.add(letter.reference)
            found.append(letter)
    return found, end


def positions(view: View, after: bytes, limit: int) -> tuple[list[GroupPosition], bytes | None]:
    """Return at most `limit` positions that have dead letters, after key `after` (b"": from the first).

    Also return the key to resume after, or None at the end.
    """
    cursors, resume = dead_letter_cursors(view, after, limit)
    return [position_of(*each) for each in cursors], resume


def stored(view: View, position: GroupPosition, start: int, limit: int) -> list[DeadState]:
    """Return at most `limit` stored values that have dead letters at offset `start` or later."""
    draft = reading(view)
    state = present(draft, position.group)
    if isinstance(state, Rejection):
        return []
    key = keys.dead_key(keys.cursor_id_of(position.topic_id, position.queue, state.number), start)
    return [dead for _, dead in draft.range(key, keys.offsets_end(key), limit, DeadState)]


def offsets_of(dead: DeadState) -> list[int]:
    """Return the offsets of a stored value's dead letters."""
    return [dead.first_offset + number for number in bits.numbers(bits.unpack(dead.outstanding))]


def _states(view: View, group: str, queue: QueueInfo, start: int) -> Iterator[DeadState]:
    position = GroupPosition(group, queue.topic, queue.topic_id, queue.queue)
    while page := stored(view, position, start, _CHUNK):
        yield from page
        start = offsets_of(page[-1])[-1] + 1


def _matching(queue: QueueInfo, dead: DeadState, criteria: Criteria, start: int) -> Iterator[DeadLetterInfo]:
    entry, source = dead.entry, dead.entry.source
    reason = dead.reason.casefold() if criteria.ignore_case else dead.reason
    if criteria.reason not in reason or 0 < criteria.until_ms < dead.time_ms:
        return
    if dead.reason.startswith(criteria.excluded_reasons):
        return
    # The retry of a message that was sent back belongs to no redrive.
    if entry.redrive is not None and 0 != entry.redrive.redrive_id == criteria.redrive_id:
        return
    passed = max(start - dead.first_offset, 0)
    letters = bits.unpack(dead.outstanding) >> passed << passed
    if criteria.positions:
        letters &= _bits_of(dead, criteria.positions.get(keys.half_part(source.instance, source.sequence), ()))
    for number in bits.numbers(letters):
        offset = dead.first_offset + number
        record = record_at(entry, offset)
        place = (source.reference, record, source.instance, source.sequence, source.first_position + record)
        yield DeadLetterInfo(queue.topic, queue.queue, offset, dead.attempts, dead.reason, dead.time_ms, *place)


def _bits_of(dead: DeadState, positions: Sequence[int]) -> int:
    """Return the bits that some messages of their frame would have among these dead letters. `positions` is sorted."""
    if not positions:
        return 0
    entry, source = dead.entry, dead.entry.source
    selected = bits.unpack(entry.selected) if entry.selected else bits.full(source.reference.count)
    last_offset = dead.first_offset + bits.unpack(dead.outstanding).bit_length() - 1
    # One frame may have a value for each of its messages, so look only at the positions within this one.
    begin = bisect_left(positions, source.first_position + record_at(entry, dead.first_offset))
    end = bisect_right(positions, source.first_position + record_at(entry, last_offset))
    found = 0
    for position in positions[begin:end]:
        record = position - source.first_position
        if selected >> record & 1:
            found |= 1 << (entry.first_offset + (selected & bits.full(record)).bit_count() - dead.first_offset)
    return found
