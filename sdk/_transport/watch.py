"""The stream on which one server pushes routes, and the rule for when a client may rely on it instead of polling.

One server pushes the routes, because the polls of a thousand clients cost more than their messages. A former leader
that is frozen or cut off may still name itself, so a client whose requests stall at that server asks the others.
"""

import asyncio
import logging
import math
import random
from collections.abc import Awaitable, Callable, Collection

from tallymq._base.backoff import backoff_s
from tallymq._base.tasks import stop_tasks
from tallymq._transport.channel import MESSAGING, Channels
from tallymq._transport.errors import BROKEN
from tallymq.exceptions import TallyError
from tallymq.proto import messaging_pb2
from tallymq.proto.refusals import Error

log = logging.getLogger("tallymq")

SILENT_HEARTBEATS = 2
"""A stream is given up after this many heartbeat intervals without a reply."""
REOPEN_S_MIN = 0.05
REOPEN_S_MAX = 30.0
PATIENCE_S = 3.0
"""How long requests may fail before the client polls in spite of the stream. An election takes less."""
STUCK_S = 0.5
"""A request that is unanswered for this long may be at a former leader."""
BUSY_ANSWER_S = 1.5
"""Longer than a node waits for an unknown topic."""
BUSY_SPREAD_S = 15.0
CALM_S = 2.0
"""Trouble has ended once no request has failed for this long."""


class Trouble:
    """A period in which requests fail or stall, and the nodes at which they do."""

    def __init__(self) -> None:
        self._began_time = self._noted_time = -math.inf
        self._addresses: set[str] = set()

    def note(self, addresses: Collection[str]) -> None:
        """Begin or prolong the period."""
        if not self._is_current:
            self._began_time = _now()
            self._addresses.clear()
        self._noted_time = _now()
        self._addresses.update(addresses)

    def involves(self, address: str) -> bool:
        """Return whether requests are failing at this node."""
        return self._is_current and address in self._addresses

    @property
    def duration_s(self) -> float:
        """For how long requests have been failing; 0 if they are not."""
        return self._noted_time - self._began_time if self._is_current else 0.0

    @property
    def _is_current(self) -> bool:
        return _now() - self._noted_time < CALM_S


class RouteWatch:
    """Passes each pushed route to `on_push`. Some time after the stream has ended, `on_lost` must ask for a route.

    `on_isolated` gets the address of a server that has ended the stream because it reaches no leader.
    """

    def __init__(
        self,
        channels: Channels,
        on_push: Callable[[str, messaging_pb2.RouteReply], Awaitable[None]],
        on_lost: Callable[[], object],
        on_isolated: Callable[[str], object],
    ) -> None:
        self.address = ""
        """The server that pushes; empty without a stream."""
        self.latest = messaging_pb2.RouteReply()
        """The last route from the server that pushes, or that last did."""
        self.trouble = Trouble()
        self._channels = channels
        self._on_push = on_push
        self._on_lost = on_lost
        self._on_isolated = on_isolated
        self._current: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        """The task of the stream, and cancelled ones that have not ended yet."""
        self._failures = 0
        self._retry_time = 0.0
        self._resume_time = 0.0
        self._busy_until = 0.0

    @property
    def spread_s(self) -> float:
        """The time over which the cluster's clients spread work that can wait. It is near 0 if they are few."""
        return BUSY_SPREAD_S if self.address and _now() < self._busy_until else self.latest.spread_ms / 1_000

    def note_answer(self, took_s: float) -> None:
        """Take the duration of a route request. A slow answer shows a storm before the servers have counted it."""
        self._busy_until = _now() + 2 * BUSY_SPREAD_S if took_s >= BUSY_ANSWER_S else 0.0

    @property
    def is_overdue(self) -> bool:
        """Whether requests have been failing for longer than a change of leader explains."""
        return self.trouble.duration_s >= PATIENCE_S + self.spread_s / 2

    @property
    def is_reliable(self) -> bool:
        """Whether a new leader would be pushed.

        A node at which requests fail may be frozen or cut off. With many clients it is more likely busy, and gets time.
        """
        is_doubted = self.trouble.involves(self.address) and self.trouble.duration_s >= self.spread_s / 3 - STUCK_S
        return bool(self.address) and not is_doubted and not self.is_overdue

    @property
    def is_resuming(self) -> bool:
        """Whether the stream has ended, and the client waits for its turn to open another."""
        return not self.address and _now() < self._resume_time

    def offer(self, address: str, reply: messaging_pb2.RouteReply) -> None:
        """Watch the server that gave this reply, if there is no stream or its node is the worse choice."""
        is_better = not self.address or (self.trouble.involves(self.address) and not self.trouble.involves(address))
        if is_better and _now() >= self._retry_time:
            self.follow(address, reply)

    def follow(self, address: str, reply: messaging_pb2.RouteReply) -> None:
        """Watch the server that gave this reply, if it pushes routes."""
        if reply.heartbeat_ms:
            self.latest = reply
            self.move(address)

    def move(self, address: str) -> None:
        """Replace the stream by one to this server."""
        for task in self._tasks:
            task.cancel()
        self.address = address
        task = asyncio.create_task(self._run(address))
        self._current = task
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """End the stream for good."""
        self.address = ""
        self._current = None
        self._retry_time = math.inf
        await stop_tasks(list(self._tasks))

    async def _run(self, address: str) -> None:
        began = _now()
        try:
            await self._read(address)
        except (TallyError, *BROKEN) as error:
            log.debug("The stream of routes from %s ended: %r", address, error)
            if isinstance(error, TallyError) and error.name == Error.NOT_LEADER:
                self._on_isolated(address)
        if self._current is not asyncio.current_task():
            # It was cancelled, and grpclib raised the stream's failure instead.
            return
        self.address = ""
        if _now() - began >= REOPEN_S_MAX:
            self._failures = 0
        pause_s = backoff_s(self._failures, REOPEN_S_MIN, REOPEN_S_MAX)
        self._retry_time = _now() + (pause_s if self._failures else 0)
        self._failures += 1
        turn_s = random.uniform(0, self.spread_s / 2)  # noqa: S311 - spreads load
        self._resume_time = _now() + turn_s
        await asyncio.sleep(pause_s + turn_s)
        self._on_lost()

    async def _read(self, address: str) -> None:
        async with self._channels.of(address).stream(MESSAGING + "WatchRoutes", messaging_pb2.RouteReply) as stream:
            await stream.write(messaging_pb2.WatchRoutesRequest())
            await stream.end()
            while True:
                async with asyncio.timeout(SILENT_HEARTBEATS * self.latest.heartbeat_ms / 1_000 + self.spread_s):
                    reply = await stream.read()
                if reply is None:
                    return
                self.latest = reply
                await self._on_push(address, reply)


def _now() -> float:
    return asyncio.get_running_loop().time()
