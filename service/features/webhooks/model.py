"""What the parts of a running webhook share: its endpoint, the endpoint's replies, and its status."""

import asyncio
import time
from collections import Counter
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple, Protocol

import structlog

from tallymq.service.core.access.authorizer import WEBHOOK_CREDENTIAL, Principal
from tallymq.service.core.errors import clipped
from tallymq.service.core.simple.model import Received, TransactionCheck
from tallymq.service.features.webhooks.assignment import DISABLED, Status
from tallymq.txn.model.webhook import Webhook

ERROR_BYTES_MAX = 300
IN_FLIGHT_BYTES_MAX = 16 << 20
"""A webhook takes no more work while the bodies of its requests have this size."""

log = structlog.get_logger("tallymq.service.features.webhooks")


class Outcome(Enum):
    """How a request ended."""

    OK = "ok"
    REJECTED = "rejected"
    """The endpoint is up, and has failed this request."""
    UNAVAILABLE = "unavailable"
    """It did not answer, or said that it cannot serve. That is usually an outage, but the request may be the cause."""
    UNREACHABLE = "unreachable"
    """There was no connection, so nothing was sent."""


class Reply(NamedTuple):
    """The result of a request. `error` holds nothing of the URL's path or of the response's body."""

    outcome: Outcome
    error: str = ""
    retry_after_ms: int = 0
    commit: bool | None = None
    """The answer to a check; None for unknown."""
    is_gone: bool = False
    """The endpoint wants no more requests."""


class Endpoint(Protocol):
    """The receiver of one webhook. A request ends within the webhook's timeout, and a failure is a `Reply` too."""

    async def deliver(self, message: Received) -> Reply:
        """Send a message."""

    async def ask(self, check: TransactionCheck) -> Reply:
        """Send a transaction check."""

    async def close(self) -> None:
        """Close the connections."""


@dataclass
class HostedWebhook:
    """One revision of a webhook on this server."""

    webhook: Webhook
    endpoint: Endpoint
    status: Status
    requests: Counter[Outcome] = field(default_factory=Counter)
    request_s: float = 0.0
    stopping: asyncio.Event = field(default_factory=asyncio.Event)
    """Set to take no more work and finish the requests in flight."""
    ending: asyncio.Event = field(default_factory=asyncio.Event)
    """Set to give up the webhook. A disabled one is kept until then, for its status and its metrics."""

    def end(self) -> None:
        """Finish the requests in flight, and give up the webhook."""
        self.stopping.set()
        self.ending.set()

    def disable(self) -> None:
        """Send nothing more. The next heartbeat has the leader record that."""
        self.set_state(DISABLED)
        self.stopping.set()

    @property
    def principal(self) -> Principal:
        """The owner. The webhook depends on its grants, but not on any of its keys."""
        if not self.webhook.owner:
            return Principal()
        return Principal(self.webhook.owner, credential=WEBHOOK_CREDENTIAL, issued_ms=self.webhook.revision)

    def count(self, reply: Reply, began_s: float) -> None:
        """Record a request that began at this monotonic time."""
        self.requests[reply.outcome] += 1
        self.request_s += time.monotonic() - began_s
        if reply.outcome is Outcome.OK:
            self.status.succeeded += 1
        else:
            self.status.failed += 1
            self.note_error(reply.error)
        if reply.is_gone:
            self.disable()

    def note_error(self, error: str) -> None:
        """Keep an error for `tallymq webhook show`."""
        self.status.last_error = clipped(error, ERROR_BYTES_MAX)
        self.status.last_error_time_ms = int(time.time() * 1_000)

    def set_state(self, state: str) -> None:
        """Report the state "active", "down" or "blocked", unless the webhook is disabled."""
        if self.status.state not in (state, DISABLED):
            self.status.state = state
            error = "" if state == "active" else self.status.last_error
            log.info("webhook state changed", webhook=self.webhook.id, state=state, error=error)
