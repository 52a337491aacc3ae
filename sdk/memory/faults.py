"""Fault injection. Each fault fires a set number of times. Callers hold the broker's lock."""

from collections import Counter

from tallymq.exceptions import ConfigurationError

STEPS = ("prepared", "database_commit")
REPLIES = ("publish", "prepare", "commit", "rollback")
TWICE = "twice"


class Faults:
    """The armed faults and their remaining counts."""

    def __init__(self) -> None:
        self._armed: Counter[str] = Counter()

    def arm(self, what: str, allowed: tuple[str, ...], times: int) -> None:
        """Arm a fault for the next `times` occasions. Raises ConfigurationError for an unknown fault."""
        if what not in allowed:
            raise ConfigurationError(f"There is no such fault as {what!r}.", hint=f"One of: {', '.join(allowed)}.")
        if times < 1:
            raise ConfigurationError(f"times is 1 or more, not {times}.")
        self._armed[what] += times

    def take(self, what: str) -> bool:
        """Return whether the fault fires now, and if so decrement its count."""
        if not self._armed[what]:
            return False
        self._armed[what] -= 1
        return True
