"""Proposals that wait to be applied. Every caller is notified exactly once, whatever happens."""

from collections import deque
from collections.abc import Callable
from enum import Enum
from typing import Any

import msgspec


class ProposalKind(Enum):
    """How a proposal ended."""

    APPLIED = "applied"
    UNKNOWN = "unknown"
    """The entry was appended, then the leader stepped down or the shard stopped. It may or may not be applied."""
    NOT_LEADER = "not leader"
    """Nothing was appended."""
    REFUSED = "refused"
    """Nothing was appended: a membership rule forbids the change. `result` is the ChangeRejection."""
    OVERLOADED = "overloaded"
    """Nothing was appended: too many bytes are waiting to be applied."""


class ProposalOutcome(msgspec.Struct, frozen=True):
    """The outcome of a proposal.

    `result` is the return value of `apply` if APPLIED, a ChangeRejection if REFUSED, and otherwise None.
    """

    kind: ProposalKind
    index: int = 0
    result: object = None


UNKNOWN = ProposalOutcome(ProposalKind.UNKNOWN)
NOT_LEADER = ProposalOutcome(ProposalKind.NOT_LEADER)
OVERLOADED = ProposalOutcome(ProposalKind.OVERLOADED)

Done = Callable[[ProposalOutcome], None]
Notify = Callable[[Callable[[Any], None], Any], None]
"""The type of `PendingProposals.notify`."""


class _Waiter(msgspec.Struct, frozen=True):
    index: int
    size_bytes: int
    done: Done


class PendingProposals:
    """The callers that wait for this leader's entries, in log order. A leader that steps down abandons them."""

    def __init__(self) -> None:
        self._waiters: deque[_Waiter] = deque()
        self.size_bytes = 0
        self.callback_failures = 0

    def add(self, index: int, size_bytes: int, done: Done) -> None:
        """Register the caller that waits for the entry at `index`."""
        self._waiters.append(_Waiter(index, size_bytes, done))
        self.size_bytes += size_bytes

    def applied(self, index: int, result: object) -> None:
        """Notify the caller that waits for the entry at `index`, if there is one."""
        if self._waiters and self._waiters[0].index == index:
            waiter = self._waiters.popleft()
            self.size_bytes -= waiter.size_bytes
            self.notify(waiter.done, ProposalOutcome(ProposalKind.APPLIED, index, result))

    def abandon(self) -> None:
        """Notify all callers that their outcome is unknown."""
        waiters, self._waiters, self.size_bytes = self._waiters, deque(), 0
        for waiter in waiters:
            self.notify(waiter.done, UNKNOWN)

    def notify[T](self, done: Callable[[T], None], outcome: T) -> None:
        """Run a caller's callback. An exception from it is counted and never propagates into Raft."""
        try:
            done(outcome)
        except Exception:  # noqa: BLE001 - a caller's bug must not cause an entry to be applied twice
            self.callback_failures += 1
