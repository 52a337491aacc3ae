"""The backoff between checks of a half batch in doubt, shared by every check scheduler.

`share` is a random number in [0, 1) that the caller supplies as jitter.
"""

from __future__ import annotations

WAIT_MS_MIN = 5_000
WAIT_MS_MAX = 300_000
INQUIRY_WAIT_MS_MAX = 3_600_000
"""The longest wait of a participant whose coordinator is still in doubt. The coordinator pushes its decision, so the
participant polls only in case that is lost. A million of them may wait for a producer that is down for a week."""
UNKNOWN_WAIT_MS_MAX = 10_000
"""A producer that answers UNKNOWN has a database transaction still open, so it will know the outcome soon."""


def back_off_ms(prepared_ms: int, now_ms: int, share: float, wait_ms_max: int = WAIT_MS_MAX) -> int:
    """Return the wait after a check: the age of the half batch, clamped. This doubles without storing any state."""
    plain_ms = min(max(now_ms - prepared_ms, WAIT_MS_MIN), wait_ms_max)
    return int(plain_ms * (0.8 + 0.2 * share))


def unknown_wait_ms(share: float) -> int:
    """Return the wait after an UNKNOWN answer."""
    return int(UNKNOWN_WAIT_MS_MAX * (0.5 + 0.5 * share))
