"""Pushes the nodes and leaders that this server knows to its clients, so that they need not poll."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NoReturn

import structlog

from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.encoding import route_reply
from tallymq.proto.broker_logic.model import Route
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.directory import Directory
from tallymq.service.core.shares.time_slices import Pace
from tallymq.service.core.tasks import Tasks, wait_up_to
from tallymq.service.version import VERSION

SPREAD_MS_EACH = 15
"""What each watcher adds to `RouteReply.spread_ms`. Work that all clients spread thus arrives at a constant rate."""
SPREAD_MS_MAX = 15_000
HEARTBEAT_MS_MIN = 2_000
SAMPLE_S = 1.0
"""How often the feed looks for the changes that no event announces, such as a lost leader."""
PAUSE_S = 0.02
"""Between two updates, so that a burst of elections shares one."""
ISOLATED_S = 3.0
"""A server that has known no leader for this long may be cut off, and sends its watchers elsewhere."""
WRITES_AT_ONCE = 32
"""The most updates that are sent in one loop iteration."""

log = structlog.get_logger("tallymq.service")


class RouteFeed:
    """The feed of one server. It runs only while it has watchers. `node` is empty on a gateway."""

    def __init__(self, directory: Directory, node: str) -> None:
        self._directory = directory
        self._node = node
        self._watchers: set[asyncio.Event] = set()
        self._update = b""
        """The latest encoded route; empty before the first one, and while this server is isolated."""
        self._due = asyncio.Event()
        self._writes = Pace(WRITES_AT_ONCE)
        self._tasks = Tasks(lambda error: log.error("the route feed failed", exc_info=error))
        directory.leader_changed.subscribe(lambda _: self.wake())

    def wake(self) -> None:
        """Note that the route may have changed."""
        self._due.set()

    def reply(self, route: Route) -> messaging_pb2.RouteReply:
        """Return a route together with what this server adds to it."""
        reply = route_reply(route)
        reply.node = self._node
        reply.release = VERSION
        reply.spread_ms = min(SPREAD_MS_EACH * len(self._watchers), SPREAD_MS_MAX)
        reply.heartbeat_ms = max(HEARTBEAT_MS_MIN, 2 * reply.spread_ms)
        connected = self._directory.connected_nodes()
        for node in reply.nodes:
            node.disconnected = node.node not in connected
        return reply

    async def watch(self, send: Callable[[bytes], Awaitable[None]]) -> NoReturn:
        """Send encoded routes until cancelled. A slow client skips to the latest one. Raises Refused NOT_LEADER."""
        updated = asyncio.Event()
        if not self._watchers:
            self._update = b""
            self._tasks.start(self._run())
        elif self._update:
            updated.set()
        self._watchers.add(updated)
        try:
            while True:
                await updated.wait()
                await self._writes.wait(1)
                updated.clear()
                if not self._update:
                    raise Refused(Error.NOT_LEADER, "this server is not in touch with any leader")
                # Concatenating encoded messages merges their fields.
                time = messaging_pb2.RouteReply(time_ms=self._directory.clock_ms())
                await send(self._update + time.SerializeToString())
        finally:
            self._watchers.remove(updated)
            if not self._watchers:
                self._tasks.cancel()

    async def _run(self) -> None:
        now_s = asyncio.get_running_loop().time
        published = messaging_pb2.RouteReply()
        heartbeat_s = led_s = now_s()
        while True:
            self._due.clear()
            route = self._directory.route()
            if route is not None and any(shard.leader for shard in route.shards):
                led_s = now_s()
            if route is None or now_s() - led_s >= ISOLATED_S:
                published.Clear()
                self._publish(b"")
            elif _differ(reply := self.reply(route), published) or now_s() + SAMPLE_S >= heartbeat_s:
                published = reply
                heartbeat_s = now_s() + reply.heartbeat_ms / 1_000
                self._publish(reply.SerializeToString())
            await asyncio.sleep(PAUSE_S)
            await wait_up_to(SAMPLE_S - 2 * PAUSE_S, self._due.wait())

    def _publish(self, update: bytes) -> None:
        self._update = update
        for updated in self._watchers:
            updated.set()


def _differ(first: messaging_pb2.RouteReply, second: messaging_pb2.RouteReply) -> bool:
    return (first.nodes, first.shards, first.epoch) != (second.nodes, second.shards, second.epoch)
