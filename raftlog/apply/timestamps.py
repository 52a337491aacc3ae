"""The timestamps that a leader writes into entries. The caller supplies all clocks.

- Timestamps never decrease, even across leaders, except when the time steps back. A *step* is an abrupt change of the
  shard's time, and the log records every step.
- Within a leadership the timestamps follow the wall clock, but stay within a bound of the elapsed monotonic time. One
  clock among three that jumps by an hour therefore neither expires leases nor extends them.
- At the start of a leadership the timestamps may jump forward once, to the median clock of a majority. This catches up
  after a period without a leader, and one wrong clock cannot cause the jump. The part of the jump that this node has
  not measured with its monotonic clock counts as a step.
- When most clocks stay ahead, as after a suspend, which monotonic clocks omit, the leader steps ahead. When they stay
  behind, it steps back by at most the time that was gained from the wall clocks alone, without any node measuring it.
  Entries that are written in the seconds before such a step get the earlier time.
- If timestamps are still ahead of or behind the clocks, because most clocks were wrong, they slew back by running 10%
  slower or faster than the monotonic clock, under any leader. Lease durations change by at most that much.
"""

from collections.abc import Callable, Sequence

STRAY_MS_MAX = 500
"""How far timestamps may deviate from monotonic time within a leadership. This allows for ordinary clock slewing."""
SLEWED_PART = 10
"""Slewing adds or drops one millisecond in this many.

Correcting an hour takes ten hours, and a 30 s lease then lasts 27 to 33 s.
"""
COMPARE_MS = 1_000
"""Minimum interval between comparisons with the replicas' clocks."""
STEP_MS_MIN = 5_000
"""The smallest step. A smaller difference from the clocks is corrected by slewing."""
STEADY_MS = 3_000
"""How long the clocks must keep differing from the timestamps before the leader steps."""


def median_ms(clocks_ms: Sequence[int]) -> int:
    """Return the lower median of the clocks, which is a time that at least half of them have reached."""
    return sorted(clocks_ms)[(len(clocks_ms) - 1) // 2]


class Timestamps:
    """Generates one shard's timestamps, in Unix milliseconds. Call `lead` at the start of each leadership.

    `wall_ms` is the node's wall clock, which may jump, and `monotonic_ms` its monotonic clock.
    """

    def __init__(self, wall_ms: Callable[[], int], monotonic_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._monotonic_ms = monotonic_ms
        self._noted_ms = self._monotonic_noted_ms = 0
        self._gained_ms = 0
        """The sum of the slews since the time was last set."""
        self._asked_ms: int | None = None
        """The monotonic time since which the clocks have called for a step, or None."""
        self.lead(0, lambda: (wall_ms(),))

    def note(self, stamped_ms: int) -> None:
        """Note the timestamp of the last applied entry. Time that passes from now on counts as measured."""
        if stamped_ms != self._noted_ms:
            self._noted_ms, self._monotonic_noted_ms = stamped_ms, self._monotonic_ms()

    def lead(self, stamped_ms: int, clocks_ms: Callable[[], Sequence[int]]) -> int:
        """Start a leadership after an entry with timestamp `stamped_ms` (0 if there is none). Return the step, or 0.

        `clocks_ms` returns the wall clocks of a majority that includes the leader. It is called now and periodically.
        """
        self.note(stamped_ms)
        self._clocks_ms = clocks_ms
        self._set(max(stamped_ms, median_ms(clocks_ms())))
        unmeasured_ms = self.last_ms - stamped_ms - (self._monotonic_ms() - self._monotonic_noted_ms)
        return unmeasured_ms if stamped_ms and unmeasured_ms >= STEP_MS_MIN else 0

    def follow(self, time_ms: int | None) -> None:
        """On a follower, which stamps nothing: adopt a leader's time, or the wall clock if `time_ms` is None."""
        now_ms = self._wall_ms() if time_ms is None else time_ms
        if abs(now_ms - self.next_ms()) >= COMPARE_MS:
            self._set(now_ms)
        ahead_ms = now_ms - self._monotonic_ms()
        self._clocks_ms = lambda: (self._monotonic_ms() + ahead_ms,)

    def due_step_ms(self, undoable_ms: int) -> int:
        """Return the step that is due because most clocks differ from the time, or 0. Call this regularly.

        `undoable_ms` is the sum of the recent steps ahead.
        """
        error_ms = self.error_ms()
        undoable_ms += max(self._gained_ms, 0)
        # Step back only to undo earlier gains. If the clocks are much further back than those gains explain, they are
        # wrong in a new way, and the time does not follow them.
        step_ms = max(error_ms, -undoable_ms) if -error_ms <= 2 * undoable_ms else 0
        if abs(step_ms) < STEP_MS_MIN:
            self._asked_ms = None
        elif self._asked_ms is None:
            self._asked_ms = self._monotonic_ms()
        elif self._monotonic_ms() - self._asked_ms >= STEADY_MS:
            return step_ms
        return 0

    def error_ms(self) -> int:
        """Return how far most clocks are ahead of the timestamps; negative if they are behind."""
        now_ms, (lower_ms, upper_ms) = self.next_ms(), self._medians_ms()
        return min(max(now_ms, lower_ms), upper_ms) - now_ms

    def step(self, step_ms: int) -> None:
        """Move the time at once."""
        self._set(self.next_ms() + step_ms)

    def _set(self, now_ms: int) -> None:
        self.last_ms = self._start_ms = now_ms
        self._monotonic_start_ms = self._monotonic_ms()
        self._gained_ms, self._asked_ms = 0, None

    def _medians_ms(self) -> tuple[int, int]:
        """Return the lower and the upper median of the clocks.

        The two differ if the number of clocks is even. Either may then be wrong, so the time is corrected only when it
        lies outside both.
        """
        clocks_ms = sorted(self._clocks_ms())
        return median_ms(clocks_ms), clocks_ms[len(clocks_ms) // 2]

    def next_ms(self) -> int:
        """Return the timestamp for an entry appended now."""
        passed_ms = max(0, self._monotonic_ms() - self._monotonic_start_ms)
        if passed_ms >= COMPARE_MS:
            slewed_ms = self._slewed_ms(passed_ms)
            self._gained_ms += slewed_ms
            self._start_ms += passed_ms + slewed_ms
            self._monotonic_start_ms += passed_ms
            passed_ms = 0
        steady_ms = self._start_ms + passed_ms
        near_ms = min(max(self._wall_ms(), steady_ms - STRAY_MS_MAX), steady_ms + STRAY_MS_MAX)
        self.last_ms = max(self.last_ms, near_ms)
        return self.last_ms

    def _slewed_ms(self, passed_ms: int) -> int:
        """Return the slew for `passed_ms`: positive if timestamps are behind the clocks, negative if ahead."""
        lower_ms, upper_ms = self._medians_ms()
        steady_ms, most_ms = self._start_ms + passed_ms, passed_ms // SLEWED_PART
        near_ms = min(max(steady_ms, lower_ms - STRAY_MS_MAX), upper_ms + STRAY_MS_MAX)
        return min(max(near_ms - steady_ms, -most_ms), most_ms)
