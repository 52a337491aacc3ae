"""A circuit breaker that tells an endpoint's outage from a message that the endpoint cannot handle.

Both can look like a timeout or a 502. So such a failure counts as an attempt only if the message has failed this way
before, and the endpoint has answered another request since. No clock is read here.
"""

from math import inf

from tallymq.service.core.bounded import Bounded
from tallymq.service.features.webhooks.model import Outcome, Reply

PAUSE_S_MIN, PAUSE_S_MAX = 0.05, 5.0
SUSPECTS_MAX = 4_096


class Breaker:
    """No request may begin before `resume_s`. While the circuit is open, only one may be in flight."""

    def __init__(self) -> None:
        self.resume_s = -inf
        self._pause_s = 0.0
        self._down_s = -inf
        """When the circuit last opened, or a trial failed."""
        self._up_s = -inf
        """When the latest request began that the endpoint answered. Its end would prove less: replies can be late."""
        self._suspects = Bounded[str, float](SUSPECTS_MAX)
        """When each message last found the endpoint unavailable."""

    @property
    def is_open(self) -> bool:
        """Whether the endpoint counts as down."""
        return self._down_s > self._up_s

    def record(self, message_id: str, reply: Reply, began_s: float, now_s: float) -> bool:
        """Take note of a request, and return whether it counts as an attempt."""
        failed_s = self._suspects.pop(message_id)
        if reply.outcome in (Outcome.OK, Outcome.REJECTED):
            self._up_s = max(self._up_s, began_s)
            return True
        self.resume_s = max(self.resume_s, now_s + reply.retry_after_ms / 1_000)
        if reply.outcome is Outcome.UNAVAILABLE:
            self._suspects.put(message_id, now_s)
            if failed_s is not None and failed_s < self._up_s and not self.is_open:
                return True
        # Requests that were in flight together are one failure.
        if began_s >= self._down_s:
            self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX) if self.is_open else PAUSE_S_MIN
            self._down_s, self.resume_s = now_s, max(self.resume_s, now_s + self._pause_s)
        return False
