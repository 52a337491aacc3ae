"""Measures event loop lag: how late a periodic timer fires, which is how long any request would wait.

The thread's CPU time over the same period tells our own work from a machine that gives the node no core.
"""

import asyncio
import itertools
import statistics
import time
from collections import deque
from collections.abc import Callable

PAUSE_S = 0.25
"""A sample costs 0.2 ms on an otherwise idle loop, so ten per second would be a quarter of an idle node's CPU."""
PAUSE_FACTORS = (1.0, 1.13, 0.71, 1.37, 0.89, 0.59, 1.31)
"""The pauses vary. Equal ones would fall into step with the period of a CPU limit, and miss most of its stalls."""
RECENT_S = 60.0


class LoopLag:
    """Samples the running loop. `note` gets the lag and an upper bound of the CPU time within it, in seconds."""

    def __init__(self, note: Callable[[float, float], None], cpu_s: Callable[[], float] = time.thread_time) -> None:
        self._note = note
        self._cpu_s = cpu_s
        self._factors = itertools.cycle(PAUSE_FACTORS)
        self._timer: asyncio.TimerHandle | None = None
        self._due_s = self._cpu_before_s = 0.0

    def start(self) -> None:
        """Start sampling the running loop."""
        self._schedule(asyncio.get_running_loop())

    def stop(self) -> None:
        """Stop sampling. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()

    def _schedule(self, loop: asyncio.AbstractEventLoop) -> None:
        self._due_s = loop.time() + PAUSE_S * next(self._factors)
        self._cpu_before_s = self._cpu_s()
        self._timer = loop.call_at(self._due_s, self._measure, loop)

    def _measure(self, loop: asyncio.AbstractEventLoop) -> None:
        late_s = max(0.0, loop.time() - self._due_s)
        self._note(late_s, min(late_s, self._cpu_s() - self._cpu_before_s))
        self._schedule(loop)


class RecentLags:
    """The lags of the last minute."""

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._samples = deque[tuple[float, float]](maxlen=round(2 * RECENT_S / PAUSE_S))
        """When each lag was measured, and the lag."""

    def add(self, late_s: float) -> None:
        """Record a lag."""
        self._samples.append((self._now_s(), late_s))

    @property
    def median_s(self) -> float:
        """The median, which a few long stalls do not raise; 0 without samples."""
        since_s = self._now_s() - RECENT_S
        return statistics.median([late_s for at_s, late_s in self._samples if at_s >= since_s] or [0.0])
