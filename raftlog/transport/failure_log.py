"""Rate-limited logging of connection failures: a new reason is logged at once, a repeated one once a minute."""

import logging
from collections.abc import Callable

LOG = logging.getLogger("tallymq.raftlog.transport.links")

REPEATED_S = 60.0
UNACCEPTED_MAX = 256
"""Maximum number of (host, reason) pairs remembered for unidentified callers."""
STRANGERS_PER_S = 5
"""Maximum log lines per second about unidentified callers, so that they cannot fill the disk."""


class FailureLog:
    """Logs one node's connection failures. `now_s` is a monotonic clock."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._members: dict[str, tuple[str, float]] = {}
        self._unaccepted: dict[tuple[str, str], float] = {}
        self._second = 0
        self._logged_in_second = 0

    def member(self, node: str, address: str, reason: str, *, expected: bool) -> None:
        """Log a failed outgoing connection. An `expected` one, such as a restart, is a warning only if it lasts."""
        last_reason, last_s = self._members.get(node, (None, 0.0))
        now_s = self._now_s()
        is_repeated = last_reason == reason
        if is_repeated and now_s - last_s < REPEATED_S:
            return
        self._members[node] = (reason, now_s)
        level = logging.INFO if expected and not is_repeated else logging.WARNING
        LOG.log(level, "no connection with node %s at %s: %s", node, address, reason, extra={"peer": node})

    def note_success(self, node: str) -> None:
        """Note a successful connection, so that the peer's next failure is logged at once."""
        self._members.pop(node, None)

    def note_unaccepted(self, address: str, reason: str) -> None:
        """Log an incoming connection that ended before it was accepted."""
        now_s = self._now_s()
        key = (address.rpartition(":")[0], reason)
        if now_s - self._unaccepted.get(key, -REPEATED_S) < REPEATED_S or not self._may_log(now_s):
            return
        self._unaccepted.pop(key, None)
        if len(self._unaccepted) >= UNACCEPTED_MAX:
            del self._unaccepted[next(iter(self._unaccepted))]
        self._unaccepted[key] = now_s
        LOG.warning("closed a connection with %s before it was accepted: %s", address, reason)

    def _may_log(self, now_s: float) -> bool:
        if int(now_s) != self._second:
            self._second, self._logged_in_second = int(now_s), 0
        self._logged_in_second += 1
        return self._logged_in_second <= STRANGERS_PER_S
