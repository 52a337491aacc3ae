"""Groups the postponements that are due at nearly the same time, so that they share one call."""

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

LATE_SHARE_MAX = 0.01
LATE_S_MAX = 1.0
"""Sharing a call may delay a message by that share of its own delay, but by at most this long."""


class Postponement[Delivery](NamedTuple):
    """A message that a handler has postponed."""

    leased: Delivery
    delay_ms: int
    due_time: float
    """In loop time."""

    def latest_time(self, now: float) -> float:
        """Return the latest due time that the message may be given.

        Like the delay of a nack, its delay may count from the call. So equal delays always share one, however short.
        """
        delay_s = self.delay_ms / 1000
        return max(now + delay_s, self.due_time + min(LATE_S_MAX, LATE_SHARE_MAX * delay_s))


def by_due_time[Delivery](
    postponements: Iterable[Postponement[Delivery]], now: float
) -> list[list[Postponement[Delivery]]]:
    """Return groups whose messages can all get the due time of their last one. The earliest group comes first."""
    groups: list[list[Postponement[Delivery]]] = []
    latest_time = -math.inf
    for each in sorted(postponements, key=lambda each: each.due_time):
        if each.due_time > latest_time:
            groups.append([])
            latest_time = math.inf
        groups[-1].append(each)
        latest_time = min(latest_time, each.latest_time(now))
    return groups


def delay_ms_of[Delivery](group: Sequence[Postponement[Delivery]], now: float) -> int:
    """Return the delay for a call that is sent now. It is at least 1, because 0 would make the call a release."""
    left_ms = math.ceil((group[-1].due_time - now) * 1000)
    # Rounding must not exceed the longest delay that the broker takes.
    return max(1, min(left_ms, max(each.delay_ms for each in group)))
