"""How late the loop comes to what is due: all that a node does waits in one line, and this is how long the line is.

A timer that is always set notes how late it fires: anybody who comes at a moment of chance waits as long. How much of
that the loop's own thread computed tells work of ours from a machine that gives us no core.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

PAUSE_S = 0.25
"""A look costs 0.2 ms where the loop sleeps otherwise: ten a second were a quarter of what an idle node computed."""


class LoopLag:
    """Looks at the loop that it is started on, until it is stopped.

    `note` is told, in seconds: how late a look was, and how much of that the loop's thread was computing at most.
    """

    def __init__(self, note: Callable[[float, float], None], cpu_s: Callable[[], float] = time.thread_time) -> None:
        self._note = note
        self._cpu_s = cpu_s
        self._timer: asyncio.TimerHandle | None = None
        self._due_s = self._cpu_before_s = 0.0

    def start(self) -> None:
        """Begin, on the running loop."""
        self._again(asyncio.get_running_loop())

    def stop(self) -> None:
        """Look no more. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _again(self, loop: asyncio.AbstractEventLoop) -> None:
        self._due_s, self._cpu_before_s = loop.time() + PAUSE_S, self._cpu_s()
        self._timer = loop.call_at(self._due_s, self._look, loop)

    def _look(self, loop: asyncio.AbstractEventLoop) -> None:
        late_s = max(0.0, loop.time() - self._due_s)
        self._note(late_s, min(late_s, self._cpu_s() - self._cpu_before_s))
        self._again(loop)
