"""Virtual time, randomness and the trace of one run, all determined by its seed."""

import heapq
from collections.abc import Callable
from random import Random
from typing import Any
from zlib import crc32

from tests.simulator.shape import SECOND_US

TRACE_MAX = 100_000


class Timeline:
    """The queue of a run's events."""

    def __init__(self, seed: int, trace: list[str] | None) -> None:
        self.seed = seed
        self.now_us = 0
        self.trace = trace
        self.trace_hash = 0
        self.broken: list[str] = []
        """Exceptions on nodes that no caller awaited."""
        self._queue: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._ticket = 0

    def random(self, what: str) -> Random:
        """Return an independent random stream named `what`."""
        return Random(f"{self.seed} {what}")

    def at(self, due_us: int, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule an action at an absolute time."""
        self._ticket += 1
        heapq.heappush(self._queue, (due_us, self._ticket, action, arguments))

    def after(self, delay_us: int, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule an action after a delay."""
        self.at(self.now_us + delay_us, action, *arguments)

    def pass_time(self, duration_us: int, until: Callable[[], bool] = lambda: False) -> bool:
        """Run events for `duration_us`, returning True as soon as `until` holds."""
        end_us = self.now_us + duration_us
        queue = self._queue
        while queue and queue[0][0] <= end_us:
            due_us, _, action, arguments = heapq.heappop(queue)
            self.now_us = max(self.now_us, due_us)
            action(*arguments)
            if until():
                return True
        self.now_us = end_us
        return until()

    def note(self, *what: object) -> None:
        """Add an event to the run's hash, and to its trace if one is kept."""
        text = " ".join(map(str, what))
        self.trace_hash = crc32(f"{self.now_us} {text}".encode(), self.trace_hash)
        if self.trace is not None and len(self.trace) < TRACE_MAX:
            self.trace.append(f"{self.now_us / SECOND_US:11.6f} {text}")
