"""Whether a round waits for more callers. A round costs every node the same, however many are in it. Pure: no clock.

Rule 1: where processors have time to spare nobody waits: a round begins at once.
Rule 2: where they have none, what rounds cost is taken from the callers who are not even read yet. So a round that
could begin waits as long as more keep coming, up to a bound, or until there is enough in it to be worth its cost.
"""

from __future__ import annotations

BUSY = 0.7
"""CPU load from which the event loop counts as busy and batches linger."""
SILENCE_S = 0.003
"""Close the batch if no proposal arrives within this interval."""
WAIT_S_MAX = 0.02
ENOUGH_BYTES = 64 << 10
CLOCK_S = 0.0005
"""Shorter waits count as zero, because the loop's clock may have only millisecond resolution."""


class Company:
    """Decides how long a batch waits for more proposals on a busy node. The caller supplies the time.

    A group commit has a fixed cost on every node. With spare CPU a batch starts at once. Without it, that cost delays
    requests that have not been read yet, so the batch stays open while proposals keep arriving, until it is
    `WAIT_S_MAX` old or holds `ENOUGH_BYTES`.
    """

    def __init__(self) -> None:
        self._callers = 0
        self._first_s = 0.0
        self._last_s = 0.0

    def wait_s(self, callers: int, size_bytes: int, now_s: float) -> float:
        """Return how long to keep the batch open; 0 closes it. Call again when a proposal arrives.

        `callers` is the number of queued proposals and `size_bytes` the size of the whole batch.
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
