"""Decides how long a relay gathers rows before its next round."""

from __future__ import annotations

PAUSE_S_MAX = 0.1
GAIN = 4.0
"""The pause for each second by which rounds are slow."""
SLOW = 2.0
"""A round is slow beyond this multiple of a fast one."""
ROWS_MIN = 3.0
"""With fewer rows in a round, there is too little to gather."""
WEIGHT = 0.25
"""The share of the latest round in the averages."""
DRIFT = 1.001
"""With each round, the fastest one so far counts as this much slower. The database or the cluster may have moved."""


class Pacing:
    """A round has a fixed cost, here, in the database and on each node.

    Fewer rounds raise the rate only if that work competes with the senders, which shows as rounds that take much longer
    than they can. The size of a shipment alone says nothing, since every pause makes the next one large.
    """

    def __init__(self) -> None:
        self._fast_s = float("inf")
        self._took_s = self._rows = 0.0

    def pause_s(self, rows: int, took_s: float) -> float:
        """Return the pause after a round that has left no backlog."""
        self._fast_s = min(took_s, self._fast_s * DRIFT)
        self._took_s += WEIGHT * (took_s - self._took_s)
        self._rows += WEIGHT * (rows - self._rows)
        if min(rows, self._rows) < ROWS_MIN:
            return 0.0
        return min(PAUSE_S_MAX, GAIN * max(0.0, min(took_s, self._took_s) - SLOW * self._fast_s))
