"""The in-memory broker's clock. A test may stop it, advance it, or freeze the whole process's time with freezegun."""

import time

from tallymq._base.clock import monotonic

SKEW_MS_MIN = 1_000
"""A smaller difference from the wall clock is ignored."""


class Clock:
    """Unix time that never goes back. It follows the ticks of frozen time, but not the jump into it or out of it."""

    def __init__(self) -> None:
        self._reading_ms, self._is_frozen = _read()
        self._running_ms = _wall_ms()
        self._stopped_ms: int | None = None
        self._skipped_ms = 0
        self._skew_ms = 0

    def now_ms(self) -> int:
        """Return the time, including what the test has skipped."""
        self._update()
        return (self._stopped_ms or self._running_ms) + self._skipped_ms

    def from_wall_ms(self, time_ms: int) -> int:
        """Convert a time of the program's wall clock, so that a delay keeps its length whichever date is frozen."""
        self._update()
        return time_ms + self._skew_ms

    def stop(self) -> None:
        """From now on only `skip` moves the clock."""
        self._stopped_ms = self.now_ms() - self._skipped_ms

    def skip(self, ms: int) -> None:
        """Advance the clock."""
        self._skipped_ms += ms

    def skipped_ms(self) -> int:
        """Return how far the clock was advanced in total."""
        return self._skipped_ms

    def _update(self) -> None:
        reading_ms, is_frozen = _read()
        if is_frozen == self._is_frozen and reading_ms >= self._reading_ms:
            self._running_ms += reading_ms - self._reading_ms
        else:
            if not is_frozen:
                self._running_ms = max(self._running_ms, _wall_ms())
            skew_ms = self._running_ms - _wall_ms()
            self._skew_ms = skew_ms if abs(skew_ms) >= SKEW_MS_MIN else 0
        self._reading_ms = reading_ms
        self._is_frozen = is_frozen


def _read() -> tuple[int, bool]:
    """Return the monotonic time that the program sees, and whether it is frozen."""
    before_s = monotonic()
    seen_s = time.monotonic()
    return round(seen_s * 1_000), not before_s <= seen_s <= monotonic()


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000
