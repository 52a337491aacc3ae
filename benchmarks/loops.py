"""The event loop of a load generator: what that takes, or is late by, would count as the service's."""

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any, TypeVar

import uvloop

T = TypeVar("T")


def run_generator(load: Coroutine[Any, Any, T], *, by_clock: bool) -> T:
    """Run the load to its end; `by_clock`: its operations begin at set times, and are timed from those.

    Timers of uvloop, and of asyncio's usual selector, count whole milliseconds; those of `select` count microseconds.
    """
    with asyncio.Runner(loop_factory=_exact_loop if by_clock else uvloop.new_event_loop) as runner:
        return runner.run(load)


def _exact_loop() -> asyncio.AbstractEventLoop:
    return asyncio.SelectorEventLoop(selectors.SelectSelector())
