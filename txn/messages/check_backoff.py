"""When a half batch in doubt is asked about again: pure, so that every scheduler of checks waits alike.

`share` is a random number from 0 up to 1, drawn by the caller: it spreads what would otherwise come at once.
"""

from __future__ import annotations

WAIT_MS_MIN = 5_000
WAIT_MS_MAX = 300_000
TOLD_WAIT_MS_MAX = 3_600_000
"""Of a participant whose coordinator is in doubt itself: it is told once that is decided, and asks again only for what
got lost. A million of them may wait for a producer that is away for a week."""
UNKNOWN_WAIT_MS_MAX = 10_000
"""A producer that answered UNKNOWN knows soon: its own database transaction is still open."""


def back_off_ms(prepared_ms: int, now_ms: int, share: float, wait_ms_max: int = WAIT_MS_MAX) -> int:
    """Return the wait after a check: as long again as the half is old, within limits. No state is needed for it."""
    plain_ms = min(max(now_ms - prepared_ms, WAIT_MS_MIN), wait_ms_max)
    return int(plain_ms * (0.8 + 0.2 * share))


def unknown_wait_ms(share: float) -> int:
    """Return the wait after the answer UNKNOWN."""
    return int(UNKNOWN_WAIT_MS_MAX * (0.5 + 0.5 * share))
