"""Key locks: on a key-ordered queue, a group receives the messages of each key in sequence.

For each group and key, the unfinished messages below the group's cursor form a *lock queue*. The first message holds
the key's lock, and only that message can be leased or wait for a retry. As an exception, the lease for its first
attempt may also include the next messages of the key. All other messages of the key are blocked until the messages
ahead of them are acknowledged or become dead letters. So a message that is being retried keeps the lock.

When a message fails, the later messages of its key are revoked from the lease, as if they had never been delivered.
Other keys are unaffected.

Blocked messages are stored as in-flight ranges with no lease and no due time, so the ack watermark accounts for them.
`CursorState.behind` counts them.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from tallymq.txn.consumption import growth
from tallymq.txn.consumption.in_flight import (
    cut_out,
    delete_range,
    entries_at,
    has_in_flight,
    in_spans,
    overlapping,
    put_range,
)
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import MARK, WAITS_FOR_KEY, CursorState, InFlightRange, Mark, QueueState

_CHUNK = 16
"""How many keys of a lock queue one range read fetches when the number needed is unknown."""

SCANNED_MAX = 1_024
"""The most messages that one Lease command scans. If too few can be leased, the group is woken to continue."""


def first_token(stamped_ms: int) -> int:
    """Return the initial `lease_last` of a cursor on a key-ordered queue, or of a recreated group or queue.

    It derives from the time, so tokens keep increasing even if the topic or the whole cluster is recreated. That
    matters because consumers store each key's last fencing token in their databases. It assumes fewer than 65,536
    leased messages per millisecond.
    """
    return stamped_ms << 16


def scan(
    draft: Draft,
    cursor_id: bytes,
    cursor: CursorState,
    start: int,
    offsets: int,
    records_max: int,
    key_records_max: int,
) -> tuple[int, list[tuple[int, int]]]:
    """Scan messages until `records_max` of them can be leased. This changes nothing.

    `offsets` is the bit set of the messages to scan, in which bit 0 stands for offset `start`.

    Return the bits of the leasable messages (at most `key_records_max` for each unlocked key), and (offset, key hash)
    for every message scanned.
    """
    scanned: list[tuple[int, int]] = []
    leasable = 0
    leasable_count = 0
    if not offsets or records_max <= 0:
        return leasable, scanned
    # How many more messages of each key may be leased.
    left: dict[int, int] = {}
    # Only an in-flight message holds a lock, so a group without any saves a range read for each key.
    has_locks = has_in_flight(cursor)
    for offset, key_hash in key_hashes_at(draft, cursor_id[keys.QUEUE_ID], start, offsets):
        if key_hash not in left:
            is_busy = has_locks and _lock_holder(draft, cursor_id, key_hash) is not None
            left[key_hash] = 0 if is_busy else key_records_max
        if left[key_hash]:
            left[key_hash] -= 1
            leasable |= 1 << (offset - start)
            leasable_count += 1
        scanned.append((offset, key_hash))
        if leasable_count == records_max:
            break
    return leasable, scanned


def queue_up(
    draft: Draft,
    cursor_id: bytes,
    cursor: CursorState,
    scanned: list[tuple[int, int]],
    leased: InFlightRange,
    offsets: int,
    taken: int,
) -> CursorState:
    """Add scanned messages to their lock queues, and move the cursor past them.

    The messages in `taken` are stored as leased, and the other scanned messages in `offsets` as blocked.

    Each span of consecutive offsets becomes its own range, because ranges must not overlap.
    """
    if not scanned:
        return cursor
    last_offset, _ = scanned[-1]
    end = last_offset + 1
    for offset, key_hash in scanned:
        draft.put(keys.lock_key(cursor_id, key_hash, offset), MARK)
    scanned_bits = offsets & bits.full(end - leased.first_offset)
    behind = scanned_bits ^ taken
    for in_flight, members in (*in_spans(leased, taken), *in_spans(_as_blocked(leased), behind)):
        put_range(draft, cursor_id, members, in_flight)
    return replace(cursor, next_offset=end, behind=cursor.behind + behind.bit_count())


def _as_blocked(in_flight: InFlightRange) -> InFlightRange:
    """Return the range in its blocked state."""
    return replace(in_flight, attempt=0, lease=0, due_ms=WAITS_FOR_KEY, consumer=0, refund_expired=False)


def following(draft: Draft, cursor_id: bytes, offset: int, count: int) -> list[tuple[int, int]]:
    """Return at most `count` messages that follow `offset` in its key's lock queue, as (first offset, count) spans."""
    ((_, key_hash),) = key_hashes_at(draft, cursor_id[keys.QUEUE_ID], first_offset=offset, outstanding=1)
    start = keys.lock_key(cursor_id, key_hash, offset + 1)
    found: list[tuple[int, int]] = []
    for key, _ in draft.range(start, keys.offsets_end(start), count, Mark):
        follower = keys.offset_in(key)
        if found:
            span_start, span_length = found[-1]
            if follower == span_start + span_length:
                found[-1] = (span_start, span_length + 1)
                continue
        found.append((follower, 1))
    return found


def reblock(
    draft: Draft, cursor_id: bytes, cursor: CursorState, in_flight: InFlightRange, outstanding: int
) -> tuple[CursorState, int]:
    """Return the bits of the failed messages that hold a key lock, and block the other failed messages again.

    The caller has already cut the failed messages, `outstanding`, out of their range. Every leased message that follows
    a failed message of the same key is revoked and blocked too.
    """
    # The lowest failed offset of each key.
    first_failed: dict[int, int] = {}
    for offset, key_hash in key_hashes_at(draft, cursor_id[keys.QUEUE_ID], in_flight.first_offset, outstanding):
        first_failed.setdefault(key_hash, offset)
    holders = 0
    for key_hash, offset in first_failed.items():
        # An earlier message of the key may still be leased, and then keeps the lock.
        if _lock_holder(draft, cursor_id, key_hash) == offset:
            holders |= 1 << (offset - in_flight.first_offset)
        start = keys.lock_key(cursor_id, key_hash, offset + 1)
        cursor = _revoke(draft, cursor_id, cursor, start, failed=in_flight, outstanding=outstanding)
    others = outstanding ^ holders
    for part, members in in_spans(_as_blocked(in_flight), others):
        put_range(draft, cursor_id, members, part)
    count = others.bit_count()
    return replace(cursor, leased=cursor.leased - count, behind=cursor.behind + count), holders


def _revoke(
    draft: Draft, cursor_id: bytes, cursor: CursorState, start: bytes, failed: InFlightRange, outstanding: int
) -> CursorState:
    """Revoke a key's leased messages, from lock queue key `start` on.

    The failed messages, `outstanding`, are skipped.
    """
    for last_offset, in_flight, members in _leased_behind(draft, cursor_id, start, failed, outstanding):
        delete_range(draft, cursor_id, last_offset, in_flight)
        left = bits.unpack(in_flight.outstanding)
        behind = replace(_as_blocked(in_flight), suspect=failed.suspect)
        # Ranges must not overlap, so the messages that stay leased are split around each revoked one.
        for number in bits.numbers(members):
            if below := left & bits.full(number):
                put_range(draft, cursor_id, below, in_flight)
            put_range(draft, cursor_id, 1 << number, behind)
            left &= ~bits.full(number + 1)
        put_range(draft, cursor_id, left, in_flight)
        count = members.bit_count()
        cursor = replace(cursor, leased=cursor.leased - count, behind=cursor.behind + count)
    return cursor


def _leased_behind(
    draft: Draft, cursor_id: bytes, start: bytes, failed: InFlightRange, outstanding: int
) -> Iterator[tuple[int, InFlightRange, int]]:
    """Yield what `_revoke` takes back: the last offset, state and affected bits of each range."""
    until = keys.offsets_end(start)
    # The range whose revoked bits `members` collects. No offset is below -1, so the first message looks its range up.
    last_offset = -1
    in_flight = failed
    members = 0
    while True:
        waiters = draft.range(start, until, _CHUNK, Mark)
        for key, _ in waiters:
            offset = keys.offset_in(key)
            has_failed = (outstanding >> (offset - failed.first_offset)) & 1
            if has_failed:
                # It is in no range now, and `reblock` stores it.
                continue
            if offset > last_offset:
                if members:
                    yield last_offset, in_flight, members
                last_offset, in_flight = next(overlapping(draft, cursor_id, offset, offset + 1))
                members = 0
            # The leased messages of a key are at the front of its lock queue, so none follows a blocked one.
            if in_flight.lease == 0:
                return
            members |= 1 << (offset - in_flight.first_offset)
        if len(waiters) < _CHUNK:
            break
        last_key, _ = waiters[-1]
        start = last_key + b"\0"
    if members:
        yield last_offset, in_flight, members


def done(draft: Draft, cursor_id: bytes, cursor: CursorState, first_offset: int, outstanding: int) -> CursorState:
    """Pass the key locks of acknowledged or dead-lettered messages on to the next message of each key."""
    cursor = pass_on(draft, cursor_id, cursor, unlock(draft, cursor_id, first_offset, outstanding))
    queue = draft.get(keys.queue_key(cursor.topic, keys.queue_number_of(cursor_id)), QueueState)
    if queue is not None and queue.split is not None:
        # A queue that has taken keys over from this one waits until the group has finished their messages here.
        growth.wake_descendants(draft, cursor_id, cursor, queue, first_offset)
    return cursor


def unlock(draft: Draft, cursor_id: bytes, first_offset: int, outstanding: int) -> dict[int, None]:
    """Remove messages from their lock queues, and return their key hashes in order, for `pass_on`.

    The result is a dict that serves as an ordered set.
    """
    freed: dict[int, None] = {}
    for offset, key_hash in key_hashes_at(draft, cursor_id[keys.QUEUE_ID], first_offset, outstanding):
        draft.delete(keys.lock_key(cursor_id, key_hash, offset))
        freed[key_hash] = None
    return freed


def pass_on(draft: Draft, cursor_id: bytes, cursor: CursorState, key_hashes: Iterable[int]) -> CursorState:
    """Give the lock of each of these keys to the first message in its lock queue."""
    if not cursor.behind:
        # No message is blocked, which saves a range read for each key.
        return cursor
    for key_hash in key_hashes:
        first = _lock_holder(draft, cursor_id, key_hash)
        if first is not None:
            cursor = _grant_lock(draft, cursor_id, cursor, first)
    return cursor


def _grant_lock(draft: Draft, cursor_id: bytes, cursor: CursorState, offset: int) -> CursorState:
    """Make the first message of a lock queue due at once, and wake the group."""
    last_offset, in_flight = next(overlapping(draft, cursor_id, offset, offset + 1))
    if in_flight.lease:
        # The message is already leased, together with the earlier messages of its key.
        return cursor
    assert in_flight.due_ms == WAITS_FOR_KEY, "a blocked message has no due time"
    cut_out(draft, cursor_id, last_offset, in_flight, 1 << (offset - in_flight.first_offset))
    due = replace(in_flight, first_offset=offset, due_ms=draft.stamped_ms)
    put_range(draft, cursor_id, outstanding=1, in_flight=due)
    draft.grew(cursor.topic, keys.queue_number_of(cursor_id), cursor.group)
    return replace(cursor, behind=cursor.behind - 1, waiting=cursor.waiting + 1)


def _lock_holder(draft: Draft, cursor_id: bytes, key_hash: int) -> int | None:
    """Return the offset of the message that holds a key's lock, or None if the key is unlocked."""
    start = keys.lock_key(cursor_id, key_hash, offset=0)
    found = draft.range(start, keys.offsets_end(start), 1, Mark)
    if not found:
        return None
    first_key, _ = found[0]
    return keys.offset_in(first_key)


def key_hashes_at(draft: Draft, queue_id: bytes, first_offset: int, outstanding: int) -> Iterator[tuple[int, int]]:
    """Yield (offset, key hash) for each bit of a non-empty set whose bit 0 is `first_offset`."""
    entries = entries_at(draft, queue_id, first_offset + bits.first(outstanding))
    entry = next(entries)
    for number in bits.numbers(outstanding):
        offset = first_offset + number
        while entry.first_offset + entry.count <= offset:
            entry = next(entries)
        yield offset, keys.packed_number(entry.key_hashes, offset - entry.first_offset)
