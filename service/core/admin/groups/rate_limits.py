"""The part of a lag scan that finds the groups whose backlog is the work of their own rate limit."""

from tallymq.txn.consumption.group_options import options_of
from tallymq.txn.model.answers import GroupInfo

HOUR_MS = 3_600_000
SHARE_MIN = 0.5
"""A group is at its limit from this share of it. Its leaders divide the limit, and not all may have messages."""

_Limit = tuple[str, str]
"""A group and a topic, which is empty for the limit of the whole group."""


def limit_per_hour(group: GroupInfo, topic: str) -> int:
    """Return the limit that is set for a topic, or for the whole group if `topic` is empty; 0 if there is none."""
    options = options_of(group, topic)
    return options.max_rate_per_hour or options.max_rate * 3_600


class RateLimits:
    """Compares what groups finish between two scans with their limits. A scan uses the verdict of the one before."""

    def __init__(self) -> None:
        self._limits: dict[_Limit, int] = {}
        self._finished: dict[_Limit, int] = {}
        self._finished_before: dict[_Limit, int] = {}
        self._unreached: set[_Limit] = set()

    def note(self, group: GroupInfo, topic: str, finished: int) -> None:
        """Note how many messages of a topic a group has ever finished. Call it also if the group has no lag there."""
        for scope in ("", topic):
            if per_hour := limit_per_hour(group, scope):
                limit = group.name, scope
                self._limits[limit] = per_hour
                self._finished[limit] = self._finished.get(limit, 0) + finished

    def is_reached(self, group: GroupInfo, topic: str) -> bool:
        """Return whether a limit holds a group back on a topic. A limit counts as reached until it is measured."""
        return any(limit_per_hour(group, scope) and (group.name, scope) not in self._unreached for scope in ("", topic))

    def end_scan(self, elapsed_ms: int) -> None:
        """Judge the limits. `elapsed_ms` is the time from the start of the previous scan to the start of this one."""
        self._unreached = set()
        for limit in self._finished.keys() & self._finished_before.keys():
            # Rounded down, because a low limit allows no message at all between two scans.
            expected = int(SHARE_MIN * self._limits[limit] * elapsed_ms / HOUR_MS)
            if self._finished[limit] - self._finished_before[limit] < expected:
                self._unreached.add(limit)
        self._finished_before = self._finished
        self._finished = {}
        self._limits = {}
