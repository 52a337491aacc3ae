"""Raises an exception at each point of the client's code in turn, as a signal handler may."""

import gc
import inspect
import itertools
import sys
from collections.abc import Iterator

import pytest

UNAWAITED = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


class Interruption:
    """Raises KeyboardInterrupt at one point of its block, and keeps it with its traceback, as a REPL does.

    Python runs signal handlers when a function begins and when a built-in returns. Those points are counted from the
    first call of the function `after`.
    """

    def __init__(self, after: str, point: int) -> None:
        self._after = after
        self._points_left = point
        self._is_counting = False
        self.error: KeyboardInterrupt | None = None

    def __enter__(self) -> None:
        sys.setprofile(self._on_event)

    def __exit__(self, _kind, error, _trace) -> bool:
        sys.setprofile(None)
        return error is self.error

    def _on_event(self, frame, event, _argument) -> None:
        if not frame.f_globals.get("__name__", "").startswith("tallymq."):
            return
        if any(each.f_code.co_name == "__del__" for each in (frame, frame.f_back)):
            return  # Python ignores an exception there.
        self._is_counting |= frame.f_code.co_name == self._after
        # An exception from the profiler would skip the handlers of a generator that is being resumed.
        is_start = event == "call" and not frame.f_code.co_flags & inspect.CO_GENERATOR
        if self._is_counting and (is_start or event == "c_return"):
            self._points_left -= 1
            if self._points_left < 0:
                self.error = KeyboardInterrupt()
                raise self.error


def interruptions(after: str) -> Iterator[Interruption]:
    """Yield an interruption for each point, until a block ends before its point."""
    for point in itertools.count():
        interruption = Interruption(after, point)
        yield interruption
        if interruption.error is None:
            assert point, f"{after}() was never called"
            gc.collect()  # While UNAWAITED applies.
            return
