"""Tells health of a background loop that keeps failing."""

import math

from tallymq._base.clock import monotonic
from tallymq.types import Health

FAILING_S = 10.0
"""How long every try must have failed before health names the loop."""
CAUSE_LENGTH_MAX = 300
_KEEPS_FAILING = " keeps failing"


class FailureStreak:
    """The failures of one loop since its last success. `work` names the loop, as in "Shipping the outbox".

    If nothing makes the loop try again, a streak that has had no failure for `lapse_s` is over.
    """

    def __init__(self, work: str, lapse_s: float = math.inf) -> None:
        self._work = work
        self._lapse_s = lapse_s
        self._first_time: float | None = None
        self._last_time = 0.0
        self._problem = ""

    def failed(self, error: BaseException, *, took_s: float = 0.0) -> None:
        """Record a try that has failed. The time for which it hung counts as failing too."""
        if self._first_time is None or self._has_lapsed:
            self._first_time = monotonic() - took_s
            self._problem = ""
        self._last_time = monotonic()
        if self._last_time - self._first_time >= FAILING_S:
            # Later lines of a driver's error may quote rows.
            first_line = str(error).partition("\n")[0][:CAUSE_LENGTH_MAX]
            self._problem = f"{self._work}{_KEEPS_FAILING}: {type(error).__name__}: {first_line}".removesuffix(": ")

    def succeeded(self) -> None:
        """Record a try that has succeeded."""
        self._first_time = None
        self._problem = ""

    @property
    def _has_lapsed(self) -> bool:
        return monotonic() - self._last_time > self._lapse_s

    def health(self) -> Health:
        """Return the loop's part of the client's health. Thread-safe."""
        problem = self._problem
        problems = (problem,) if problem and not self._has_lapsed else ()
        return Health(is_live=True, problems=problems, background_problems=problems)


def without_cause(problem: str) -> str:
    """Return a problem for a page that needs no credential. A driver's error may name hosts and accounts."""
    work, found, _cause = problem.partition(_KEEPS_FAILING)
    return f"{work}{found}. The log has the cause." if found else problem
