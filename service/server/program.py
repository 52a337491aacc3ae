"""What a node, a gateway and the supervisor share: exit codes, the event loop, console output and signals."""

import asyncio
import gc
import os
import signal
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

import structlog

from tallymq.service.observability import logs

OK, FAILURE, USAGE = 0, 1, 2
HURRIED_EXIT_WAIT_S = 0.5
"""How long the exit on a second signal waits for the reader of the log."""
DRAINED = "drained"
"""The line that a node sends its supervisor once it has no requests in flight."""

log = structlog.get_logger("tallymq.service")


class Supervisor(Protocol):
    """The process that runs this node and others on the same machine."""

    async def wait_for_others(self) -> None:
        """Return once all of its nodes have drained."""


def run_loop(program: Coroutine[Any, Any, int]) -> int:
    """Run a program on uvloop if that is installed, and return its exit code."""
    # Collect before the event loop exists; the program then freezes what survives.
    gc.collect()
    try:
        import uvloop
    except ImportError:
        return asyncio.run(program)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(program)


def stop_on_signals(stop: asyncio.Event, *, exit_on_second: bool = True) -> None:
    """Set `stop` on SIGTERM or SIGINT. With `exit_on_second`, a second signal exits at once."""

    def on_signal(number: signal.Signals) -> None:
        if stop.is_set() and exit_on_second:
            logs.wait_until_written(HURRIED_EXIT_WAIT_S)
            # Safe, because everything acknowledged is on disk.
            os._exit(128 + number)
        stop.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, on_signal, number)


def ignore_hangups() -> None:
    """Keep SIGHUP from ending a process that is still starting, and will read its certificates anyway."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)


def reload_on_hangup(reload: Callable[[], None]) -> None:
    """Call `reload` on SIGHUP."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, reload)


def say(sentence: str) -> None:
    """Print a line on standard output."""
    sys.stdout.write(f"{sentence}\n")
    sys.stdout.flush()


def complain(sentence: str) -> None:
    """Print an error on standard error."""
    logs.write_line(f"tallymqd: {sentence}")


def log_if_unprinted(greeting: asyncio.Future[None]) -> None:
    """Log that the ready line could not be printed. The node serves even if its standard output is closed."""
    if not greeting.cancelled() and greeting.exception() is not None:
        log.error("could not print the ready line", reason=str(greeting.exception()))
