"""Ctrl-C before a command runs, and after: the program says that it was interrupted, or what it said stands.

Before: nothing was begun that needs an end. Importing what the program needs takes most of its start. An interrupt
raised there as an exception would come out of whichever library is being imported, as a traceback, or be swallowed by
one that tries to import what it can do without. This file imports nothing but what Python has loaded by then, for what
it takes cannot be interrupted well itself.
"""

from __future__ import annotations

import atexit
import os
import signal

from tallymq.cli.exits import Exit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType


def taken() -> None:
    """End the process at once on Ctrl-C, from now on; not where whoever started it wants it ignored (`nohup`, `&`)."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        _set(_leave)


def given_back() -> None:
    """Let Ctrl-C be `KeyboardInterrupt` again. May be called twice."""
    if signal.getsignal(signal.SIGINT) is _leave:
        _set(signal.default_int_handler)


def ignored_at_the_end() -> None:
    """When Python takes itself down, let Ctrl-C no longer turn what was done, and said, into death by a signal."""
    atexit.unregister(_ignore)
    atexit.register(_ignore)


def terminated_as_interrupted() -> Callable[[], object]:
    """Let the first SIGTERM be `KeyboardInterrupt`, for a command that has to clean up; return what undoes that."""
    if signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL:
        return lambda: None
    _set(_interrupt, signal.SIGTERM)
    return lambda: _set(signal.SIG_DFL, signal.SIGTERM)


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    # `timeout` sends it twice, to the process and to its group: the second must not break off the cleaning up.
    signal.signal(signal.SIGTERM, lambda _number, _frame: None)
    raise KeyboardInterrupt


def _ignore() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def _set(handler: signal._HANDLER, number: int = signal.SIGINT) -> None:
    try:
        signal.signal(number, handler)
    except ValueError:
        # Only a program's first thread is ever interrupted; whoever calls from another one has its own ways.
        return


def _leave(_number: int, _frame: FrameType | None) -> None:
    try:
        os.write(2, b"Interrupted.\n")
    finally:
        os._exit(Exit.INTERRUPTED)
