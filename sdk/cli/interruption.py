"""Ctrl-C handling before and after a command runs.

Startup is mostly imports, and a KeyboardInterrupt there would surface as a library's traceback or be swallowed by an
optional import. Nothing needs cleanup yet, so the process just exits. This module imports only what Python has already
loaded, because its own import cannot be protected.
"""

import atexit
import os
import signal

from tallymq._base.process_one import exit_on_sigterm, has_default_sigterm
from tallymq.cli.exits import Exit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType


def taken() -> None:
    """Exit at once on Ctrl-C from now on, unless the parent process has it ignored (`nohup`, `&`)."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        _set(_leave)


def given_back() -> None:
    """Restore `KeyboardInterrupt`. Idempotent."""
    if signal.getsignal(signal.SIGINT) is _leave:
        _set(signal.default_int_handler)


def ignored_at_the_end() -> None:
    """Ignore Ctrl-C during interpreter shutdown, so that it cannot replace the command's exit code."""
    atexit.unregister(_ignore)
    atexit.register(_ignore)


def terminated_as_interrupted() -> Callable[[], object]:
    """Turn the first SIGTERM into `KeyboardInterrupt`, for a command that must clean up. Return the undo function."""
    if not has_default_sigterm():
        return lambda: None
    exit_on_sigterm()
    default = signal.getsignal(signal.SIGTERM)
    _set(_interrupt, signal.SIGTERM)
    return lambda: _set(default, signal.SIGTERM)


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    # `timeout` signals the process and then its group; the second signal must not abort the cleanup.
    signal.signal(signal.SIGTERM, lambda _number, _frame: None)
    raise KeyboardInterrupt


def _ignore() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def _set(handler: signal._HANDLER, number: int = signal.SIGINT) -> None:
    try:
        signal.signal(number, handler)
    except ValueError:
        # Only the main thread receives signals.
        return


def _leave(_number: int, _frame: FrameType | None) -> None:
    try:
        os.write(2, b"Interrupted.\n")
    finally:
        os._exit(Exit.INTERRUPTED)
