"""Leasing: give messages of a queue to one consumer of a group for a limited time.

A message is leased to one consumer of a group at a time. Each lease has a token that is higher than every earlier token
of the group on that queue.

On a key-ordered queue, each key is also leased to one consumer at a time (`key_lock`), and a lease may hold several
messages of one key. The lease token then serves as the key's fencing token. On request, the lease also reserves the
tokens after its own, so that each message of a key has a higher one than its predecessor.

A *suspect* is a message that may have crashed a consumer (`retry`). A lease that holds a suspect holds nothing else.

Refunded messages are leased first. The other *due* messages, which are retries, postponed messages and those that have
just got their key's lock, take turns with the *new* messages at the cursor. Either kind can fill every lease for ever,
so a fixed order would starve the other. The kind that is second in a lease gets what the first leaves.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from tallymq.txn.consumption import failover, growth, key_lock, offsets, provisional, reruns, skip_horizon, unhandled
from tallymq.txn.consumption.group import on_topic, present
from tallymq.txn.consumption.group_options import is_paused
from tallymq.txn.consumption.in_flight import (
    SPAN_MAX,
    cut_out,
    delete_range,
    entries_at,
    overlapping,
    put_range,
    within,
)
from tallymq.txn.consumption.replay_epoch import by_epoch, with_kept_epochs
from tallymq.txn.consumption.retry import REFUND_DUE_MS
from tallymq.txn.consumption.skipping import Window, has_current_filter, window_for
from tallymq.txn.messages.queue import offset_at
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.metadata import versioning
from tallymq.txn.model import bits, jumps, keys
from tallymq.txn.model.commands import FilteredLease, JoinGroup, Lease
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Leased, LeasedSpan, Rejection
from tallymq.txn.model.state import CursorState, GroupState, InFlightRange, Mark, QueueEntry, QueueState
from tallymq.txn.model.types import TURNS_VERSION

RECORDS_MAX = SPAN_MAX
"""The most records in one lease. It bounds the bit set of an in-flight range, which is a group's largest value."""
KEY_RECORDS_MAX = 1_024
"""The most messages of one key in a lease, whatever the consumer asks for."""

MONOTONIC_TOKENS_VERSION = 8
"""From this state machine version on, lease tokens keep increasing when any queue is recreated."""

_CHUNK = 64
"""How many waiting ranges one read fetches. Each range has a message, so the lease's record limit bounds the reads."""


class ReadBudget:
    """How many more records and bytes a reader accepts. The first record always fits, whatever its size.

    `key_records` is the limit per key on a key-ordered queue.
    """

    def __init__(self, records_max: int, record_bytes_max: int, key_records_max: int = 1) -> None:
        self.records = max(records_max, 1)
        self.key_records = max(key_records_max, 1)
        self.record_bytes = max(record_bytes_max, 0)
        self.is_empty = True

    def take(self, entry: QueueEntry, count: int) -> int:
        """Return how many of `count` records of an entry fit, and deduct them.

        Individual record sizes are unknown here, so each record counts as an equal share of its batch.
        """
        reference = entry.source.reference
        fitting = min(count, self.records)
        # A record has `length / count` bytes. Both sides are multiplied by `count`, to avoid rounding.
        if fitting * reference.length > self.record_bytes * reference.count:
            fitting = self.record_bytes * reference.count // reference.length
            if fitting == 0 and self.is_empty:
                fitting = 1
        if fitting:
            self.is_empty = False
            self.records -= fitting
            self.record_bytes = max(self.record_bytes - fitting * reference.length // reference.count, 0)
        return fitting


def read_spans(
    draft: Draft, topic: str, queue_id: bytes, in_flight: InFlightRange, outstanding: int, budget: ReadBudget
) -> tuple[list[LeasedSpan], int]:
    """Return the part of a range that fits the budget, as spans within one batch each, and the bits that were taken."""
    found: list[LeasedSpan] = []
    taken = 0
    queue = keys.queue_number_of(queue_id)
    entries = entries_at(draft, queue_id, in_flight.first_offset + bits.first(outstanding))
    entry = next(entries)
    for start, length in bits.spans(outstanding):
        offset = in_flight.first_offset + start
        end = offset + length
        while offset < end:
            while entry.first_offset + entry.count <= offset:
                entry = next(entries)
            assert entry.first_offset <= offset, "an outstanding offset without its queue entry"
            wanted = min(end, entry.first_offset + entry.count) - offset
            count = budget.take(entry, wanted)
            if count:
                found.append(leased_span(topic, queue, entry, offset, count, in_flight))
                taken |= bits.full(count) << (offset - in_flight.first_offset)
            if count < wanted:
                return found, taken
            offset += count
    return found, taken


def leased_span(
    topic: str, queue: int, entry: QueueEntry, offset: int, count: int, in_flight: InFlightRange
) -> LeasedSpan:
    """Return `count` records of a queue entry, starting at `offset`, with the range's attempt and lease."""
    source = entry.source
    selected = bits.unpack(entry.selected) if entry.selected else bits.full(source.reference.count)
    return LeasedSpan(
        topic=topic,
        queue=queue,
        first_offset=offset,
        count=count,
        attempt=in_flight.attempt,
        lease=in_flight.lease,
        lease_until_ms=in_flight.due_ms,
        reference=source.reference,
        selected=bits.pick(selected, offset - entry.first_offset, count),
        instance=source.instance,
        sequence=source.sequence,
        first_position=source.first_position,
        visible_ms=entry.visible_ms,
        suspect=in_flight.suspect and in_flight.refund_expired,
        refundable=in_flight.refund_expired,
        replay_epoch=0 if entry.redrive is None else entry.redrive.replay_epoch,
        origin="" if source.origin is None else source.origin.site,
        redrive=entry.redrive,
    )


def lease(draft: Draft, command: Lease) -> Leased | Rejection:  # noqa: C901 - one branch for each kind of queue
    """Lease as many available messages as the command's limits allow."""
    group = present(draft, command.group)
    if isinstance(group, Rejection):
        return group
    if group.options_version and not has_current_filter(command, group):
        return Rejection.FILTER_CHANGED
    append_visible(draft)
    queue = draft.get(keys.queue_key(command.topic, command.queue), QueueState)
    if queue is None or queue.dropping:
        return Rejection.UNKNOWN_QUEUE if queue is None else Rejection.TOPIC_DELETING
    cursor_id = keys.cursor_id_of(queue.topic_id, command.queue, group.number)
    known = provisional.position(draft, cursor_id)
    cursor = _new_cursor(draft, command, group, queue, command.queue) if known is None else known
    if cursor.offsets is not None:
        # The group has consumed by offsets so far. Switch it to leases, and start over.
        rejection = offsets.hand_to_leases(draft, cursor_id, cursor, queue)
        return rejection or lease(draft, command)
    if cursor.ordered_by_key:
        cursor = skip_horizon.before_lease(draft, command, cursor_id, cursor, group)
    if group.options or cursor.filter_id != unhandled.NO_FILTER:
        cursor = unhandled.under_filter(cursor, group)
    is_blocked = queue.split is not None and growth.is_blocked(draft, command.topic, cursor_id, queue)
    if is_blocked or cursor.clearing_from or (group.options and is_paused(group, command.topic)):
        # Nothing can be leased now. A new group still gets its position, so that it misses no message that arrives in
        # the meantime.
        draft.put(keys.cursor_key(cursor_id), cursor)
        return Leased((), next_due_ms=0, ordered_by_key=cursor.ordered_by_key)
    if queue.split is not None:
        cursor = growth.above_ancestors(draft, cursor_id, cursor, queue)
    budget = ReadBudget(min(command.records_max, RECORDS_MAX), command.record_bytes_max, command.key_records_max)
    token = failover.next_token(draft, cursor, queue, command.queue) if queue.ordered_by_key else cursor.lease_last + 1
    # Each range of this lease is a copy of the template, with its own offsets.
    template = InFlightRange(
        first_offset=0,
        outstanding=b"",
        attempt=1,
        lease=token,
        due_ms=draft.stamped_ms + (command.lease_ms or on_topic(group, command.topic).lease_ms),
        consumer=command.consumer,
        refund_expired=command.refund_expired,
        no_backoff=command.no_backoff,
    )
    cursor, found = _lease_in_turn(draft, command, cursor_id, cursor, queue, template, budget)
    if cursor.epochs or cursor.bounded_epochs:
        found = list(by_epoch(cursor, found))
    if cursor.reruns:
        found = [reruns.mark(cursor, span) for span in found]
    if found and queue.ordered_by_key:
        found = list(failover.mark_inherited(draft, queue, found))
        if horizon_ms := growth.skip_horizon_ms(draft, cursor_id, cursor, queue):
            found = skip_horizon.mark(draft, found, horizon_ms)
    if found:
        cursor = replace(cursor, lease_last=_last_token(command, token, found))
    if cursor is not known:
        draft.put(keys.cursor_key(cursor_id), cursor)
        if queue.split is not None:
            growth.share_token(draft, cursor_id, cursor, queue)
            growth.wake_descendants(draft, cursor_id, cursor, queue, 0 if known is None else known.next_offset)
    return Leased(tuple(found), next_due_ms(draft, cursor_id, cursor), cursor.ordered_by_key)


def _lease_in_turn(
    draft: Draft,
    command: Lease,
    cursor_id: bytes,
    cursor: CursorState,
    queue: QueueState,
    template: InFlightRange,
    budget: ReadBudget,
) -> tuple[CursorState, list[LeasedSpan]]:
    """Lease refunded messages, then the kind whose turn it is, then the other, and record whose turn is next."""
    has_turns = cursor.waiting > 0 and versioning.known(draft) >= TURNS_VERSION
    refunded: list[LeasedSpan] = []
    if has_turns:
        # Stored data: older entries lease refunded and due messages in one pass, which takes more of a partial range.
        cursor, refunded = _lease_waiting(draft, cursor_id, cursor, template, budget, until_ms=REFUND_DUE_MS)
    if cursor.is_turn_of_new:
        cursor, fresh = _lease_at_cursor(draft, command, cursor_id, cursor, queue, template, budget)
        if cursor.next_offset < queue.next_offset:
            # The scan must go on. Runs of busy keys would use up the credit that the consumer's next lease needs.
            budget.key_records = 1
        cursor, due = _lease_waiting(draft, cursor_id, cursor, template, budget, until_ms=draft.stamped_ms)
        # The turn passes only if new messages may have kept due ones out of this lease.
        is_new_owed = bool(due) or not fresh
    else:
        cursor, due = _lease_waiting(draft, cursor_id, cursor, template, budget, until_ms=draft.stamped_ms)
        cursor, fresh = _lease_at_cursor(draft, command, cursor_id, cursor, queue, template, budget)
        is_new_owed = bool(due) and has_turns
    is_turn_of_new = is_new_owed and cursor.next_offset < queue.next_offset
    if is_turn_of_new != cursor.is_turn_of_new:
        cursor = replace(cursor, is_turn_of_new=is_turn_of_new)
    return cursor, refunded + due + fresh


def _lease_at_cursor(
    draft: Draft,
    command: Lease,
    cursor_id: bytes,
    cursor: CursorState,
    queue: QueueState,
    template: InFlightRange,
    budget: ReadBudget,
) -> tuple[CursorState, list[LeasedSpan]]:
    """Lease new messages, as far as the budget allows."""
    may_skip = type(command) is FilteredLease or queue.redriven_until > cursor.next_offset
    window = window_for(draft, command, cursor_id, cursor, queue, budget.records) if may_skip else None
    if cursor.ordered_by_key:
        return _lease_new_by_key(draft, cursor_id, cursor, queue, template, budget, window)
    if window is None:
        return _lease_new(draft, cursor_id, cursor, queue, template, budget)
    return _lease_window(draft, cursor_id, cursor, queue, window, template, budget)


def _last_token(command: Lease, token: int, found: list[LeasedSpan]) -> int:
    """Return the highest fencing token that a message of the lease `token` can have."""
    if not command.reserves_tokens:
        return token
    # No more tokens than messages are reserved, so that tokens cannot outrun the time (`key_lock.first_token`).
    longest_run = min(max(command.key_records_max, 1), sum([span.count for span in found]))
    return token + longest_run - 1


def join_group(draft: Draft, command: JoinGroup) -> Done | Rejection:
    """Give a group a position on each queue where it has none. A rejection changes no queue."""
    group = present(draft, command.group)
    if isinstance(group, Rejection):
        return group
    append_visible(draft)
    queues: dict[int, QueueState] = {}
    for number in command.queues:
        queue = draft.get(keys.queue_key(command.topic, number), QueueState)
        if queue is None or queue.topic_id != command.topic_id:
            return Rejection.METADATA_BEHIND
        if queue.dropping:
            return Rejection.TOPIC_DELETING
        queues[number] = queue
    for number, queue in queues.items():
        cursor_id = keys.cursor_id_of(queue.topic_id, number, group.number)
        if provisional.position(draft, cursor_id) is None:
            cursor = _new_cursor(draft, command, group, queue, number)
            draft.put(keys.cursor_key(cursor_id), cursor)
            growth.wake_descendants(draft, cursor_id, cursor, queue, from_offset=0)
    return Done()


def _new_cursor(
    draft: Draft, command: Lease | JoinGroup, group: GroupState, queue: QueueState, number: int
) -> CursorState:
    start = queue.next_offset if command.start_at_latest else queue.first_offset
    if command.start_at_ms:
        start = offset_at(draft, keys.queue_id_of(queue.topic_id, number), queue, command.start_at_ms)
    cursor = CursorState(command.group, command.topic, start, ordered_by_key=queue.ordered_by_key)
    cursor_id = keys.cursor_id_of(queue.topic_id, number, group.number)
    cursor = with_kept_epochs(draft, cursor_id, cursor)
    cursor = unhandled.under_filter(replace(cursor, skipped=unhandled.added((), [(0, start)])), group)
    cursor = skip_horizon.raised(draft, cursor_id, cursor, start)
    # Stored data: older entries start the tokens of other cursors at 0.
    if queue.ordered_by_key or group.deletion or versioning.known(draft) >= MONOTONIC_TOKENS_VERSION:
        # A token that was issued for a deleted group or topic must not be valid for a new one of the same name.
        return replace(cursor, lease_last=key_lock.first_token(jumps.rising_ms(draft)))
    return cursor


def _lease_waiting(
    draft: Draft, cursor_id: bytes, cursor: CursorState, template: InFlightRange, budget: ReadBudget, until_ms: int
) -> tuple[CursorState, list[LeasedSpan]]:
    """Lease the waiting messages that are due by `until_ms`, most overdue first, as far as the budget allows."""
    found: list[LeasedSpan] = []
    if cursor.waiting == 0 or budget.records == 0:
        return cursor, found
    for last_offset in _due(draft, cursor_id, until_ms):
        if budget.records == 0:
            break
        in_flight = draft.get(keys.in_flight_key(cursor_id, last_offset), InFlightRange)
        assert in_flight is not None, "a waiting key without its in-flight range"
        outstanding = bits.unpack(in_flight.outstanding)
        if in_flight.suspect:
            if not budget.is_empty:
                # A suspect is leased alone. It is now the most overdue message, so it begins the next turn.
                break
            budget.records = 1
        leased = replace(
            template,
            first_offset=in_flight.first_offset,
            attempt=in_flight.attempt + 1,
            suspect=in_flight.suspect,
            reason=in_flight.reason,
            postponed_until_ms=_postponed_until_ms(draft, in_flight),
        )
        spans, taken = read_spans(draft, cursor.topic, cursor_id[keys.QUEUE_ID], leased, outstanding, budget)
        if taken == 0:
            break
        if taken == outstanding:
            delete_range(draft, cursor_id, last_offset, in_flight)
        else:
            cut_out(draft, cursor_id, last_offset, in_flight, taken)
        put_range(draft, cursor_id, taken, leased)
        count = taken.bit_count()
        cursor = replace(cursor, waiting=cursor.waiting - count, leased=cursor.leased + count)
        found += spans
        # Only a first attempt includes the later messages of its key. A redelivered message comes without them, because
        # it may be the message that crashes consumers, or be postponed again.
        is_first_attempt = in_flight.attempt == 0 and not in_flight.is_postponed
        followers_max = min(budget.key_records - 1, budget.records)
        if followers_max and cursor.behind and is_first_attempt:
            behind = key_lock.following(draft, cursor_id, in_flight.first_offset, followers_max)
            cursor, more = _lease_behind(draft, cursor_id, cursor, behind, leased, budget)
            found += more
    return cursor, found


def _postponed_until_ms(draft: Draft, in_flight: InFlightRange) -> int:
    """Return when a due range's last postponement ended, or 0. Without it, a running poll would look overdue."""
    # Stored data: older entries do not record the end of a postponement.
    if in_flight.is_postponed and versioning.known(draft) >= TURNS_VERSION:
        return in_flight.due_ms
    return in_flight.postponed_until_ms


def _lease_behind(
    draft: Draft,
    cursor_id: bytes,
    cursor: CursorState,
    behind: list[tuple[int, int]],
    leased: InFlightRange,
    budget: ReadBudget,
) -> tuple[CursorState, list[LeasedSpan]]:
    """Lease the messages that follow a just-leased message of the same key, in order, while they fit."""
    found: list[LeasedSpan] = []
    for first, count in behind:
        for last_offset, in_flight in list(overlapping(draft, cursor_id, first, first + count)):
            if in_flight.suspect:
                return cursor, found
            wanted = within(in_flight, first, first + count)
            followers = replace(leased, first_offset=in_flight.first_offset)
            spans, taken = read_spans(draft, cursor.topic, cursor_id[keys.QUEUE_ID], followers, wanted, budget)
            if taken:
                cut_out(draft, cursor_id, last_offset, in_flight, taken)
                put_range(draft, cursor_id, taken, followers)
                fitting = taken.bit_count()
                cursor = replace(cursor, behind=cursor.behind - fitting, leased=cursor.leased + fitting)
                found += spans
            if taken != wanted:
                return cursor, found
    return cursor, found


def _due(draft: Draft, cursor_id: bytes, until_ms: int) -> Iterator[int]:
    """Yield the last offset of each range whose next attempt is due by `until_ms`, most overdue first."""
    start = keys.waiting_key(cursor_id, due_ms=0, last_offset=0)
    end = keys.due_before(keys.WAITING + cursor_id, until_ms)
    while True:
        due = draft.range(start, end, _CHUNK, Mark)
        for key, _ in due:
            yield keys.offset_in(key)
        if len(due) < _CHUNK:
            return
        last_key, _ = due[-1]
        start = last_key + b"\0"


def _lease_new(
    draft: Draft, cursor_id: bytes, cursor: CursorState, queue: QueueState, template: InFlightRange, budget: ReadBudget
) -> tuple[CursorState, list[LeasedSpan]]:
    """Lease messages that were never delivered, starting at the cursor, as far as the budget allows."""
    start = max(cursor.next_offset, queue.first_offset)
    wanted = min(queue.next_offset - start, budget.records)
    if wanted <= 0:
        return cursor, []
    leased = replace(template, first_offset=start)
    spans, taken = read_spans(draft, cursor.topic, cursor_id[keys.QUEUE_ID], leased, bits.full(wanted), budget)
    put_range(draft, cursor_id, taken, leased)
    count = taken.bit_count()
    if count:
        cursor = replace(cursor, next_offset=start + count, leased=cursor.leased + count)
    return cursor, spans


def _lease_window(
    draft: Draft,
    cursor_id: bytes,
    cursor: CursorState,
    queue: QueueState,
    window: Window,
    template: InFlightRange,
    budget: ReadBudget,
) -> tuple[CursorState, list[LeasedSpan]]:
    """Lease the wanted messages of a window while they fit, and move the cursor to the first message that does not fit.

    Each span becomes its own range, so that no command has to read the queue entries of the offsets between them.
    """
    found: list[LeasedSpan] = []
    passed_count = window.size
    leased_count = 0
    for first, count in bits.spans(window.wanted):
        leased = replace(template, first_offset=window.start + first)
        spans, taken = read_spans(draft, cursor.topic, cursor_id[keys.QUEUE_ID], leased, bits.full(count), budget)
        put_range(draft, cursor_id, taken, leased)
        found += spans
        leased_count += taken.bit_count()
        if taken.bit_count() < count:
            passed_count = first + taken.bit_count()
            break
    if passed_count:
        cursor = replace(cursor, next_offset=window.start + passed_count, leased=cursor.leased + leased_count)
        if budget.records and cursor.next_offset < queue.next_offset:
            # The consumer has room for more, so wake the group for the next window.
            draft.grew(cursor.topic, keys.queue_number_of(cursor_id), cursor.group)
    return cursor, found


def _lease_new_by_key(
    draft: Draft,
    cursor_id: bytes,
    cursor: CursorState,
    queue: QueueState,
    template: InFlightRange,
    budget: ReadBudget,
    window: Window | None,
) -> tuple[CursorState, list[LeasedSpan]]:
    """Lease new messages whose keys are unlocked, and block the other messages between them."""
    start = max(cursor.next_offset, queue.first_offset)
    if window is None:
        size = min(queue.next_offset - start, key_lock.SCANNED_MAX)
        wanted = bits.full(size)
    else:
        size = min(window.size, key_lock.SCANNED_MAX)
        wanted = bits.full(size) & ~window.skipped
    key_records_max = _new_per_key(draft, cursor, budget, backlog=queue.next_offset - start)
    leasable, scanned = key_lock.scan(draft, cursor_id, cursor, start, wanted, budget.records, key_records_max)
    leased = replace(template, first_offset=start)
    spans: list[LeasedSpan] = []
    taken = 0
    if leasable:
        spans, taken = read_spans(draft, cursor.topic, cursor_id[keys.QUEUE_ID], leased, leasable, budget)
    if taken != leasable:
        # The byte budget ran out, so the cursor stops at the first message that did not fit.
        first_left_out = bits.first(leasable ^ taken)
        wanted_before = wanted & bits.full(first_left_out)
        scanned = scanned[: wanted_before.bit_count()]
    cursor = key_lock.queue_up(draft, cursor_id, cursor, scanned, leased, wanted, taken)
    if window is not None and size and len(scanned) == wanted.bit_count():
        # Also pass the skipped messages at the end of the window.
        cursor = replace(cursor, next_offset=start + size)
    has_room = budget.records and taken == leasable
    if has_room and start < cursor.next_offset < queue.next_offset:
        # The scan has reached its own limit, so wake the group to continue it.
        draft.grew(cursor.topic, keys.queue_number_of(cursor_id), cursor.group)
    multi_per_key = cursor.multi_per_key or budget.key_records > 1
    return replace(cursor, leased=cursor.leased + taken.bit_count(), multi_per_key=multi_per_key), spans


def _new_per_key(draft: Draft, cursor: CursorState, budget: ReadBudget, backlog: int) -> int:
    """Return how many new messages of one key a lease may take.

    Runs of busy keys would fill the lease, and so end its scan long before a quiet key. Where keys compete, the rest of
    each run is therefore blocked, and comes later with a due message.
    """
    do_keys_compete = cursor.is_turn_of_new or backlog > key_lock.SCANNED_MAX
    # Stored data: older entries give a key its whole run.
    if budget.key_records > 1 and do_keys_compete and versioning.known(draft) >= TURNS_VERSION:
        return 1
    return budget.key_records


def next_due_ms(draft: Draft, cursor_id: bytes, cursor: CursorState) -> int:
    """Return when a group's next redelivery is due, or 0 if none is waiting."""
    if cursor.waiting == 0:
        return 0
    start = keys.waiting_key(cursor_id, due_ms=0, last_offset=0)
    waiting = draft.range(start, keys.end_of(keys.WAITING + cursor_id), 1, Mark)
    if not waiting:
        return 0
    first_key, _ = waiting[0]
    return keys.waiting_due_ms(first_key)
