"""Choose a load generator's event loop, whose overhead and timer error would be attributed to the service."""

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any

import uvloop


def run_generator[T](load: Coroutine[Any, Any, T], *, by_clock: bool) -> T:
    """Run the load. `by_clock` means that operations start on a schedule and are timed from it.

    That needs `select`, which has microsecond timers. uvloop and asyncio's default selector round to milliseconds.
    """
    with asyncio.Runner(loop_factory=_exact_loop if by_clock else uvloop.new_event_loop) as runner:
        return runner.run(load)


def _exact_loop() -> asyncio.AbstractEventLoop:
    return asyncio.SelectorEventLoop(selectors.SelectSelector())
