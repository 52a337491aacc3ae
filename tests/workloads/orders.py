"""The control protocol of a workload process: commands arrive on stdin and progress goes to stdout."""

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress

TELL_S = 0.5
STOP, END = "stop", "end"


class Orders:
    """`stopped` means start no new work, and `ended` means exit. Both are set when stdin is closed."""

    def __init__(self) -> None:
        self.stopped = asyncio.Event()
        self.ended = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._listening = self._loop.run_in_executor(None, self._listen)

    def _listen(self) -> None:
        for line in sys.stdin:
            event = {STOP: self.stopped, END: self.ended}.get(line.strip())
            if event is not None:
                self._loop.call_soon_threadsafe(event.set)
            if event is self.ended:
                break
        for event in (self.stopped, self.ended):
            self._loop.call_soon_threadsafe(event.set)

    async def tell(self, what: Callable[[], str]) -> None:
        """Print `what()` every TELL_S until the process is told to exit."""
        while not self.ended.is_set():
            print(what(), flush=True)
            with suppress(TimeoutError):
                await asyncio.wait_for(self.ended.wait(), TELL_S)
