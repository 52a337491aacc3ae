"""Pushes a consumer group's messages to an endpoint.

Retries, dead letters, filters, rate limits and key order are the group's. Nothing is prefetched, so a lease has to
cover only one request. A lease that expires is refunded: the server was at fault, not the message.
"""

import asyncio
import time
from contextlib import suppress

from tallymq.proto.broker_logic.validation import WAIT_MS_MAX
from tallymq.service.core.errors import Refused
from tallymq.service.core.simple.broker import SimpleBroker
from tallymq.service.core.simple.model import MESSAGES_MAX, Received
from tallymq.service.core.simple.records import plain_size, split_by_plain_size
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.webhooks.breaker import Breaker
from tallymq.service.features.webhooks.model import IN_FLIGHT_BYTES_MAX, HostedWebhook, Outcome

LEASE_MARGIN_MS = 10_000
"""What a lease lasts beyond the timeout. It covers an election, or the breaker's longest pause."""
LINGER_S = 0.01
"""How long a successful request waits for those in flight, to share one acknowledgement and the next lease."""


class Delivery:
    """Delivers for one webhook. `tasks` owns the requests, which may outlive `serve`."""

    def __init__(self, broker: SimpleBroker, hosted: HostedWebhook, tasks: Tasks) -> None:
        self._broker = broker
        self._hosted = hosted
        self._tasks = tasks
        self._principal = hosted.principal
        self._lease_ms = hosted.webhook.timeout_ms + LEASE_MARGIN_MS
        self._breaker = Breaker()
        self._requests = self._unsettled = self._bytes = 0
        self._held: list[str] = []
        """Receipts of messages that found the endpoint down. They stay leased so that each trial gets another message;
        otherwise one that always times out would keep the circuit open."""
        self._lingering: list[str] = []
        """Receipts for the next acknowledgement. Their slots become free together."""
        self._no_requests = asyncio.Event()
        self._changed = asyncio.Event()
        self._polling: asyncio.Timeout | None = None

    async def serve(self) -> None:
        """Lease and send messages until cancelled. Raises Refused, and can then be called again."""
        wait_ms = 0
        while True:
            await self._wait_for_turn()
            messages = await self._receive_past_held() or await self._receive(wait_ms)
            self._hosted.set_state("down" if self._breaker.is_open else "active")
            wait_ms = WAIT_MS_MAX
            fitting, _ = split_by_plain_size(messages)
            count = min(len(fitting), self._free_slots())
            self._broker.release_soon(self._principal, messages[count:])
            for message in messages[:count]:
                self._no_requests.clear()
                self._requests += 1
                self._unsettled += 1
                self._bytes += plain_size(message)
                self._tasks.start(self._deliver(message))

    async def release_held(self) -> None:
        """Give back the messages that wait for the endpoint, with their attempts."""
        while receipts := self._held[:MESSAGES_MAX]:
            with suppress(Refused):
                await self._broker.release(self._principal, receipts)
            del self._held[: len(receipts)]

    def _free_slots(self) -> int:
        if time.monotonic() < self._breaker.resume_s or self._bytes >= IN_FLIGHT_BYTES_MAX:
            return 0
        limit = 1 if self._breaker.is_open else self._hosted.webhook.concurrency
        # Acknowledgements overlap with the next requests, but must not pile up.
        return max(0, min(limit - self._requests, 2 * limit - self._unsettled) - len(self._lingering))

    async def _wait_for_turn(self) -> None:
        while True:
            if (pause_s := self._breaker.resume_s - time.monotonic()) > 0:
                await asyncio.sleep(pause_s)
            elif self._free_slots():
                return
            else:
                self._changed.clear()
                await self._changed.wait()

    async def _receive_past_held(self) -> list[Received]:
        """Return a message for a trial that is not held yet. If there is none or no need, release the held ones."""
        if self._breaker.is_open and 0 < len(self._held) < MESSAGES_MAX:
            with suppress(Refused):
                await self._broker.extend(self._principal, self._held, lease_ms=self._lease_ms)
                if messages := await self._receive(0):
                    return messages
        await self.release_held()
        return []

    async def _receive(self, wait_ms: int) -> list[Received]:
        webhook = self._hosted.webhook
        try:
            async with asyncio.timeout(None) as self._polling:
                return await self._broker.receive(
                    self._principal,
                    webhook.topic,
                    webhook.name,
                    max_messages=self._free_slots(),
                    wait_ms=wait_ms,
                    lease_ms=self._lease_ms,
                    start_at_time_ms=webhook.start_at_ms,
                    manual_attempts=True,
                )
        except TimeoutError:
            return []
        finally:
            self._polling = None

    async def _deliver(self, message: Received) -> None:
        began_s = time.monotonic()
        try:
            try:
                reply = await self._hosted.endpoint.deliver(message)
            finally:
                self._requests -= 1
                if not self._requests:
                    self._no_requests.set()
                self._changed.set()
            self._hosted.count(reply, began_s)
            is_attempt = self._breaker.record(message.id, reply, began_s, time.monotonic())
            self._hosted.set_state("down" if self._breaker.is_open else "active")
            if reply.outcome is Outcome.OK:
                await self._acknowledge(message)
            elif reply.is_gone or reply.outcome is Outcome.UNREACHABLE:
                await self._broker.release(self._principal, [message.receipt])
            elif is_attempt:
                delay_ms = reply.retry_after_ms
                await self._broker.nack(self._principal, [message.receipt], delay_ms=delay_ms, reason=reply.error)
            else:
                self._hold(message)
        except Refused as error:
            self._hosted.note_error(f"{error.name}: a message may be delivered again")
        finally:
            self._unsettled -= 1
            self._bytes -= plain_size(message)
            self._changed.set()

    async def _acknowledge(self, message: Received) -> None:
        """Add a message to the next acknowledgement. The task of the first message sends it."""
        self._lingering.append(message.receipt)
        if len(self._lingering) > 1:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(LINGER_S):
                await self._no_requests.wait()
        receipts, self._lingering = self._lingering, []
        others = len(receipts) - 1
        self._unsettled += others
        self._changed.set()
        try:
            await self._broker.ack(self._principal, receipts)
        finally:
            self._unsettled -= others

    def _hold(self, message: Received) -> None:
        self._held.append(message.receipt)
        # End the long poll, because this message may be the only one left for a trial.
        if self._polling is not None and not self._polling.expired():
            self._polling.reschedule(0)
