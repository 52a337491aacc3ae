"""A loop whose time is virtual: it stands still while anything is to do, and jumps to the next timer then."""

import asyncio
import selectors
from collections.abc import Callable
from typing import Any

from tallymq.raftlog.node.worker import Done

SYNC_S = 0.001
"""What a sync of the disk takes, so that what arrives meanwhile gathers as it does on a real one."""
CROSSING_S = 0.0001
"""What bytes take from one node to another."""


class _Selector(selectors.SelectSelector):
    """Nothing comes from outside: where the loop would wait, its time moves on."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is None:
            raise RuntimeError("nobody will ever wake this loop: the work hangs")
        self.now_s += max(timeout, 0.0)
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """Runs a history that depends on nothing but what is asked of it."""

    def __init__(self) -> None:
        self._virtual = _Selector()
        super().__init__(self._virtual)

    def time(self) -> float:
        return self._virtual.now_s


class VirtualWorker:
    """In the place of a thread: does the work at once, and answers when a disk would; not as long as it `is_held`."""

    def __init__(self, _name: str, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.is_held = False

    def start(self, work: Callable[[], object], done: Done) -> None:
        work()
        self._loop.call_later(SYNC_S, self._answer, done)

    def _answer(self, done: Done) -> None:
        if self.is_held:
            self._loop.call_later(SYNC_S, self._answer, done)
        else:
            done(None)

    async def call(self, work: Callable[[], Any]) -> Any:
        return work()

    def stop(self) -> None:
        """No thread to end."""


class VirtualCpuMonitor:
    """Has time to spare, unless it `is_busy`; and is this thread's own, unless it `is_contended`."""

    def __init__(self) -> None:
        self.is_busy = self.is_contended = False

    def share(self, _now_s: float) -> float:
        return float(self.is_busy)

    def close(self) -> None:
        """Nothing is open."""
