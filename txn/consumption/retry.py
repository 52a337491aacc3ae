"""Leases that end without an acknowledgement.

A failed message waits for its next attempt, or becomes a dead letter if it has had its last attempt.

A message gets its attempt back, and is due at once, if the consumer released it or if its lease expired with
`refund_expired`. After such an expiry the message also becomes a *suspect*, because any message of the lease may have
crashed the consumer. A suspect is leased alone until it is acknowledged, postponed or fails explicitly.

A *postponed* message gets its attempt back too, but waits like a failed one, and keeps its key lock meanwhile.
"""

from msgspec.structs import replace

from tallymq.txn.consumption import key_lock, skip_horizon
from tallymq.txn.consumption.group import backoff_ms, on_topic
from tallymq.txn.consumption.in_flight import entries_at, in_spans, put_range, trimmed
from tallymq.txn.messages import usage
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import CursorState, DeadState, GroupState, InFlightRange

LEASE_ENDED = "lease ended"
"""The reason stored with a dead letter if its last consumer gave none."""
RETRY_REASON_CHARACTERS_MAX = 200
"""How many characters of the failure's reason are stored with a message that waits for a retry."""
REFUND_DUE_MS = 1
"""One due time for all refunded messages, so they are redelivered in offset order whenever they were refunded."""


def retry_or_dead_letter(
    draft: Draft,
    group: GroupState,
    cursor_id: bytes,
    cursor: CursorState,
    in_flight: InFlightRange,
    outstanding: int,
    *,
    due_ms: int,
    reason: str,
    dead_letter: bool,
) -> CursorState:
    """Retry or dead-letter failed messages, already cut out of their range. `due_ms` 0 means the group's backoff."""
    group = on_topic(group, cursor.topic)
    parts = [(in_flight, outstanding)]
    if cursor.multi_per_key and not dead_letter:
        cursor, outstanding, parts = _reblock(draft, cursor_id, cursor, in_flight, outstanding)
        if outstanding == 0:
            return cursor
    count = outstanding.bit_count()
    cursor = replace(cursor, leased=cursor.leased - count)
    if dead_letter or in_flight.attempt >= group.attempts_max:
        for part, members in parts:
            store_dead_letters(draft, cursor_id, part, members, reason)
        cursor = replace(cursor, dead_letters=cursor.dead_letters + count)
        if reason.endswith(skip_horizon.UNRECORDED):
            cursor = skip_horizon.raised(draft, cursor_id, cursor, in_flight.first_offset + outstanding.bit_length())
        if cursor.ordered_by_key:
            cursor = key_lock.done(draft, cursor_id, cursor, in_flight.first_offset, outstanding)
        return cursor
    due_ms = due_ms or draft.stamped_ms + backoff_ms(group, in_flight.attempt)
    for part, members in parts:
        failed = replace(part, reason=reason[:RETRY_REASON_CHARACTERS_MAX])
        put_range(draft, cursor_id, members, replace(failed, lease=0, consumer=0, due_ms=due_ms, refund_expired=False))
    if due_ms <= draft.stamped_ms:
        draft.grew(cursor.topic, keys.queue_number_of(cursor_id), cursor.group)
    return replace(cursor, waiting=cursor.waiting + count)


def refund(
    draft: Draft, cursor_id: bytes, cursor: CursorState, in_flight: InFlightRange, outstanding: int, delay_ms: int = 0
) -> CursorState:
    """Make leased messages, already cut out of their range, due after `delay_ms` with their previous attempt count."""
    parts = [(in_flight, outstanding)]
    if cursor.multi_per_key:
        cursor, outstanding, parts = _reblock(draft, cursor_id, cursor, in_flight, outstanding)
    for part, members in parts:
        due = replace(part, attempt=part.attempt - 1, lease=0, consumer=0, due_ms=REFUND_DUE_MS, refund_expired=False)
        if delay_ms:
            due = replace(due, due_ms=draft.stamped_ms + delay_ms, is_postponed=True)
        put_range(draft, cursor_id, members, due)
    if not delay_ms:
        draft.grew(cursor.topic, keys.queue_number_of(cursor_id), cursor.group)
    count = outstanding.bit_count()
    return replace(cursor, leased=cursor.leased - count, waiting=cursor.waiting + count)


def _reblock(
    draft: Draft, cursor_id: bytes, cursor: CursorState, in_flight: InFlightRange, outstanding: int
) -> tuple[CursorState, int, list[tuple[InFlightRange, int]]]:
    """Block failed messages behind their keys' lock holders. Return the holders' bits and the ranges they form."""
    cursor, holders = key_lock.reblock(draft, cursor_id, cursor, in_flight, outstanding)
    if holders == outstanding:
        return cursor, holders, [(in_flight, holders)]
    # The blocked messages lie between the lock holders, and ranges must not overlap.
    return cursor, holders, list(in_spans(in_flight, holders))


def store_dead_letters(draft: Draft, cursor_id: bytes, in_flight: InFlightRange, outstanding: int, reason: str) -> None:
    """Store messages as dead letters, by reference."""
    first_offset, last_offset, outstanding = trimmed(in_flight.first_offset, outstanding)
    for entry in entries_at(draft, cursor_id[keys.QUEUE_ID], first_offset):
        if entry.first_offset > last_offset:
            break
        low = max(entry.first_offset - first_offset, 0)
        high = entry.first_offset + entry.count - first_offset
        in_entry = outstanding & bits.full(high) & ~bits.full(low)
        if in_entry == 0:
            continue
        dead_first, dead_last, in_entry = trimmed(first_offset, in_entry)
        kept = replace(entry, key_hashes=b"") if entry.key_hashes else entry
        dead = DeadState(dead_first, bits.pack(in_entry), in_flight.attempt, reason, draft.stamped_ms, kept)
        usage.put(draft, keys.dead_key(cursor_id, dead_last), None, dead)
        draft.need_body(entry.source.reference.index)
