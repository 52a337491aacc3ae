"""Decides how long a relay gathers rows before its next round."""

from __future__ import annotations

import math

PAUSE_S_MAX = 0.1
LOAD_MIN = 1.5
GAIN = 12.0
"""The pause for each unit of load above LOAD_MIN, as a multiple of a round's cost."""
WINDOW_S = 0.15
"""The time over which the rate of rows is averaged."""


class Pacing:
    """A round has a fixed cost, here, in the database and on each node.

    The load is the number of cores that this process would need to give each row a round of its own. At a low one, a
    pause only delays messages. At a high one, rounds would run back to back and take their time from the senders. The
    size of a shipment says nothing, since every pause makes the next one large.
    """

    def __init__(self) -> None:
        self._rate = self._time_s = self._cpu_s = 0.0

    def pause_s(self, now_s: float, rows: int, cpu_s: float) -> float:
        """Return the pause after a round that has left no backlog, given the process's CPU time during it."""
        self._rate = self._rate * math.exp(min(0.0, self._time_s - now_s) / WINDOW_S) + rows / WINDOW_S
        # One slow round, as with a garbage collection, does not count.
        cost_s, self._cpu_s, self._time_s = min(cpu_s, self._cpu_s), cpu_s, now_s
        return min(PAUSE_S_MAX, GAIN * cost_s * max(0.0, self._rate * cost_s - LOAD_MIN))
