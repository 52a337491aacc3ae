"""Tells the metadata shard's leader which handlers the consumers of this node or gateway run (`handler_registry`)."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import structlog

from tallymq.proto.broker_logic.handler_conflicts import Handler, HandlerConflict
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.tasks import Tasks

WAIT_MS = 20_000
"""The length of one call while there is no conflict."""
RETRY_S = 3.0

_Key = tuple[Principal, str, str, Handler]
LeaderCall = Callable[[Principal, str, str, Handler, int], Awaitable[HandlerConflict | None]]
Listener = Callable[[HandlerConflict | None], None]

log = structlog.get_logger("tallymq.service.core.consume.handler_watches")


@dataclass
class _Watch:
    task: asyncio.Task[None] | None = None
    listeners: set[Listener] = field(default_factory=set)


class HandlerWatches:
    """Keeps one call open per principal, group, topic and handler, so there are never more calls than subscriptions."""

    def __init__(self, call: LeaderCall) -> None:
        self._call = call
        self._watches: dict[_Key, _Watch] = {}
        self._tasks = Tasks(lambda error: log.error("watching a handler failed", exc_info=error))

    def close(self) -> None:
        """End all calls."""
        self._tasks.cancel()

    @contextmanager
    def watch(
        self, principal: Principal, group: str, topic: str, handler: Handler, listener: Listener
    ) -> Iterator[None]:
        """Keep a handler registered within the block, and pass each of the leader's answers to `listener`."""
        key = (principal, group, topic, handler)
        watch = self._watches.setdefault(key, _Watch())
        watch.task = watch.task or self._tasks.start(self._keep(key, watch))
        watch.listeners.add(listener)
        try:
            yield
        finally:
            watch.listeners.remove(listener)
            if not watch.listeners:
                del self._watches[key]
                watch.task.cancel()

    async def _keep(self, key: _Key, watch: _Watch) -> None:
        # The first call does not wait, because a busy consumer may close its stream again within a second.
        wait_ms = 0
        while True:
            try:
                # The task inherits the deadline of the caller that started it. Clear the deadline, because the task
                # serves later callers too.
                with deadline(None):
                    async with asyncio.timeout(2 * WAIT_MS / 1_000):
                        conflict = await self._call(*key, wait_ms)
            except Refused, TimeoutError:
                # The leader may be unreachable. The consumers continue without the report.
                await asyncio.sleep(RETRY_S)
            else:
                for listener in watch.listeners:
                    listener(conflict)
                wait_ms = WAIT_MS
