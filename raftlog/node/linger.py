"""Whether a round waits for more callers. A round costs every node the same, however many are in it. Pure: no clock.

Rule 1: where processors have time to spare nobody waits: a round begins at once.
Rule 2: where they have none, what rounds cost is taken from the callers who are not even read yet. So a round that
could begin waits as long as more keep coming, up to a bound, or until there is enough in it to be worth its cost.
"""

from __future__ import annotations

BUSY = 0.7
"""Of the time: from there on the loop has none to spare."""
SILENCE_S = 0.003
"""Nobody came for so long: nobody will."""
WAIT_S_MAX = 0.02
ENOUGH_BYTES = 64 << 10
CLOCK_S = 0.0005
"""Less is no time to wait: a loop's clock may count whole milliseconds."""


class Company:
    """Of one node."""

    def __init__(self) -> None:
        self._callers = 0
        self._first_s = 0.0
        self._last_s = 0.0

    def wait_s(self, callers: int, size_bytes: int, now_s: float) -> float:
        """Return how long these callers are to wait for others, 0: not at all; asked again when somebody came.

        `size_bytes`: of all that is to be in the round.
        """
        if callers and not self._callers:
            self._first_s = now_s
        if callers != self._callers:
            self._callers, self._last_s = callers, now_s
        left_s = min(self._last_s + SILENCE_S, self._first_s + WAIT_S_MAX) - now_s
        if callers and size_bytes < ENOUGH_BYTES and left_s > CLOCK_S:
            return left_s
        self._callers = 0
        return 0.0
