"""Where a subscription puts the messages that it has leased."""

from collections.abc import Sequence
from typing import Protocol

from tallymq.proto.broker_logic.model import Delivered
from tallymq.txn.model.commands import LeasedRange


class Sink(Protocol):
    """A front's send buffer for one subscription."""

    def put(self, deliveries: list[Delivered]) -> None:
        """Queue deliveries without waiting. Call `Subscription.sent` for each once the connection has taken it."""

    def report(self, ranges: Sequence[LeasedRange]) -> None:
        """Queue a report of the consumer's open leases. This is called only if the consumer accepts such reports."""

    def unwritten(self) -> Sequence[Delivered]:
        """Return the deliveries that cannot have reached the client.

        The core releases them when the subscription ends.
        """

    def blocked_s(self) -> float | None:
        """Return how long the current write has been blocked, or None if there is none."""
