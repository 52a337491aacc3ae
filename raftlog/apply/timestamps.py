"""The time a leader stamps into entries. Pure: every clock is passed in.

Rule 1: stamped time never goes back, also across leaders.
Rule 2: within a leadership it follows the wall clock, but never strays more than a bound from the elapsed monotonic
time, but for rule 4: a clock set an hour ahead does not end leases, nor does one set an hour back keep them from it.
Rule 3: once, at its start, a leadership may go forward to the median clock of a majority: where time had stood still
(nobody led for an hour) it catches up, and one wrong clock cannot move it.
Rule 4: time that is ahead of the clocks all the same, or behind them (most were wrong, or the only one), comes back to
them: until it is there it goes a tenth more slowly than the monotonic clock, or faster, whoever leads. Leases end as
much later, or earlier, and no more.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

STRAY_MS_MAX = 500
"""How far stamped time may stray from the monotonic clock over a leadership: what clock slewing amounts to."""
SLEWED_PART = 10
"""Time that comes back leaves out, or adds, one in so many milliseconds: an hour takes ten hours, and a lease of 30 s
lasts 33 s, or 27 s."""
LOOK_MS = 1_000
"""How often the clocks are compared at most."""


def median_ms(clocks_ms: Sequence[int]) -> int:
    """Return the lower median: at least half of the clocks have reached it."""
    return sorted(clocks_ms)[(len(clocks_ms) - 1) // 2]


class Stamps:
    """Stamped time of one shard, in Unix milliseconds; call `lead` whenever a leadership begins.

    `wall_ms`: this node's clock, which may jump. `monotonic_ms`: its clock that never goes back.
    """

    def __init__(self, wall_ms: Callable[[], int], monotonic_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._monotonic_ms = monotonic_ms
        self.lead(0, lambda: (wall_ms(),))

    def lead(self, stamped_ms: int, clocks_ms: Callable[[], Sequence[int]]) -> None:
        """Begin a leadership behind an entry stamped `stamped_ms` (0: none has a stamp).

        `clocks_ms` gives the wall clocks of a majority, the leader's among them; it is asked now and later.
        """
        self._clocks_ms = clocks_ms
        self.last_ms = max(stamped_ms, median_ms(clocks_ms()))
        self._start_ms = self.last_ms
        self._monotonic_start_ms = self._monotonic_ms()

    def next_ms(self) -> int:
        """Return the time of an entry appended now."""
        passed_ms = max(0, self._monotonic_ms() - self._monotonic_start_ms)
        if passed_ms >= LOOK_MS:
            self._start_ms += passed_ms + self._slewed_ms(passed_ms)
            self._monotonic_start_ms += passed_ms
            passed_ms = 0
        steady_ms = self._start_ms + passed_ms
        near_ms = min(max(self._wall_ms(), steady_ms - STRAY_MS_MAX), steady_ms + STRAY_MS_MAX)
        self.last_ms = max(self.last_ms, near_ms)
        return self.last_ms

    def _slewed_ms(self, passed_ms: int) -> int:
        """Return how much is added to the time that passed, for stamped time is behind the clocks; negative: ahead."""
        clocks_ms = sorted(self._clocks_ms())
        # Both medians: where two clocks differ nobody knows which is wrong, and neither must draw time to itself.
        lower_ms, upper_ms = median_ms(clocks_ms), clocks_ms[len(clocks_ms) // 2]
        steady_ms, most_ms = self._start_ms + passed_ms, passed_ms // SLEWED_PART
        near_ms = min(max(steady_ms, lower_ms - STRAY_MS_MAX), upper_ms + STRAY_MS_MAX)
        return min(max(near_ms - steady_ms, -most_ms), most_ms)
