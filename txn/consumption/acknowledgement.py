"""Consumer commands on leases: acknowledge, negative-acknowledge, extend and release.

A command names the token of its lease, and can act only on messages that are still leased under that token. So a
consumer whose lease has ended cannot disturb the message's next delivery. Repeating an acknowledgement succeeds,
unless its messages were purged.

A range is accepted or rejected as a whole, except that a release gives back whatever part of the range the token still
holds.
"""

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from tallymq.txn.consumption import key_lock
from tallymq.txn.consumption.group import on_topic, present
from tallymq.txn.consumption.in_flight import cut_out, delete_range, overlapping, put_range, spanning, within
from tallymq.txn.consumption.retry import LEASE_ENDED, refund, retry_or_dead_letter
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import Acknowledge, Extend, LeasedRange, NegativeAcknowledge, Release
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import RangesDone, Rejection
from tallymq.txn.model.state import CursorState, DeadState, GroupState, InFlightRange, QueueState


@dataclass(frozen=True, slots=True)
class _Held:
    """Messages that a token still holds: bits `touched` of the in-flight range that ends at `last_offset`."""

    last_offset: int
    in_flight: InFlightRange
    touched: int


_Change = Callable[[GroupState, bytes, CursorState, _Held], CursorState]


def acknowledge(draft: Draft, command: Acknowledge) -> RangesDone | Rejection:
    """Acknowledge leased messages."""

    def change(group: GroupState, cursor_id: bytes, cursor: CursorState, held: _Held) -> CursorState:
        delete_range(draft, cursor_id, held.last_offset, held.in_flight)
        put_range(draft, cursor_id, bits.unpack(held.in_flight.outstanding) ^ held.touched, held.in_flight)
        cursor = replace(cursor, leased=cursor.leased - held.touched.bit_count())
        if cursor.ordered_by_key:
            cursor = key_lock.done(draft, cursor_id, cursor, held.in_flight.first_offset, held.touched)
        return cursor

    return _change_ranges(draft, command.group, command.ranges, change)


def negative_acknowledge(draft: Draft, command: NegativeAcknowledge) -> RangesDone | Rejection:
    """Schedule leased messages for redelivery, or dead-letter them on request or after their last attempt."""
    due_ms = draft.stamped_ms + command.delay_ms if command.delay_ms else 0

    def change(group: GroupState, cursor_id: bytes, cursor: CursorState, held: _Held) -> CursorState:
        cut_out(draft, cursor_id, held.last_offset, held.in_flight, held.touched)
        return retry_or_dead_letter(
            draft,
            group,
            cursor_id,
            cursor,
            replace(held.in_flight, suspect=False),
            held.touched,
            due_ms=due_ms,
            reason=command.reason or LEASE_ENDED,
            dead_letter=command.dead_letter,
        )

    return _change_ranges(draft, command.group, command.ranges, change)


def extend(draft: Draft, command: Extend) -> RangesDone | Rejection:
    """Make leases end `lease_ms` from now, which may also shorten them."""

    def change(group: GroupState, cursor_id: bytes, cursor: CursorState, held: _Held) -> CursorState:
        cut_out(draft, cursor_id, held.last_offset, held.in_flight, held.touched)
        due_ms = draft.stamped_ms + (command.lease_ms or on_topic(group, cursor.topic).lease_ms)
        refund_expired = held.in_flight.refund_expired and not command.begin_attempt
        put_range(draft, cursor_id, held.touched, replace(held.in_flight, due_ms=due_ms, refund_expired=refund_expired))
        return cursor

    return _change_ranges(draft, command.group, command.ranges, change)


def release(draft: Draft, command: Release) -> RangesDone | Rejection:
    """Give unhandled messages back to the queue: refund the attempt and make them due at once, or after a delay.

    The release or failure of an earlier message may already have revoked later messages of the same key from the lease.
    The rest of the range is still released.
    """

    def change(group: GroupState, cursor_id: bytes, cursor: CursorState, held: _Held) -> CursorState:
        cut_out(draft, cursor_id, held.last_offset, held.in_flight, held.touched)
        # A handler that postpones its message has run without crashing the consumer.
        in_flight = replace(held.in_flight, suspect=False) if command.delay_ms else held.in_flight
        return refund(draft, cursor_id, cursor, in_flight, held.touched, command.delay_ms)

    return _change_ranges(draft, command.group, command.ranges, change, partly=True)


def _change_ranges(
    draft: Draft, name: str, ranges: tuple[LeasedRange, ...], change: _Change, *, partly: bool = False
) -> RangesDone | Rejection:
    group = present(draft, name)
    if isinstance(group, Rejection):
        return Rejection.UNKNOWN_GROUP
    return RangesDone(tuple([_change_range(draft, group, leased, change, partly) for leased in ranges]))


def _change_range(
    draft: Draft, group: GroupState, leased: LeasedRange, change: _Change, partly: bool
) -> Rejection | None:
    queue = draft.get(keys.queue_key(leased.topic, leased.queue), QueueState)
    if queue is None or queue.dropping:
        return Rejection.UNKNOWN_QUEUE
    cursor_id = keys.cursor_id_of(queue.topic_id, leased.queue, group.number)
    cursor = draft.get(keys.cursor_key(cursor_id), CursorState)
    if cursor is None or not _was_leased(cursor, leased):
        return Rejection.LEASE_LOST
    held = _held_parts(draft, cursor_id, cursor, leased, partly)
    if held is None:
        return Rejection.LEASE_LOST
    if not held and queue.purges is not None and leased.first_offset < queue.purges.end_offset:
        # This looks like a repeated acknowledgement, but a purge may have removed the messages instead.
        return Rejection.LEASE_LOST
    # Go from the highest offset down, because a failed message revokes later messages of its key from their ranges.
    for part in reversed(held):
        cursor = change(group, cursor_id, cursor, part)
    if held:
        draft.put(keys.cursor_key(cursor_id), cursor)
    return None


def _was_leased(cursor: CursorState, leased: LeasedRange) -> bool:
    """Return whether the token was issued since the group's last reset, and the range lies below the cursor."""
    return (
        cursor.lease_at_reset < leased.lease <= cursor.lease_last
        and leased.count >= 1
        and leased.first_offset + leased.count <= cursor.next_offset
    )


def _held_parts(
    draft: Draft, cursor_id: bytes, cursor: CursorState, leased: LeasedRange, partly: bool
) -> list[_Held] | None:
    """Return the parts of the range that the token holds, or None if the lease is lost.

    The lease is lost if any offset of the range is waiting, is a dead letter, or belongs to another lease. Offsets that
    are already acknowledged are ignored. With `partly`, the lease is lost only if the token also holds no part of the
    range.
    """
    start = leased.first_offset
    end = leased.first_offset + leased.count
    held: list[_Held] = []
    is_lost = False
    for last_offset, in_flight in overlapping(draft, cursor_id, start, end):
        touched = within(in_flight, start, end)
        if touched == 0:
            continue
        if in_flight.lease == leased.lease:
            held.append(_Held(last_offset, in_flight, touched))
        elif partly:
            is_lost = True
        else:
            return None
    if partly and held:
        return held
    if is_lost or (cursor.dead_letters and _any_dead(draft, cursor_id, start, end)):
        return None
    return held


def _any_dead(draft: Draft, cursor_id: bytes, start: int, end: int) -> bool:
    """Return whether any offset in [start, end) is a dead letter, which can no longer be acknowledged."""
    for _, dead in spanning(draft, keys.dead_key(cursor_id, start), end, DeadState):
        low = max(start - dead.first_offset, 0)
        high = end - dead.first_offset
        if bits.unpack(dead.outstanding) & bits.full(high) & ~bits.full(low):
            return True
    return False
