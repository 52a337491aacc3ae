"""When a leader should next propose Expire.

Every frame and every transaction leaves a timer that only deletes its record. Nothing waits for that cleanup, so such
timers share an entry. Otherwise a lone caller would cause a second entry for each of its own.

Such timers wait for up to a second, or until 64 are due. Leases, retries and delayed messages never wait.
"""

from tallymq.txn.messages import shared_expiry
from tallymq.txn.model import keys
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import ExpiringFrames
from tallymq.txn.model.types import View

CLEANUP_TIMERS = frozenset(
    (keys.Timer.HALF, keys.Timer.FRAME, keys.Timer.ENTRY_FRAMES, keys.Timer.FENCE, keys.Timer.FORGET_DELAYED_IDS)
)
CLEANUP_DELAY_MS_MAX = 1_000
CLEANUP_BATCH = 64
"""This many cleanup timers fire without further delay. Callers wait while an entry is applied, so it must be short."""


def next_expire_ms(view: View, first_ms: int) -> int:
    """Return when to propose Expire, given that the earliest timer is due at `first_ms`.

    Only cleanup timers are delayed, and they fire together with the next timer of any other kind.
    """
    latest_ms = first_ms + CLEANUP_DELAY_MS_MAX
    draft, end = reading(view), keys.due_before(keys.TIMERS, latest_ms)
    count = 0
    for key, listed in draft.range(keys.TIMERS, end, CLEANUP_BATCH, ExpiringFrames):
        count += shared_expiry.weight(listed)
        due_ms, timer, _rest = keys.timer_parts(key)
        if timer not in CLEANUP_TIMERS or count >= CLEANUP_BATCH:
            return due_ms
    return latest_ms
