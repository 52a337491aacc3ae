"""A stream's part of the budget of request bytes. It is taken in steps, so most frames cost only a comparison."""

import asyncio
import sys
from collections.abc import Callable

from tallymq.service.core.errors import Refused
from tallymq.service.core.shares.pool import Shares

FREE_BYTES = 16 << 10
"""What a stream may have in flight without the budget, so that its decisions always pass."""
SHRINK_S = 1.0


class ByteWindow:
    """The stream calls `resize` whenever its bytes in flight are not in `range(low, high)`, and `close` at its end."""

    def __init__(self, budget: Shares, principal: str, bytes_max: int) -> None:
        self.low, self.high = 0, FREE_BYTES
        self.is_exceeded = False
        """Whether the budget does not cover the bytes in flight. The stream then rejects new messages."""
        self.in_flight: Callable[[], int] = lambda: 0
        """Set by the stream, so that an idle one gives its part back."""
        self._budget = budget
        self._principal = principal
        self._bytes_max = bytes_max
        self._taken = 0
        self._timer: asyncio.TimerHandle | None = None

    def resize(self, in_flight: int) -> bool:
        """Cover so many bytes if the budget allows it. Return whether the stream must stop reading."""
        wanted = max(in_flight + 1 - FREE_BYTES, 0)
        if wanted > self._taken:
            self.is_exceeded = not self._budget.take(self._principal, wanted - self._taken)
            self._taken = self._taken if self.is_exceeded else wanted
        else:
            self.is_exceeded = False
        if self._taken and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(SHRINK_S, self._shrink)
        self.high = min(FREE_BYTES + self._taken, self._bytes_max)
        # While it is exceeded, every change must come here.
        self.low = self.high if self.is_exceeded else 0
        return self.is_exceeded or in_flight >= self._bytes_max

    def refusal(self) -> Refused:
        """Return the error for a frame that the budget does not cover."""
        return self._budget.refusal(self._principal)

    def close(self) -> None:
        """Give everything back. The frames that are still in flight take nothing more."""
        if self._timer is not None:
            self._timer.cancel()
        self._budget.give_back(self._principal, self._taken)
        self.low, self.high, self._taken = 0, sys.maxsize, 0

    def _shrink(self) -> None:
        unused = self._taken - min(max(self.in_flight() + 1 - FREE_BYTES, 0), self._taken)
        self._budget.give_back(self._principal, unused)
        self._taken -= unused
        self.high = min(FREE_BYTES + self._taken, self._bytes_max)
        self._timer = asyncio.get_running_loop().call_later(SHRINK_S, self._shrink) if self._taken else None
