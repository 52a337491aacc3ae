"""What the sender of a snapshot cannot read and the others are asked for: waited for, but seconds in all.

What did not come in that time is left out: the receiver asks for it as soon as it has the state.
"""

from __future__ import annotations

from collections.abc import Callable

from tallymq.raftlog.snapshot.repair import Repair

WAIT_MS_MAX = 5_000
"""With one view of the state, whatever number of bodies is damaged: other followers wait."""


class Awaited:
    """One body at a time. `index` is the last that was asked for: where it was first it cannot be read."""

    def __init__(self, repair: Repair, now_ms: Callable[[], int]) -> None:
        self.index = 0
        self._repair = repair
        self._now_ms = now_ms
        self._since_ms: int | None = None
        self._left_ms = WAIT_MS_MAX

    def ask(self, index: int) -> bool:
        """Have the others asked for a body; False if they were, or if there is no time left to wait for it."""
        if index == self.index or self._left_ms <= 0:
            return False
        self.index, self._since_ms = index, self._now_ms()
        self._repair.unreadable(index)
        return True

    def is_coming(self, index: int) -> bool:
        """Whether to wait for this body: somebody was asked for it, and there is time left."""
        if index != self.index or self._since_ms is None:
            return False
        return self._repair.is_asked(index) and self._now_ms() - self._since_ms < self._left_ms

    def waited(self) -> None:
        """There is nothing to wait for any more."""
        if self._since_ms is not None:
            self._left_ms -= self._now_ms() - self._since_ms
            self._since_ms = None
