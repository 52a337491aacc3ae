"""The jumps of a shard's time, and how to compute ages that exclude them.

A shard's time jumps ahead when the clocks show more elapsed time than any node has measured. That happens after an
outage or a suspend of the whole shard, in a new epoch, or when most clocks are wrong. A wrong clock cannot be told from
the other cases, so the skipped time never counts towards an age at which something is deleted or forgotten.
`maintenance.time_steps` records the jumps.
"""

from tallymq.txn.model import keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import ClockState, QueueEntry

UNDOABLE_MS_MIN = 24 * 60 * 60 * 1000
"""A leader may undo a jump for this long, or for as long as the jump itself if that is longer."""

_NO_STEPS = ClockState()


def state_of(draft: Draft) -> ClockState:
    """Return the record of the steps that the shard's time has taken."""
    return draft.get(keys.CLOCK, ClockState) or _NO_STEPS


def cutoff_ms(draft: Draft, now_ms: int, age_ms: int) -> int:
    """Return the latest timestamp that is at least `age_ms` old, not counting the time that jumps have skipped."""
    found_ms = now_ms - age_ms
    for jump in reversed(state_of(draft).jumps):
        if found_ms >= jump.to_ms:
            break
        found_ms -= jump.to_ms - jump.from_ms
    return found_ms


def postponed_ms(draft: Draft, due_ms: int, set_index: int | None = None) -> int:
    """Return a due time, postponed by the jumps that brought it closer.

    `set_index` is the index of the entry that set the due time. If it is None, only the jumps that passed over the due
    time count.
    """
    for jump in state_of(draft).jumps:
        if jump.from_ms < due_ms and (due_ms <= jump.to_ms if set_index is None else set_index < jump.index):
            due_ms += jump.to_ms - jump.from_ms
    return due_ms


def undoable_ms(draft: Draft, now_ms: int) -> int:
    """Return how far a leader may set the time back: the sum of the recent jumps."""
    total_ms = 0
    for jump in reversed(state_of(draft).jumps):
        size_ms = jump.to_ms - jump.from_ms
        if now_ms - total_ms - jump.to_ms > max(size_ms, UNDOABLE_MS_MIN):
            break
        total_ms += size_ms
    return total_ms


def certain_ms(draft: Draft, now_ms: int) -> int:
    """Return the time that has been reached even if all recent jumps are undone."""
    return now_ms - undoable_ms(draft, now_ms)


def earliest_ms(draft: Draft, entry: QueueEntry) -> int:
    """Return a lower bound on the visible times of this queue entry and of all later entries."""
    state = state_of(draft)
    may_precede_step = entry.source.reference.index < state.back_index
    return min(entry.visible_ms, state.lowest_ms) if may_precede_step else entry.visible_ms


def rising_ms(draft: Draft) -> int:
    """Return a time that never decreases.

    After the shard's time has stepped back, this time advances at half speed until the shard's time catches up.
    """
    state = state_of(draft)
    return max(draft.stamped_ms, state.highest_ms + (draft.stamped_ms - state.to_ms) // 2 if state.highest_ms else 0)
