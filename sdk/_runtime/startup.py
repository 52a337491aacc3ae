"""Lets a worker command start before the broker does."""

import threading
from collections.abc import Callable
from contextlib import suppress

from tallymq._base.flows import Flow
from tallymq._runtime.signals import on_sigterm
from tallymq.exceptions import OutcomeUnknown, Refused, Unavailable

PROBE_S = 2.0
PAUSE_S = 0.5


def wait_for_broker(
    ask: Callable[..., object], sleep: Callable[[float], object], say: Callable[[str], object]
) -> Flow[bool]:
    """Repeat `ask`, an admin call, until the broker answers. Return False after SIGTERM or Ctrl-C."""
    stop = threading.Event()
    reported = ""
    with on_sigterm(stop.set), suppress(KeyboardInterrupt):
        while not stop.is_set():
            try:
                with suppress(Refused):
                    yield ask(timeout_s=PROBE_S)
                return not stop.is_set()
            except (Unavailable, OutcomeUnknown) as error:
                if error.message != reported:
                    say(f"Waiting for the broker: {error.message}")
                reported = error.message
                yield sleep(PAUSE_S)
    return False
