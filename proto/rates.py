"""A group's rate limit, which the API gives per second and, if that is no whole number, also per hour."""

from typing import Any, NamedTuple

HOUR_S = 3_600


class GroupRate(NamedTuple):
    """A group's rate limit. If `per_hour` is not 0, it is the exact limit, and `per_second` is rounded up."""

    per_second: int
    per_hour: int = 0

    def fields(self) -> dict[str, Any]:
        """Return the fields of `GroupOptions` that set this limit."""
        return {"max_rate": self.per_second, "max_rate_per_hour": self.per_hour}


def rate_per_second(per_hour: int) -> int:
    """Return an hourly rate in messages per second, rounded up."""
    return -(-per_hour // HOUR_S)
