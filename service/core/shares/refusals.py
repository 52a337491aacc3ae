"""Delays the refusals of a principal that ignores retry times, because even a refused publish costs CPU time.

The delay is part of the retry time, and is deducted from it. So a caller that ignores retry times repeats its call
about as rarely as one that waits, and a caller that waits repeats it when it would have without the delay. That
matters because many patient callers of one principal cannot be told from one impatient caller.
"""

import asyncio
from collections.abc import Sequence
from time import monotonic

from tallymq.proto.broker_logic.limits import BURST_S, Buckets
from tallymq.service.core.bounded import Bounded
from tallymq.service.core.errors import Refused
from tallymq.service.core.lifecycle import time_left_s

COST_PER_S = 20
"""A principal's budget for refusals within the retry time of its previous one. 1 takes about a millisecond."""
MESSAGES_PER_COST = 100
BYTES_PER_COST = 256 << 10
DELAY_MS_MAX = 500
"""Short enough that a client's timeout, which the server may not know, does not turn a refusal into a doubt."""
PRINCIPALS_MAX = 10_000


def cost_of(message_count: int, size_bytes: int) -> int:
    """Return what the refusal of a call costs, in units of the smallest call."""
    return 1 + message_count // MESSAGES_PER_COST + size_bytes // BYTES_PER_COST


class Refusals:
    """The recent refusals of each principal on one node or gateway, by the principal's name."""

    def __init__(self) -> None:
        self._budgets = Buckets()
        self._retry_at_s = Bounded[str, float](PRINCIPALS_MAX)

    def is_over_budget(self, name: str) -> bool:
        """Return whether a principal's next refusal would be delayed."""
        return self._budgets.credit_s(name, COST_PER_S, monotonic()) <= 0

    async def delayed(self, name: str, error: Refused, cost: int) -> Refused:
        """Return the error to raise, once it is time to. One without a retry time is returned at once."""
        (error,) = await self.all_delayed(name, [error], cost)
        return error

    async def all_delayed(self, name: str, errors: Sequence[Refused], cost: int) -> Sequence[Refused]:
        """Like `delayed`, for the errors of a batch, which share a reply."""
        wait_ms = min([error.retry_after_ms for error in errors])
        if not wait_ms:
            return errors
        delay_ms = self._delay_ms(name, wait_ms, cost)
        if not delay_ms:
            return errors
        await asyncio.sleep(delay_ms / 1_000)
        return [with_retry_time(error, error.retry_after_ms - delay_ms) for error in errors]

    def _delay_ms(self, name: str, wait_ms: int, cost: int) -> int:
        """Count a refusal, and return for how long to delay it."""
        now_s = monotonic()
        credit_s = self._budgets.credit_s(name, COST_PER_S, now_s)
        is_early = now_s < (self._retry_at_s.get(name) or 0.0)
        self._retry_at_s.put(name, now_s + wait_ms / 1_000)
        # The debt is bounded, so that the delays end soon after a flood.
        if is_early and credit_s > -BURST_S:
            self._budgets.take(name, COST_PER_S, 1.0, min(cost, COST_PER_S), now_s)
        if credit_s > 0:
            return 0
        delay_ms = min(wait_ms, DELAY_MS_MAX)
        if (left_s := time_left_s()) is not None:
            # The other half is for the reply's way back.
            delay_ms = min(delay_ms, int(max(left_s, 0) / 2 * 1_000))
        return delay_ms


def with_retry_time(error: Refused, retry_after_ms: int) -> Refused:
    """Return a copy of an error with another retry time. That is at least 1 ms, because 0 means that there is none."""
    copy = error.amended()
    copy.retry_after_ms = max(retry_after_ms, 1)
    return copy
