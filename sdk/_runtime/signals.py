"""Lets run() react to signals without taking them away from the rest of the program."""

import asyncio
import contextlib
import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from types import FrameType
from typing import Any


@dataclass(eq=False)
class _Handler:
    """One link in a chain of SIGTERM handlers. `stop` is None once its run() has ended."""

    stop: Callable[[], object] | None
    previous: Any

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if self.stop is not None:
            self.stop()
        elif signal.getsignal(number) is self:
            # Other code saved this handler and put it back after run() had ended.
            _remove_ended_handlers()
            signal.raise_signal(number)
            return
        if callable(self.previous):
            self.previous(number, frame)


@contextlib.contextmanager
def on_sigterm(stop: Callable[[], object]) -> Iterator[None]:
    """Within the block, SIGTERM calls `stop` and then the handler that was installed before.

    This uses signal.signal() under asyncio too: loop.add_signal_handler() would overwrite the program's callback, and
    there is no way to read that back. The loop's own callbacks still run, since they are driven by the wakeup fd.
    """
    handler = _Handler(stop, signal.getsignal(signal.SIGTERM))
    # None is a handler installed from C, which can be neither called nor restored. ValueError: not the main thread.
    if handler.previous is not None:
        with contextlib.suppress(ValueError):
            signal.signal(signal.SIGTERM, handler)
    try:
        yield
    finally:
        handler.stop = None
        with contextlib.suppress(ValueError):
            _remove_ended_handlers()


def is_cancelled() -> bool:
    """Return whether the caller blocks a task that was cancelled. Under asyncio.run(), Ctrl-C does only that."""
    task = asyncio.current_task() if asyncio._get_running_loop() else None
    return task is not None and task.cancelling() > 0


def _remove_ended_handlers() -> None:
    """Restore the newest handler that is still in use. A handler that the program has installed meanwhile stays."""
    while isinstance(current := signal.getsignal(signal.SIGTERM), _Handler) and current.stop is None:
        signal.signal(signal.SIGTERM, current.previous)
