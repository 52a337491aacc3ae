"""Decides how long the outbox shipper lets rows accumulate before its next round."""

import math

PAUSE_S_MAX = 0.1
LOAD_MIN = 1.5
GAIN = 12.0
"""The pause for each unit of load above LOAD_MIN, as a multiple of a round's cost."""
WINDOW_S = 0.15
"""The time over which the rate of rows is averaged."""


class Pacing:
    """Computes the pause between rounds. Every round has a fixed cost in this process, the database and the nodes.

    The load is the number of cores that this process would need to give each row a round of its own. At a low load, a
    pause only delays messages. At a high load, rounds would run back to back and take CPU time from the application's
    transactions. The size of a shipment is no measure of load, since every pause makes the next shipment large.
    """

    def __init__(self) -> None:
        self._rate = self._time_s = self._cpu_s = 0.0

    def pause_s(self, now_s: float, rows: int, cpu_s: float) -> float:
        """Return the pause after a round that has left no backlog, given the process's CPU time during it."""
        self._rate = self._rate * math.exp(min(0.0, self._time_s - now_s) / WINDOW_S) + rows / WINDOW_S
        # Use the cheaper of the last two rounds, so that one slow round, as with a garbage collection, does not count.
        cost_s, self._cpu_s, self._time_s = min(cpu_s, self._cpu_s), cpu_s, now_s
        return min(PAUSE_S_MAX, GAIN * cost_s * max(0.0, self._rate * cost_s - LOAD_MIN))
