"""Shared subscriptions. Each is a consumer group, whose members lease messages and skip those outside the filter."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Refused
from tallymq.service.core.simple.model import Received
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mqtt.calls import RETRY_S
from tallymq.service.features.mqtt.catalog import Catalog
from tallymq.service.features.mqtt.feeds import GONE
from tallymq.service.features.mqtt.model import Stored
from tallymq.service.features.mqtt.names import parse_filter, tree_of
from tallymq.service.features.mqtt.store import shared_group

BATCH_MESSAGES, BATCH_MESSAGES_MAX = 32, 512
"""A member aims to lease this many matching messages at a time, and leases at most that many in all."""
WAIT_MS = 20_000

Deliver = Callable[[Stored, Callable[[], None]], None]
"""Takes a message, and what to call once the client has it."""


class Member:
    """A session's part in the shared subscription `$share/NAME/FILTER`, on one topic. `tasks` outlives the session."""

    def __init__(self, core: Core, catalog: Catalog, tasks: Tasks, principal: Principal, text: str, topic: str) -> None:
        share, pattern = parse_filter(text)
        self._core = core
        self._catalog = catalog
        self._tasks = tasks
        self._principal = principal
        self._topic = topic
        self._group = shared_group(principal, share, pattern)
        self._tree = tree_of(pattern)
        self._open: dict[str, Received] = {}
        self._done: list[str] = []
        self._progressed = asyncio.Event()

    async def join(self, *, start_at_latest: bool) -> None:
        """Give the group a position unless it has one. Raises Refused."""
        forwarding, principal = self._core.forwarding, self._principal
        for shard in set((await forwarding.topic(principal, self._topic)).queue_shards):
            await forwarding.join_group(principal, self._group, self._topic, shard, start_at_latest=start_at_latest)

    async def run(self, deliver: Deliver, is_shadowed: Callable[[Stored], bool]) -> None:
        """Deliver until cancelled, then give back what the client has not acknowledged. Raises Refused."""
        count = BATCH_MESSAGES
        try:
            while not self._core.draining.begun.is_set():
                for each in await self._receive(count):
                    stored = self._catalog.stored(each)
                    if self._tree.match(stored.message.name) and not is_shadowed(stored):
                        self._open[each.receipt] = each
                        deliver(stored, partial(self._finish, each.receipt))
                    else:
                        self._done.append(each.receipt)
                count = min(BATCH_MESSAGES + len(self._done), BATCH_MESSAGES_MAX)
                while self._open or self._done:
                    if not self._done:
                        await self._progressed.wait()
                    self._progressed.clear()
                    await self._acknowledge()
        finally:
            self._core.simple.release_soon(self._principal, list(self._open.values()))
            self._core.draining.wait_for(self._tasks.start(self._acknowledge()))

    async def _receive(self, count: int) -> list[Received]:
        try:
            return await self._core.simple.receive(
                self._principal, self._topic, self._group, max_messages=count, wait_ms=WAIT_MS, start_at_latest=True
            )
        except Refused as refused:
            if not refused.row.retryable and refused.name not in GONE:
                raise
        await asyncio.sleep(RETRY_S)
        return []

    def _finish(self, receipt: str) -> None:
        del self._open[receipt]
        self._done.append(receipt)
        self._progressed.set()

    async def _acknowledge(self) -> None:
        """If this fails, the leases expire and the messages are delivered again."""
        if receipts := list(self._done):
            with suppress(Refused):
                await self._core.simple.ack(self._principal, receipts)
            del self._done[: len(receipts)]
