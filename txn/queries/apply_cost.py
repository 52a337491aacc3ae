"""Estimates a command's apply cost before it is proposed, so that no entry blocks the event loop for long.

Cost is counted in records that are handled individually. Deciding one record can move many, because a coordinator's
first record stands for its whole transaction. On a key-ordered topic, decided and due records are handled individually.
On any topic, leases and commands on leases may be too.

The leader splits the work by this estimate, and a split request that stops half-way can be repeated. A transaction's
part on the coordinator's shard cannot be split, so that part has a limit.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from tallymq.txn.consumption import key_lock, skipping
from tallymq.txn.consumption.group import on_topic, present
from tallymq.txn.consumption.lease import KEY_RECORDS_MAX, RECORDS_MAX
from tallymq.txn.messages import coordinator, delayed_index, shared_expiry, transaction
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import (
    Acknowledge,
    CloseMqttSession,
    Command,
    CompactDeadLetters,
    Confirm,
    CopyPosition,
    CountUsage,
    Decide,
    Decision,
    DeleteMqttSession,
    DiscardDeadLetters,
    DropDeadLetters,
    DropGroup,
    DropMqttServer,
    DropQueue,
    EnsureQueue,
    Extend,
    ForgetGroups,
    Inquire,
    JoinGroup,
    Lease,
    LeasedRange,
    NegativeAcknowledge,
    OpenMqttSession,
    PurgeDelayed,
    PurgeQueue,
    ReapplyRange,
    RecordChecks,
    Redeliver,
    RedriveDeadLetters,
    Release,
    ResetQueue,
    Resolution,
    Resolve,
    RetainMqttMessage,
    RetryNow,
    SaveMqttSession,
    StoreCopies,
    SweepMqtt,
    TrimQueue,
    records_of,
)
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import (
    CoordinatorState,
    CursorState,
    DecisionState,
    DelayedState,
    ExpiringFrames,
    GroupState,
    HalfState,
    InFlightRange,
    Mark,
    QueueState,
)
from tallymq.txn.model.types import Participant, Role, TransactionState, View

APPLY_COST_MAX = 4_096
"""The cost limit for an entry of several commands: about 80 ms if every record is handled individually."""
TRANSACTION_COST_MAX = 16_384
"""The cost limit for one transaction on its coordinator's shard, which equals the record limit of one frame."""
HALF_COST = 2
"""The cost of deciding a half batch whose records need no individual handling."""

LeaseCommand = Acknowledge | NegativeAcknowledge | Extend | Release


def _redelivery_cost(command: Redeliver | ReapplyRange) -> int:
    return 8 * len(command.offsets) + 256 * bool(command.checked_offsets)


_STATED_COSTS: dict[type[Any], Callable[[Any], int]] = {
    DropDeadLetters: lambda command: command.limit,
    DiscardDeadLetters: lambda command: 2 * len(command.offsets),
    Redeliver: _redelivery_cost,
    ReapplyRange: _redelivery_cost,
    RedriveDeadLetters: lambda command: 4 * len(command.offsets) + 256 * bool(command.checked_offsets),
    # It must be alone in its entry, or the copies would keep the bodies of other commands.
    CompactDeadLetters: lambda _: APPLY_COST_MAX + 1,
    CountUsage: lambda command: 2 * command.limit,
    DeleteMqttSession: lambda _: 8,
    DropGroup: lambda command: command.limit,
    ForgetGroups: lambda command: len(command.groups),
    DropQueue: lambda command: command.limit,
    TrimQueue: lambda command: command.limit,
    PurgeQueue: lambda command: 2 * command.limit,
    PurgeDelayed: lambda command: 2 * command.limit,
    ResetQueue: lambda command: command.limit,
    # It may copy thousands of messages, so it gets an entry to itself.
    CopyPosition: lambda _: APPLY_COST_MAX,
    RetryNow: lambda command: 4 * command.limit,
    StoreCopies: lambda command: sum(batch.count + 1 for batch in command.batches),
    EnsureQueue: lambda command: len(command.groups) + command.grown_count // max(command.queue_count, 1),
    OpenMqttSession: lambda _: 8,
    SaveMqttSession: lambda _: 2,
    CloseMqttSession: lambda _: 4,
    DropMqttServer: lambda command: 4 * command.limit,
    RetainMqttMessage: lambda _: 2,
    SweepMqtt: lambda command: len(command.wills) + 4 * command.limit,
    JoinGroup: lambda command: len(command.queues),
    RecordChecks: lambda command: len(command.checks),
    Inquire: lambda command: HALF_COST * len(command.questions),
    Confirm: lambda command: len(command.confirmations),
}
"""Commands whose cost follows from their own fields."""


def estimate_cost(view: View, command: Command, applied_index: int) -> int:
    """Estimate how many messages a command handles individually. `view` is the state at `applied_index`.

    Expire counts as 0, because `expiry_limit` already keeps it within `APPLY_COST_MAX`.
    """
    if isinstance(command, Decide):
        return sum(map(_weigh_decisions(view, command, applied_index), command.decisions))
    if isinstance(command, Resolve):
        return sum(map(_weigh_resolutions(view), command.resolutions))
    if isinstance(command, LeaseCommand):
        return sum(map(_weigh_ranges(view, command), command.ranges))
    if isinstance(command, Lease):
        return _of_lease(reading(view), command)
    stated = _STATED_COSTS.get(type(command))
    return records_of(command) if stated is None else stated(command)


def decisions_in_chunks(view: View, command: Decide, applied_index: int) -> Iterator[tuple[Decision, ...]]:
    """Split a command's decisions, in order, into chunks that each fit one entry or hold a single decision."""
    return _chunks(command.decisions, _weigh_decisions(view, command, applied_index))


def resolutions_in_chunks(view: View, resolutions: Iterable[Resolution]) -> Iterator[tuple[Resolution, ...]]:
    """Split resolutions, in order, into chunks that each fit one entry or hold a single resolution."""
    return _chunks(resolutions, _weigh_resolutions(view))


def ranges_in_chunks(view: View, command: LeaseCommand) -> Iterator[tuple[LeasedRange, ...]]:
    """Split a command's leased ranges, in order, into chunks that each fit one entry or hold a single range."""
    return _chunks(command.ranges, _weigh_ranges(view, command))


def _chunks[Part: (Decision, Resolution, LeasedRange)](
    parts: Iterable[Part], weigh: Callable[[Part], int]
) -> Iterator[tuple[Part, ...]]:
    """Yield the chunks lazily, because estimating their cost also takes time."""
    chunk: list[Part] = []
    total = 0
    for part in parts:
        needed = weigh(part)
        if chunk and total + needed > APPLY_COST_MAX:
            yield tuple(chunk)
            chunk, total = [], 0
        chunk.append(part)
        total += needed
    yield tuple(chunk)


def cost_of_participants(view: View, participants: Iterable[Participant]) -> int:
    """Return the cost of deciding these half batches. One that is not stored in `view` counts as 0."""
    draft = reading(view)
    halves = (draft.get(keys.half_key(one.index, one.batch), HalfState) for one in participants)
    return sum(_of_half(half) for half in halves if half is not None)


def expiry_limit(view: View, now_ms: int, limit: int) -> int:
    """Return the `limit` (at least 1) for an Expire that handles as much due work as fits one entry.

    It covers only the work that is due now, because more may be due by the time the entry is stamped.
    """
    draft = reading(view)
    counted = total = 0
    for key, _ in draft.range(keys.TIMERS, keys.due_before(keys.TIMERS, now_ms), limit, Mark):
        counts, needed = _of_timer(draft, key, limit)
        if counted and (counted >= limit or total + needed > APPLY_COST_MAX):
            break
        counted += counts
        total += needed
    return max(counted, 1)


def _of_timer(draft: Draft, key: bytes, limit: int) -> tuple[int, int]:
    """Return how much of an Expire's `limit` a timer uses, and its apply cost."""
    due_ms, timer, rest = keys.timer_parts(key)
    if timer == keys.Timer.HALF:
        forgotten = _forgotten(draft, rest, limit)
        return forgotten, forgotten
    if timer == keys.Timer.ENTRY_FRAMES:
        weight = shared_expiry.weight(draft.get(key, ExpiringFrames) or ExpiringFrames())
        return weight, weight
    if timer == keys.Timer.DELAYED:
        delayed = draft.get(keys.delayed_key(rest[keys.QUEUE_ID], due_ms, *keys.half_name(rest)), DelayedState)
        return 1, 1 if delayed is None else 1 + len(delayed.key_hashes) // keys.NUMBER_BYTES
    if timer == keys.Timer.FORGET_DELAYED_IDS:
        return 1, delayed_index.forgotten(rest).bit_count()
    if timer == keys.Timer.INDEX_DELAYED:
        return 1, APPLY_COST_MAX
    if timer == keys.Timer.IN_FLIGHT:
        return _of_range(draft, due_ms, rest)
    if timer in (keys.Timer.RESET, keys.Timer.FORGET_PURGED_IDS):
        return limit, limit
    return 1, 1


def _forgotten(draft: Draft, rest: bytes, limit: int) -> int:
    """Return how many decision keys of a half batch remain to be deleted, clamped to [1, `limit`]."""
    index, batch = keys.half_name(rest)
    half = draft.get(keys.half_key(index, batch), HalfState)
    if half is None or half.decisions <= 1:
        return 1
    start, until = keys.decision_key(index, batch, 0), keys.decision_key(index, batch, half.decisions)
    return max(len(draft.range(start, until, limit, DecisionState)), 1)


def _of_range(draft: Draft, due_ms: int, rest: bytes) -> tuple[int, int]:
    """Estimate a lease expiry. Its messages count individually if they are key-ordered or become dead letters."""
    cursor = draft.get(keys.cursor_key(rest[keys.CURSOR_ID]), CursorState)
    in_flight = draft.get(keys.in_flight_key(rest[keys.CURSOR_ID], keys.offset_in(rest)), InFlightRange)
    if cursor is None or in_flight is None or in_flight.due_ms != due_ms or in_flight.lease == 0:
        return 1, 1
    count = bits.unpack(in_flight.outstanding).bit_count()
    if cursor.ordered_by_key:
        return count if cursor.multi_per_key else 1, count
    group = draft.get(keys.group_key(cursor.group), GroupState)
    if group is None or in_flight.refund_expired:
        return 1, 1
    return 1, count if in_flight.attempt >= on_topic(group, cursor.topic).attempts_max else 1


def _weigh_decisions(view: View, command: Decide, applied_index: int) -> Callable[[Decision], int]:
    """Return a cost function for a command's decisions. Only the first decision on a coordinator pays for it all."""
    draft = reading(view)
    followed: set[tuple[int, int]] = set()

    def weigh(decision: Decision) -> int:
        name = (decision.index, decision.batch)
        half = draft.get(keys.half_key(*name), HalfState)
        if half is None:
            # A batch that is not applied yet could be the largest possible transaction.
            return 1 if decision.index <= applied_index else TRANSACTION_COST_MAX
        if transaction.rejection_of(half, command, decision, {}) is not None:
            return 1
        if half.role is Role.ALONE:
            named = decision.commit | decision.roll_back
            return HALF_COST + (named.bit_count() if half.ordered_by_key or half.delayed else 0)
        is_all = decision.commit | decision.roll_back == coordinator.FIRST
        if half.role is not Role.COORDINATOR or not is_all or name in followed:
            return 1
        followed.add(name)
        return 1 + _followed(draft, half)

    return weigh


def _followed(draft: Draft, half: HalfState) -> int:
    """Return the cost of everything decided with a coordinator, or 0 if it is already decided."""
    if coordinator.outcome(half) is not TransactionState.IN_DOUBT:
        return 0
    reference = half.source.reference
    listed = draft.get(keys.coordinator_key(reference.index, reference.batch), CoordinatorState)
    others = [half, *coordinator.siblings(draft, half), *coordinator.local_participants(draft, half).values()]
    return (0 if listed is None else len(listed.participants)) + sum(map(_of_half, others))


def _weigh_resolutions(view: View) -> Callable[[Resolution], int]:
    draft = reading(view)

    def weigh(resolution: Resolution) -> int:
        half = draft.get(keys.half_key(resolution.index, resolution.batch), HalfState)
        return 1 if half is None or coordinator.outcome(half) is not TransactionState.IN_DOUBT else _of_half(half)

    return weigh


def _weigh_ranges(view: View, command: LeaseCommand) -> Callable[[LeasedRange], int]:
    """Return a cost function for leased ranges. In the worst case, each message is stored and handled separately.

    A failure also revokes the later leased messages of its key. Those are not looked up: each of the group's leased
    messages on the queue is revoked at most once, so each named message is charged an equal share of them.
    """
    if type(command) is not Release and (not isinstance(command, NegativeAcknowledge) or command.dead_letter):
        return lambda leased: leased.count
    draft = reading(view)
    named = Counter[tuple[str, int]]()
    for leased in command.ranges:
        named[leased.topic, leased.queue] += leased.count

    def weigh(leased: LeasedRange) -> int:
        cursor = _cursor(draft, command.group, leased.topic, leased.queue)
        if cursor is None or not cursor.multi_per_key:
            return leased.count
        return leased.count * min(max(cursor.leased // named[leased.topic, leased.queue], 1), KEY_RECORDS_MAX)

    return weigh


def _cursor(draft: Draft, name: str, topic: str, number: int) -> CursorState | None:
    queue = draft.get(keys.queue_key(topic, number), QueueState)
    group = present(draft, name)
    if queue is None or isinstance(group, Rejection):
        return None
    return draft.get(keys.cursor_key(keys.cursor_id_of(queue.topic_id, number, group.number)), CursorState)


def _of_lease(draft: Draft, command: Lease) -> int:
    """Estimate a Lease. In the worst case, each message is stored and read separately.

    On a key-ordered queue, the command may scan many messages to find one that it can lease.
    """
    queue = draft.get(keys.queue_key(command.topic, command.queue), QueueState)
    group = present(draft, command.group)
    if queue is None or isinstance(group, Rejection):
        return 0
    wanted = min(max(command.records_max, 1), RECORDS_MAX)
    cursor = draft.get(keys.cursor_key(keys.cursor_id_of(queue.topic_id, command.queue, group.number)), CursorState)
    if cursor is None:
        start, again = queue.next_offset if command.start_at_latest else queue.first_offset, 0
    else:
        start = max(cursor.next_offset, queue.first_offset)
        # Each waiting message that was never leased may bring later messages of its key.
        again = min(cursor.waiting * max(command.key_records_max, 1), cursor.waiting + cursor.behind, wanted)
    fresh = queue.next_offset - start
    if queue.redriven_until > start and not queue.ordered_by_key:
        wanted += skipping.ENTRIES_MAX
    return again + min(fresh, key_lock.SCANNED_MAX) if queue.ordered_by_key else min(again + fresh, wanted)


def _of_half(half: HalfState) -> int:
    return HALF_COST + (half.source.reference.count if half.ordered_by_key or half.delayed else 0)
