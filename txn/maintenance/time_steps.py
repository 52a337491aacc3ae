"""Steps of a shard's time. Timestamps decrease only at an entry that begins with StepTime.

A step ahead is recorded as a jump (see `model.jumps`). A step back shortens the latest jumps, and moves the work that
was scheduled meanwhile back by as much: leases, retries, checks, queue locks and wills. Whatever was to be kept until
some time is just kept longer, and the timestamps of messages stay as they are.

What relies on timestamps that never decrease is handled as follows after a step back:

- A paged scan moves the scheduled work, beginning in the step's own entry.
- A half message that was due when prepared leaves its hold queue at the commit, if it is no longer due.
- Fencing tokens derive from a time that keeps rising, at half speed until the shard's time reaches it.
- The record that rejects a late coordinator is kept until its deadline has passed even without the recent jumps.
- A frame's record has been kept, in measured time, for as long as its sender may retry.
- The binary search of a queue by time may stop early at a timestamp that is ahead, and so skips no message.
- The horizon of an inbox stays before the step until the group has finished the messages from before it.
- A mirror orders a key by the splits of its stream before it goes by times, and bounds a group's position by offsets
  too (`queries.mirror_groups`).
"""

from collections.abc import Callable

from msgspec.structs import replace

from tallymq.txn.consumption.in_flight import delete_range, put_range
from tallymq.txn.messages import check_schedule
from tallymq.txn.model import bits, jumps, keys
from tallymq.txn.model.commands import CheckSent, RecordChecks, StepTime
from tallymq.txn.model.draft import Draft, decode, encode
from tallymq.txn.model.outcomes import Done
from tallymq.txn.model.state import CursorState, DelayedState, HalfState, InFlightRange, Jump, Mark
from tallymq.txn.model.types import PURGES_VERSION, TURNS_VERSION, Struct
from tallymq.txn.mqtt import layout, sessions

JUMPS_MAX = 64
"""The most jumps that are recorded, since all are in one stored value."""
GRACE_MS = 30_000
"""The longest wait of delayed messages that a jump has made due. Clocks that booted wrong are usually right by then."""
FULL_GRACE_JUMP_MS = 24 * 60 * 60 * 1000
"""A shorter jump is more likely a restart or a suspend, and could deliver less early, so its wait is in proportion."""
PAGE = 256
"""The most keys of one kind that an entry visits after a step back."""

_CONTINUATIONS = frozenset(
    {keys.Timer.HOLD_QUEUE, keys.Timer.INDEX_DELAYED, keys.Timer.RESET, keys.Timer.POSTPONED, keys.Timer.RESCHEDULE}
)
"""Timers that may fire at any time."""


class _Rescheduling(Struct, frozen=True):
    """The work that is left after a step back. It is the target of a RESCHEDULE timer."""

    since_ms: int
    """Times from this one on move back."""
    back_ms: int
    from_ms: int
    """The shard's time just before the step."""
    phase: int = 0
    """The row of `_PHASES` that the scan has reached."""
    start: bytes = b""
    """The key at which that phase resumes."""


def step(draft: Draft, command: StepTime) -> Done:
    """Record a step. The leader repeats the command in every entry until one is applied, so a repeat is ignored."""
    state = jumps.state_of(draft)
    if (state.from_ms, state.to_ms) == (command.from_ms, command.to_ms):
        return Done()
    recorded = list(state.jumps)
    highest_ms = state.highest_ms
    if highest_ms:
        # After a step back, `jumps.rising_ms` advances at half speed. Add what it has gained since the previous step.
        highest_ms += (command.from_ms - state.to_ms) // 2
    state = replace(state, from_ms=command.from_ms, to_ms=command.to_ms)
    if command.to_ms >= command.from_ms:
        recorded.append(Jump(draft.index, command.from_ms, command.to_ms, grace_ms=_new_grace_ms(draft, command)))
        if len(recorded) > JUMPS_MAX:
            _merge_smallest(recorded)
    else:
        # Fencing tokens derive from `jumps.rising_ms`, so it must not follow the step.
        highest_ms = max(highest_ms, command.from_ms)
        back_ms = command.from_ms - command.to_ms
        # A time before the end of the undone jumps was set before them, and is right. If the step is longer than all
        # jumps, every time that is now in the future moves.
        since_ms = _undo(recorded, back_ms) or command.to_ms
        lowest_ms = min(state.lowest_ms, command.to_ms) if state.lowest_ms else command.to_ms
        state = replace(state, back_index=draft.index, lowest_ms=lowest_ms)
        # The scan begins in this entry, because it cannot always tell work that is scheduled after the step.
        reschedule(draft, encode(_Rescheduling(since_ms=since_ms, back_ms=back_ms, from_ms=command.from_ms)))
    draft.put(keys.CLOCK, replace(state, jumps=tuple(recorded), highest_ms=highest_ms))
    return Done()


def jump_to_epoch(draft: Draft, last_ms: int) -> None:
    """Record the time from the last surviving entry to a new epoch as a jump. The draft is stamped with the epoch."""
    if not 0 < last_ms < draft.stamped_ms:
        return
    rising_ms = jumps.rising_ms(draft)
    step(draft, StepTime(last_ms, draft.stamped_ms))
    if jumps.rising_ms(draft) < rising_ms:
        # Unlike an outage, the lost history may have issued fencing tokens, so their time rises through this jump.
        draft.put(keys.CLOCK, replace(jumps.state_of(draft), highest_ms=rising_ms))


def _new_grace_ms(draft: Draft, command: StepTime) -> int | None:
    """Return the wait after a new jump, or None before the state machine version that stores it."""
    # Stored data: older entries store no wait.
    if draft.machine_version() < PURGES_VERSION:
        return None
    grace_ms = GRACE_MS * (command.to_ms - command.from_ms) // FULL_GRACE_JUMP_MS
    if earlier := jumps.state_of(draft).jumps:
        # Only the last jump postpones delayed messages, so its wait must not end before that of the previous jump.
        previous_end_ms = earlier[-1].to_ms + _grace_ms(earlier[-1])
        grace_ms = max(grace_ms, previous_end_ms - command.to_ms)
    return min(grace_ms, GRACE_MS)


def _grace_ms(jump: Jump) -> int:
    return GRACE_MS if jump.grace_ms is None else jump.grace_ms


def _merge_smallest(recorded: list[Jump]) -> None:
    """Add the smallest jump to its successor. That can only make an age shorter."""
    at = min(range(len(recorded) - 1), key=lambda each: recorded[each].to_ms - recorded[each].from_ms)
    smallest = recorded.pop(at)
    successor = recorded[at]
    recorded[at] = replace(successor, from_ms=successor.from_ms - (smallest.to_ms - smallest.from_ms))


def _undo(recorded: list[Jump], back_ms: int) -> int:
    """Shorten the latest jumps by `back_ms`. Return where the earliest of them had ended, or 0 if they were shorter."""
    while recorded:
        jump = recorded.pop()
        back_ms -= jump.to_ms - jump.from_ms
        if back_ms < 0:
            # The step undoes only a part of this jump, and `-back_ms` of it remain.
            recorded.append(replace(jump, to_ms=jump.from_ms - back_ms))
        if back_ms <= 0:
            return jump.to_ms
    return 0


def postpone(draft: Draft, key: bytes) -> bool:
    """Set a due timer for later if only a jump has made it due and its work cannot be undone. Return whether it was."""
    due_ms, timer, rest = keys.timer_parts(key)
    if timer == keys.Timer.DELAYED:
        later_ms = _delayed_until_ms(draft, due_ms, rest)
        # The due time is a part of the delayed messages' key, so the timer is wrapped instead of moved. See `restore`.
        timer = keys.Timer.POSTPONED
        rest = key
    elif timer in (keys.Timer.HALF, keys.Timer.FORGET_DELAYED_IDS, keys.Timer.FORGET_PURGED_IDS):
        later_ms = jumps.postponed_ms(draft, due_ms)
    else:
        return False
    if later_ms <= draft.stamped_ms:
        return False
    draft.delete(key)
    draft.put_timer(later_ms, keys.Timer(timer), rest)
    return True


def _delayed_until_ms(draft: Draft, due_ms: int, rest: bytes) -> int:
    """Return when the last jump lets a DELAYED timer fire, or 0. The result keeps a queue's order of due times."""
    last = jumps.state_of(draft).jumps[-1]
    if not last.from_ms < due_ms <= last.to_ms + _grace_ms(last):
        # The timer was due without the jump, or is due only after the wait.
        return 0
    if due_ms > last.to_ms:
        # The jump did not pass over this timer, which waits only so that it does not overtake a postponed message.
        # Earlier timers have had their turn, so an earlier delayed message of this queue is a postponed one.
        queue_id = rest[keys.QUEUE_ID]
        start = keys.delayed_key(queue_id, due_ms=0, index=0, batch=0)
        end = keys.delayed_key(queue_id, due_ms, *keys.half_name(rest))
        if not draft.range(start, end, 1, DelayedState):
            return 0
    # The message waits for the delay that it had left when the time jumped, but no longer than the grace.
    return last.to_ms + min(due_ms - last.from_ms, _grace_ms(last))


def restore(draft: Draft, key: bytes) -> None:
    """Set the timer that a POSTPONED timer stands for."""
    due_ms, timer, rest = keys.timer_parts(key)
    draft.put_timer(due_ms, keys.Timer(timer), rest)


def reschedule(draft: Draft, rest: bytes) -> None:
    """Move scheduled work back. After a full page, set a timer for the rest."""
    work = decode(rest, _Rescheduling)
    for phase, (prefix, kind, move) in enumerate(_PHASES[work.phase :], work.phase):
        start = work.start if work.start.startswith(prefix) else prefix
        if prefix == keys.TIMERS:
            # A continuation was due when it was set, or within the grace, so no later timer needs a visit.
            end = keys.due_before(prefix, draft.stamped_ms + work.back_ms + GRACE_MS)
        else:
            end = keys.end_of(prefix)
        page = draft.range(start, end, PAGE, kind)
        for key, _ in page:
            move(draft, key, work)
        if len(page) == PAGE:
            rest = encode(replace(work, phase=phase, start=page[-1][0] + b"\0"))
            draft.put_timer(draft.stamped_ms, keys.Timer.RESCHEDULE, rest)
            return


def _moved_ms(time_ms: int, work: _Rescheduling) -> int:
    """Return what a scheduled time becomes. A moved time is at least 1, because 0 means that nothing is scheduled."""
    return max(time_ms - work.back_ms, 1) if time_ms >= work.since_ms else time_ms


def _move_range(draft: Draft, key: bytes, work: _Rescheduling) -> None:
    in_flight = draft.get(key, InFlightRange)
    cursor_id = key[keys.KEY_CURSOR_ID]
    cursor = draft.get(keys.cursor_key(cursor_id), CursorState)
    assert in_flight is not None, "the key was just read"
    # A lease that seems to have ended long before the step was granted or extended after it. Moving it would
    # end it at once.
    is_new = in_flight.lease and in_flight.due_ms < work.from_ms - GRACE_MS
    if in_flight.due_ms >= work.since_ms and cursor is not None and not is_new:
        delete_range(draft, cursor_id, keys.offset_in(key), in_flight)
        moved = replace(in_flight, due_ms=_moved_ms(in_flight.due_ms, work))
        put_range(draft, cursor_id, bits.unpack(in_flight.outstanding), moved)
        draft.grew(cursor.topic, keys.queue_number_of(cursor_id), cursor.group)


def _move_check(draft: Draft, key: bytes, work: _Rescheduling) -> None:
    index, batch = keys.half_name(key)
    half = draft.get(keys.half_key(index, batch), HalfState)
    assert half is not None, "a half batch in doubt exists"
    # For a delayed batch of a key-ordered queue, `prepared_ms` also says which records have entered their hold queues,
    # so it must stay.
    if not (half.delayed and half.ordered_by_key):
        draft.put(keys.half_key(index, batch), replace(half, prepared_ms=_moved_ms(half.prepared_ms, work)))
    moved = CheckSent(index, batch, _moved_ms(half.next_check_ms, work), counted=False)
    check_schedule.record_checks(draft, RecordChecks((moved,)))


def _move_locks(draft: Draft, key: bytes, work: _Rescheduling) -> None:
    cursor = draft.get(key, CursorState)
    if cursor is not None and (state := cursor.offsets) is not None:
        reserved_ms = _moved_ms(state.claimed_until_ms, work)
        locked_ms = _moved_ms(state.locked_until_ms, work)
        draft.put(key, replace(cursor, offsets=replace(state, claimed_until_ms=reserved_ms, locked_until_ms=locked_ms)))


def _move_will(draft: Draft, key: bytes, work: _Rescheduling) -> None:
    pending = draft.get(key, layout.PendingWill)
    assert pending is not None, "the key was just read"
    sessions.put_will(draft, key, replace(pending, due_ms=_moved_ms(pending.due_ms, work)))
    if draft.machine_version() >= TURNS_VERSION:
        # Replacing the will has deducted it from its tenant's usage. Stored data: older entries leave it so.
        sessions.recount(draft, layout.SESSIONS + layout.session_of_will(key))


def _move_timer(draft: Draft, key: bytes, work: _Rescheduling) -> None:
    """Make a continuation due now. Otherwise its work would stall until the time has caught up."""
    due_ms, timer, rest = keys.timer_parts(key)
    if timer in _CONTINUATIONS and due_ms > draft.stamped_ms:
        draft.delete(key)
        draft.put_timer(draft.stamped_ms, keys.Timer(timer), rest)


_PHASES: tuple[tuple[bytes, type[Struct], Callable[[Draft, bytes, _Rescheduling], None]], ...] = (
    (keys.IN_FLIGHT, InFlightRange, _move_range),
    (keys.IN_DOUBT, Mark, _move_check),
    (keys.CURSORS, CursorState, _move_locks),
    (layout.WILLS, layout.PendingWill, _move_will),
    (keys.TIMERS, Mark, _move_timer),
)
"""What a step back scans, in order: a key prefix, the type of its values, and the function that moves one key."""
