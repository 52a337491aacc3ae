"""Passes a producer group's transaction checks to an endpoint, and applies its answers.

An undecided transaction is checked again with backoff and has no attempts to lose, so no circuit breaker is needed.
"""

import asyncio
import time

from tallymq.service.core.errors import Refused
from tallymq.service.core.simple.broker import SimpleBroker
from tallymq.service.core.simple.model import TransactionCheck
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.webhooks.model import IN_FLIGHT_BYTES_MAX, HostedWebhook, Outcome


class CheckCallback:
    """Holds the check session of one webhook. `tasks` owns the requests, which may outlive `serve`."""

    def __init__(self, broker: SimpleBroker, hosted: HostedWebhook, tasks: Tasks) -> None:
        self._broker = broker
        self._hosted = hosted
        self._tasks = tasks
        self._in_flight: dict[str, int] = {}
        """The size of each transaction that the endpoint is being asked about."""
        self._answered = asyncio.Event()

    async def serve(self) -> None:
        """Send checks until cancelled. Raises Refused, and can then be called again."""
        webhook, in_flight = self._hosted.webhook, self._in_flight
        async with self._broker.checks(self._hosted.principal, webhook.name, client="webhook") as stream:
            self._hosted.set_state("active")
            while True:
                while len(in_flight) >= webhook.concurrency or sum(in_flight.values()) >= IN_FLIGHT_BYTES_MAX:
                    self._answered.clear()
                    await self._answered.wait()
                for check in await stream.take():
                    if check.id not in in_flight:
                        in_flight[check.id] = sum(len(each.body) for each in check.messages)
                        self._tasks.start(self._ask(check))

    async def _ask(self, check: TransactionCheck) -> None:
        hosted = self._hosted
        began_s = time.monotonic()
        try:
            reply = await hosted.endpoint.ask(check)
            hosted.count(reply, began_s)
            hosted.set_state("active" if reply.outcome in (Outcome.OK, Outcome.REJECTED) else "down")
            if reply.commit is not None:
                decide = self._broker.commit if reply.commit else self._broker.rollback
                await decide(hosted.principal, check.transaction_id)
        except Refused as error:
            hosted.note_error(f"{error.name} for the answer about transaction {check.id}")
        finally:
            del self._in_flight[check.id]
            self._answered.set()
