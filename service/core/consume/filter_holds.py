"""Tells the metadata shard's leader which filters the consumers of this node or gateway have subscribed with."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Protocol

from msgspec.structs import replace

from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.errors import Refused, from_exception
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.shares.pools import Pools
from tallymq.service.core.tasks import Tasks

POLLER_LIVE_S = 10.0
"""How long a consumer that polls counts as live after its last poll."""
RETRY_S = 0.2
RELEASE_S = 1.0
"""The pause between the requests to remove one filter."""
HELD_MAX = 10_000

_Key = tuple[Principal, str, str, Filter]
ClaimCall = Callable[[Principal, str, str, Filter], Awaitable[None]]
HoldCall = Callable[[Principal, str, str, Filter, bool], Awaitable[None]]
ReleaseCall = Callable[[Principal, str, str], Awaitable[None]]
OnLost = Callable[[Refused], None]


class _Endable(Protocol):
    def end(self, refused: Refused) -> None: ...


@dataclass(eq=False)
class _Hold:
    task: asyncio.Task[None] | None = None
    users: int = 0
    subscribers: set[OnLost] = field(default_factory=set)
    linger: asyncio.TimerHandle | None = None


class FilterHolds:
    """Keeps one hold per principal, group, topic and filter.

    `claim`, `hold` and `release` call `claim_filter`, `hold_filter` and `release_filter` on the metadata leader.
    """

    def __init__(self, claim: ClaimCall, hold: HoldCall, release: ReleaseCall, pools: Pools) -> None:
        self._shares = pools.get("filters", HELD_MAX, "filters of consumers")
        self.claim = claim
        self._hold = hold
        self._release = release
        self._releasing = set[tuple[str, str]]()
        self._holds: dict[_Key, _Hold] = {}
        self._tasks = Tasks()

    def close(self) -> None:
        """End all holds."""
        self._tasks.cancel()

    def release_soon(self, group: str, topic: str) -> None:
        """Ask in the background to remove a filter that a consumer has set, unless one still states it."""
        if (group, topic) not in self._releasing:
            self._releasing.add((group, topic))
            self._tasks.start(self._try_release(group, topic))

    async def _try_release(self, group: str, topic: str) -> None:
        try:
            # No delivery waits for this, and the next lease that meets the filter asks again.
            with deadline(None), suppress(Refused):
                await self._release(SYSTEM, group, topic)
            await asyncio.sleep(RELEASE_S)
        finally:
            self._releasing.remove((group, topic))

    @asynccontextmanager
    async def subscribe[Subscription: _Endable](
        self,
        principal: Principal,
        options: ConsumerOptions,
        subscribe: Callable[[ConsumerOptions], AbstractAsyncContextManager[Subscription]],
    ) -> AsyncIterator[Subscription]:
        """Hold the consumer's filter during a subscription, and end the subscription if the hold is lost.

        Raises Refused.
        """
        async with self._held(principal, options) as (_, hold), subscribe(_as_held(options)) as subscription:
            hold.subscribers.add(subscription.end)
            try:
                yield subscription
            finally:
                hold.subscribers.discard(subscription.end)

    async def fetch(
        self,
        principal: Principal,
        options: ConsumerOptions,
        fetch: Callable[[ConsumerOptions], Awaitable[list[Delivered]]],
    ) -> list[Delivered]:
        """Hold the consumer's filter during a fetch, and for `POLLER_LIVE_S` after it. Raises Refused."""
        async with self._held(principal, options) as (key, hold):
            try:
                return await fetch(_as_held(options))
            finally:
                if hold.linger is not None:
                    hold.linger.cancel()
                hold.linger = asyncio.get_running_loop().call_later(POLLER_LIVE_S, self._lingered, key, hold)

    @asynccontextmanager
    async def _held(self, principal: Principal, options: ConsumerOptions) -> AsyncIterator[tuple[_Key, _Hold]]:
        assert options.filter is not None
        key = (principal, options.group, options.topic, options.filter)
        if key not in self._holds:
            with self._shares.hold(principal.name):
                await self.claim(*key)
        if (hold := self._holds.get(key)) is None:
            self._shares.require(principal.name)
            hold = self._holds[key] = _Hold()
            hold.task = self._tasks.start(self._keep(key, hold))
            hold.task.add_done_callback(lambda _: self._shares.give_back(principal.name))
        hold.users += 1
        try:
            yield key, hold
        finally:
            hold.users -= 1
            self._end_if_unused(key, hold)

    async def _keep(self, key: _Key, hold: _Hold) -> None:
        while True:
            is_idle = not hold.users
            try:
                # The task inherits the deadline of the caller that started it. Clear the deadline, because the task
                # serves later callers too.
                with deadline(None):
                    await self._hold(*key, is_idle)
            except Exception as error:  # noqa: BLE001 - the subscribers get it as an error code
                refused = from_exception(error)
                # A consumer that came during an idle call has not claimed its filter yet.
                has_newcomer = is_idle and hold.users > 0
                if not refused.row.retryable and not has_newcomer:
                    break
                await asyncio.sleep(RETRY_S)
        del self._holds[key]
        for end in list(hold.subscribers):
            end(refused)

    def _lingered(self, key: _Key, hold: _Hold) -> None:
        hold.linger = None
        self._end_if_unused(key, hold)

    def _end_if_unused(self, key: _Key, hold: _Hold) -> None:
        if not hold.users and hold.linger is None and hold.task is not None and self._holds.get(key) is hold:
            del self._holds[key]
            hold.task.cancel()


def _as_held(options: ConsumerOptions) -> ConsumerOptions:
    return replace(options, is_filter_held=True)
