"""The backoff between checks of a half batch in doubt, shared by every check scheduler.

`jitter` is a random number in [0, 1) from the caller. It spreads the checks of batches that were prepared together, and
only ever shortens a wait, so that the limits hold.
"""

WAIT_MS_MIN = 5_000
WAIT_MS_MAX = 300_000
INQUIRY_WAIT_MS_MAX = 3_600_000
"""The longest wait between two inquiries of a participant whose coordinator is still in doubt. The coordinator pushes
its decision, so the participant polls only in case the push is lost. The wait is long because a million participants
may be waiting for a producer that is down for a week.
"""
UNKNOWN_WAIT_MS_MAX = 10_000
"""A producer that answers UNKNOWN has a database transaction still open, so it will know the outcome soon."""


def back_off_ms(prepared_ms: int, now_ms: int, jitter: float, wait_ms_max: int = WAIT_MS_MAX) -> int:
    """Return the wait after a check: the age of the half batch, clamped and jittered.

    Waiting as long as the batch is old doubles the wait with each check, without a stored counter.
    """
    wait_ms = min(max(now_ms - prepared_ms, WAIT_MS_MIN), wait_ms_max)
    return int(wait_ms * (0.8 + 0.2 * jitter))


def unknown_wait_ms(jitter: float) -> int:
    """Return the wait after an UNKNOWN answer."""
    return int(UNKNOWN_WAIT_MS_MAX * (0.5 + 0.5 * jitter))
