"""Lets SIGTERM end one of our programs when it is process 1, as in a container.

The kernel drops a signal for which process 1 has no handler, so `docker stop` would wait for its timeout and then kill.
An entry point calls `defer_sigterm` before its imports. Once the command is known to keep running, it calls
`exit_on_sigterm`. Any other command finishes its work, as it would without a handler.

In other processes, and without `defer_sigterm`, nothing here has an effect. This module imports only what Python has
already loaded, because its own import cannot be protected.
"""

import os
import signal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType


class _Sigterm:
    """The handler that stands in for the default action."""

    def __init__(self) -> None:
        self.has_arrived = False
        self.is_deferred = True

    def __call__(self, _number: int, _frame: FrameType | None) -> None:
        # A later handler may call its predecessor, as that of `Tally.run` does. The stop is then that handler's job.
        is_current = signal.getsignal(signal.SIGTERM) is self
        if is_current:
            self.has_arrived = True
            self.exit_if_due()

    def exit_if_due(self) -> None:
        if self.has_arrived and not self.is_deferred:
            # What a shell reports for any other process that SIGTERM has ended.
            os._exit(128 + signal.SIGTERM)


def defer_sigterm() -> None:
    """As process 1, remember a SIGTERM from now on."""
    if os.getpid() == 1 and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        _set(_Sigterm())


def exit_on_sigterm() -> None:
    """Exit for a SIGTERM that was deferred, or that arrives while the program has no handler of its own."""
    handler = signal.getsignal(signal.SIGTERM)
    if isinstance(handler, _Sigterm):
        handler.is_deferred = False
        handler.exit_if_due()


def has_default_sigterm() -> bool:
    """Return whether SIGTERM has its default action, or the stand-in for it."""
    handler = signal.getsignal(signal.SIGTERM)
    return handler is signal.SIG_DFL or isinstance(handler, _Sigterm)


def restore_sigterm() -> None:
    """Undo `defer_sigterm`."""
    if isinstance(signal.getsignal(signal.SIGTERM), _Sigterm):
        _set(signal.SIG_DFL)


def _set(handler: signal._HANDLER) -> None:
    try:
        signal.signal(signal.SIGTERM, handler)
    except ValueError:
        # Only the main thread receives signals.
        return
