"""What the programs of this room do alike: exit codes, sentences for people, and signals."""

from __future__ import annotations

import asyncio
import os
import signal
import sys

import structlog

OK, FAILURE, USAGE = 0, 1, 2
DRAINED = "drained"
"""What a node tells its supervisor once it has nothing under way."""

log = structlog.get_logger("tallymq.service")


def end_by_signals(stop: asyncio.Event, *, at_once_by_second: bool = True) -> None:
    """Set `stop` when the program is told to end. The second time it ends at once, unless others see to that."""

    def told(number: signal.Signals) -> None:
        if stop.is_set() and at_once_by_second:
            # The second time somebody means it: at once, what is acknowledged is on the disk anyway.
            os._exit(128 + number)
        stop.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, told, number)


def say(sentence: str) -> None:
    """Tell whoever started the program."""
    sys.stdout.write(f"{sentence}\n")
    sys.stdout.flush()


def complain(sentence: str) -> None:
    """Tell whoever started the program what is wrong."""
    sys.stderr.write(f"tallymqd: {sentence}\n")
    sys.stderr.flush()


def note_unsaid(greeting: asyncio.Future[None]) -> None:
    """Whoever reads standard output may have gone; the node serves all the same."""
    if not greeting.cancelled() and greeting.exception() is not None:
        log.error("could not say that it is ready", reason=str(greeting.exception()))
