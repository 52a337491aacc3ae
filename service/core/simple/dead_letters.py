"""Receives a group's dead letters from all shards. See `consume.dead_letter_reads`."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from random import Random

import structlog

from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.validation import WAIT_MS_MAX, check_range
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.consume.dead_letter_reads import DeadLetterReads
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.simple.model import Received
from tallymq.service.core.simple.records import received_messages
from tallymq.service.core.simple.tokens import Tokens
from tallymq.service.core.tasks import Tasks

POLL_S = 0.5
SHARD_S = 0.25
"""How long a shard without a leader holds up the others."""
_DELETE = 0
"""The `lease_ms` for which `settle_dead_letter` deletes the dead letter."""
_SHORTEST_LEASE_MS = 1

log = structlog.get_logger("tallymq.service.core.simple.dead_letters")


class DeadLetters:
    """Leases and deletes dead letters. Their receipts work only with these methods, which raise Refused."""

    def __init__(self, forwarding: ForwardingBroker, tokens: Tokens, random: Random) -> None:
        self._forwarding = forwarding
        self._tokens = tokens
        self._random = random
        self._tasks = Tasks(lambda error: log.error("releasing dead letters failed", exc_info=error))

    async def receive(
        self, principal: Principal, group: str, *, max_messages: int, wait_ms: int, lease_ms: int
    ) -> list[Received]:
        """Lease up to `max_messages` dead letters of any of the group's topics, waiting up to `wait_ms`."""
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        loop = asyncio.get_running_loop()
        until = loop.time() + wait_ms / 1_000
        shards = [each.shard for each in (await self._forwarding.route(principal)).shards]
        while True:
            for shard in self._random.sample(shards, len(shards)):
                if found := await self._lease(principal, group, shard, max_messages, lease_ms):
                    return [each for delivered in found for each in received_messages(delivered, group, self._tokens)]
            if loop.time() >= until or self._forwarding.draining.begun.is_set():
                return []
            await asyncio.sleep(min(POLL_S, until - loop.time()))

    async def delete(self, principal: Principal, receipt: str) -> None:
        """Delete a dead letter. A repeat succeeds."""
        await self._settle(principal, receipt, lease_ms=_DELETE)

    async def extend(self, principal: Principal, receipt: str, lease_ms: int) -> None:
        """Let a dead letter's lease run for `lease_ms` from now."""
        await self._settle(principal, receipt, max(lease_ms, _SHORTEST_LEASE_MS))

    def release_soon(self, principal: Principal, letters: Sequence[Received]) -> None:
        """Give back dead letters that reached no client. If that fails, their leases expire."""
        if letters:
            self._tasks.start(self._release(principal, [each.receipt for each in letters]))

    async def _release(self, principal: Principal, receipts: list[str]) -> None:
        with suppress(Refused), deadline(None):
            for receipt in receipts:
                await self.extend(principal, receipt, _SHORTEST_LEASE_MS)

    async def _lease(self, principal: Principal, group: str, shard: int, count: int, lease_ms: int) -> list[Delivered]:
        try:
            with deadline(SHARD_S):
                return await self._forwarding.call(
                    DeadLetterReads.lease_dead_letters, principal, group, shard, count, lease_ms
                )
        except Refused as error:
            if not error.row.retryable:
                raise
            return []

    async def _settle(self, principal: Principal, receipt: str, lease_ms: int) -> None:
        group, leased = self._tokens.lease(receipt, "receipt")
        shards = (await self._forwarding.topic(principal, leased.topic)).queue_shards
        shard = shards[leased.queue] if leased.queue < len(shards) else None
        await self._forwarding.leader(shard)(DeadLetterReads.settle_dead_letter, principal, group, leased, lease_ms)
