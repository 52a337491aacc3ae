"""Lets a snapshot's sender wait, for a few seconds in total, for the repair of bodies that it cannot read.

A body that is not repaired in time is omitted, and the receiver requests it after installing the state.
"""

from __future__ import annotations

from collections.abc import Callable

from tallymq.raftlog.snapshot.repair import Repair

WAIT_MS_MAX = 5_000
"""Total wait per view of the state, however many bodies are damaged, because other followers are queued."""


class Awaited:
    """Waits for one body at a time. `index` is the last one requested, whose original location is unreadable."""

    def __init__(self, repair: Repair, now_ms: Callable[[], int]) -> None:
        self.index = 0
        self._repair = repair
        self._now_ms = now_ms
        self._since_ms: int | None = None
        self._left_ms = WAIT_MS_MAX

    def ask(self, index: int) -> bool:
        """Request the repair of a body. Return False if it was already requested or the wait budget is spent."""
        if index == self.index or self._left_ms <= 0:
            return False
        self.index, self._since_ms = index, self._now_ms()
        self._repair.unreadable(index)
        return True

    def is_coming(self, index: int) -> bool:
        """Return whether to keep waiting for this body: a request is in flight and time remains."""
        if index != self.index or self._since_ms is None:
            return False
        return self._repair.is_asked(index) and self._now_ms() - self._since_ms < self._left_ms

    def waited(self) -> None:
        """End the current wait and charge it to the budget."""
        if self._since_ms is not None:
            self._left_ms -= self._now_ms() - self._since_ms
            self._since_ms = None
