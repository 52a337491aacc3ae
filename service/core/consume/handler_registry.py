"""The metadata shard's leader knows which handlers consume in each group, wherever their consumers are connected.

Each node and gateway keeps one `watch_handler` call open here for each handler that it serves (`handler_watches`).
Nothing is replicated: a new leader learns the handlers from the next calls.
"""

import asyncio
from weakref import WeakValueDictionary

from tallymq.proto.broker_logic.handler_conflicts import Handler, HandlerConflict, LiveHandlers
from tallymq.proto.broker_logic.validation import WAIT_MS_MAX, check_range
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks

CONFLICT_WAIT_S = 2.0
"""The longest that a call waits during a conflict, so that the consumers soon learn of any change."""


class HandlerRegistry:
    """A handler counts as live while a call for it is open."""

    def __init__(self, cluster: Cluster, draining: Draining) -> None:
        self._cluster = cluster
        self._draining = draining
        self._live = LiveHandlers()
        self._conflict_began = WeakValueDictionary[tuple[str, str], asyncio.Event]()
        """The event that open calls wait for while their group has no conflict, by group and topic."""

    async def watch(self, group: str, topic: str, handler: Handler, wait_ms: int) -> HandlerConflict | None:
        """Count a handler as live for up to `wait_ms`, and return its group's conflict on the topic. Raises Refused."""
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        self._draining.check()
        self._cluster.require_leader(self._cluster.metadata)
        is_counted = self._live.join(group, topic, handler, _now_ms())
        try:
            if wait_ms:
                await self._wait(group, topic, wait_ms / 1_000)
                self._cluster.require_leader(self._cluster.metadata)
            return self._live.conflict(group, topic, _now_ms())
        finally:
            if is_counted:
                self._live.leave(group, topic, handler, _now_ms())

    async def _wait(self, group: str, topic: str, wait_s: float) -> None:
        with Tasks() as tasks:
            if self._live.conflict(group, topic, _now_ms()) is None:
                began = self._conflict_began.setdefault((group, topic), asyncio.Event())
                await tasks.until_first(self._draining, tasks.start(began.wait()), timeout_s=wait_s)
            else:
                if (waiting := self._conflict_began.pop((group, topic), None)) is not None:
                    waiting.set()
                await tasks.until_first(self._draining, timeout_s=min(wait_s, CONFLICT_WAIT_S))

    def leadership_changed(self) -> None:
        """End the waits if this node no longer leads the metadata shard, so that the calls move to the new leader."""
        if not self._cluster.metadata.is_leader:
            for waiting in self._conflict_began.values():
                waiting.set()
            self._conflict_began.clear()

    def conflicts(self, group: str = "") -> list[HandlerConflict]:
        """Return the conflicts of one group, or of all groups, longest first. Only the metadata leader has any."""
        return self._live.conflicts(_now_ms(), group) if self._cluster.metadata.is_leader else []


def _now_ms() -> int:
    return round(asyncio.get_running_loop().time() * 1_000)
