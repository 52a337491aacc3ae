"""The timer that the publish frames of one entry share, which deletes their deduplication records.

Invariant: a record that a timer lists is as that timer's entry stored it. Whatever changes or deletes such a record
calls `remove` first. The timer can therefore delete its records without reading them.
"""

from tallymq.txn.model import keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.state import ExpiringFrames, FrameState

DEADLINE_STEP_MS = 100
"""Frames share a timer if their deadlines fall into one step of this length. The timer is due when the step ends."""
RECORDS_PER_TIMER = 4
"""Deleting this many records unread costs as much as firing a timer of another kind."""

_NO_FRAMES = ExpiringFrames()


def add(draft: Draft, frame_key: bytes, deadline_ms: int) -> None:
    """List a record that this entry has stored."""
    key = _timer_key(deadline_ms, draft.index)
    listed = draft.get(key, ExpiringFrames)
    if listed is None:
        listed = _NO_FRAMES
        draft.timer_set(keys.first_number(key))
    draft.put(key, ExpiringFrames((*listed.frame_keys, frame_key)))


def remove(draft: Draft, frame_key: bytes, state: FrameState) -> bool:
    """Take a record off its timer's list. Return False if no timer lists it."""
    if state.prepared or state.request_id or state.record_request_ids or not state.batches:
        return False
    key = _timer_key(state.deadline_ms, state.batches[0].source.reference.index)
    listed = draft.get(key, ExpiringFrames)
    if listed is None or frame_key not in listed.frame_keys:
        return False
    if others := tuple([each for each in listed.frame_keys if each != frame_key]):
        draft.put(key, ExpiringFrames(others))
    else:
        draft.delete(key)
    return True


def weight(listed: ExpiringFrames) -> int:
    """Return how many timers this one counts as, towards the limit of an Expire."""
    return 1 + len(listed.frame_keys) // RECORDS_PER_TIMER


def _timer_key(deadline_ms: int, index: int) -> bytes:
    due_ms = (deadline_ms // DEADLINE_STEP_MS + 1) * DEADLINE_STEP_MS
    return keys.timer_key(due_ms, keys.Timer.ENTRY_FRAMES, keys.number_part(index))
