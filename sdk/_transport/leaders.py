"""The loop that follows leaders, for frames, calls and streams alike.

Whatever waits for a node registers a `Wait`, which ends as soon as the routes name another leader. Only such a change
moves a request: a leader that is merely slow keeps it. If the change might not be pushed, the loop polls for it.

The loop tells a dead node from a busy one by a *probe* on a connection that has been quiet for 1 s. The probe is an
empty HTTP/2 `SETTINGS` frame, which gRPC acknowledges without running the node's Python code. Pings at that rate would
make a gRPC server drop the client.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass

from tallymq._base.backoff import backoff_s
from tallymq._transport.channel import Channels
from tallymq._transport.routes import Routes
from tallymq._transport.watch import STUCK_S
from tallymq.exceptions import Refused, TallyError
from tallymq.proto.refusals import Error
from tallymq.types import jitter

RETRY_S_MIN = 0.02
RETRY_S_MAX = 1.0
TICK_S = 0.25
"""How often connections are probed, and routes are asked for while an election is likely."""
ELECTION_TICKS = 10
"""After this many ticks without a new leader, the pauses between route requests grow in proportion."""
STUCK_ASK_S = 0.8
"""The pause between route requests while a leader is slow but alive. An overloaded cluster makes all clients ask."""
FRESH_S = 30.0
"""The pause between route requests while all is well, and no server pushes routes."""
SINGLE_FRESH_S = 5.0
"""The same for a cluster of one node. If it grows and that node dies, no other can tell the client of the new ones."""
PUSHED_FRESH_S = 300.0
"""The same while routes are pushed. Pushes have no topics, so this drops the deleted ones that are no longer used."""
GONE_PROBES = 5
"""A call to any node leaves a node that leads nothing and has ignored this many probes."""
NODE_ERRORS = frozenset((Error.SHUTTING_DOWN, Error.SHARD_STOPPED, Error.OVERLOADED, Error.LOAD_SHED))
"""Refusals that cast no doubt on a topic's route."""


@dataclass(eq=False, slots=True)
class Wait:
    """`wake` is called once, on the loop: when `is_over()` holds or `timer` fires, unless the wait is cancelled."""

    is_over: Callable[[], bool]
    wake: Callable[[], object]
    address: str = ""
    """The node whose answer is awaited, if any."""
    stuck_time: float = 0.0
    needs_leader: bool = False
    """Whether only a shard's leader can answer. Other calls may be long polls, whose silence means nothing."""
    is_lost: bool = False
    """Whether the last attempt found no leader."""
    timer: asyncio.TimerHandle | None = None


class Leaders:
    """Runs on the engine's loop. Without `polls`, it only reacts to the routes that others have asked for."""

    def __init__(self, routes: Routes, channels: Channels, *, polls: bool = True) -> None:
        self.routes = routes
        self.channels = channels
        self._loop = asyncio.get_running_loop()
        self._waits: dict[Wait, None] = {}
        """In order, so that frames are sent again in the order in which they failed."""
        self._listeners = 0
        self._troubles: set[object] = set()
        """The failing addresses and the leaderless shards at the last tick."""
        self._troubled_ticks = 0
        self._probe_time = 0.0
        """When to probe the leaders that the client only listens to."""
        self._is_idle = True
        self._timer = self._loop.call_later(SINGLE_FRESH_S, self._tick) if polls else None
        routes.on_change = lambda: self._loop.call_soon(self._wake_due)

    def watch(self, shard: int | None, address: str, sent_time: float, moved: Callable[[], object]) -> Wait:
        """Call `moved` if a request to `address` should go elsewhere. Without a shard, any node can serve it."""
        stuck_time = sent_time + STUCK_S

        def is_over() -> bool:
            if shard is not None:
                # A leader that hands over answers the requests that it has taken, so these get some time.
                return self._has_moved(shard, address) and self._loop.time() >= stuck_time
            is_gone = self.channels.ignored_probes(address) >= GONE_PROBES
            return is_gone and address not in self.routes.leaders.values()

        return self._add(Wait(is_over, moved, address, stuck_time, needs_leader=shard is not None))

    def retry(
        self,
        shard: int | None,
        address: str,
        error: TallyError,
        attempt: int,
        again: Callable[[], object],
        topics: Collection[str] = (),
    ) -> Wait:
        """After a failure at `address`, update the routes. Call `again` after a backoff, or on a new leader.

        Without a shard, only the backoff counts. Redirects use that, since nodes that contradict each other would
        otherwise cause a busy loop.
        """
        wait = Wait(lambda: shard is not None and self._has_moved(shard, address), again)
        wait.is_lost = error.name == Error.NOT_LEADER or not isinstance(error, Refused)
        if shard is not None and (wait.is_lost or error.name in NODE_ERRORS):
            self.routes.recover([address], topics)
        else:
            self.routes.refresh_soon(topics)
        return self._add(wait, backoff_s(attempt, RETRY_S_MIN, RETRY_S_MAX))

    async def until(self, is_over: Callable[[], bool], timeout_s: float | None = None) -> None:
        """Return once the routes satisfy `is_over`, or after `timeout_s`."""
        woken = asyncio.Event()
        wait = self._add(Wait(is_over, woken.set), timeout_s)
        try:
            if not is_over():
                await woken.wait()
        finally:
            self.cancel(wait)

    def cancel(self, wait: Wait) -> None:
        """End a wait without waking it. Idempotent."""
        self._waits.pop(wait, None)
        if wait.timer is not None:
            wait.timer.cancel()

    @contextlib.contextmanager
    def listening(self) -> Iterator[None]:
        """Watch all leaders during the block. A stream that only listens has no request that could get stuck."""
        self._listeners += 1
        try:
            yield
        finally:
            self._listeners -= 1

    def close(self) -> None:
        """Stop asking and probing. A backoff still ends, so that its caller finds the client closed."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _has_moved(self, shard: int, address: str) -> bool:
        return self.routes.leaders.get(shard, address) != address

    def _add(self, wait: Wait, timeout_s: float | None = None) -> Wait:
        self._waits[wait] = None
        if timeout_s is not None:
            wait.timer = self._loop.call_later(timeout_s, self._wake, wait)
        if self._is_idle and self._timer is not None:
            self._timer.cancel()
            self._is_idle, self._timer = False, self._loop.call_later(TICK_S, self._tick)
        return wait

    def _wake(self, wait: Wait) -> None:
        self.cancel(wait)
        wait.wake()

    def _wake_due(self) -> None:
        for wait in list(self._waits):
            if wait in self._waits and wait.is_over():
                self._wake(wait)

    def _tick(self) -> None:
        routes, now = self.routes, self._loop.time()
        stuck = [wait for wait in self._waits if wait.address and now >= wait.stuck_time]
        routes.slow = {wait.address for wait in stuck if wait.needs_leader}
        watched = {wait.address for wait in stuck}.union(routes.leaders.values() if self._listeners else ())
        if len(routes.known()) > 1:
            self._probe(watched, {wait.address for wait in stuck})
        pause_s = self._route_pause_s(watched)
        if routes.addresses:
            self._update_routes({*filter(self.channels.is_failing, watched)}, pause_s)

        self._is_idle = not self._waits and not self._listeners
        is_polling = routes.addresses and not routes.watch.address
        idle_s = min(SINGLE_FRESH_S, routes.asked_time + pause_s - now) if is_polling else SINGLE_FRESH_S
        self._timer = self._loop.call_later(max(TICK_S, idle_s) if self._is_idle else TICK_S, self._tick)
        self._wake_due()

    def _probe(self, watched: set[str], awaited: set[str]) -> None:
        """Probe the connections. The more clients a cluster has, the more rarely each probes one that is just idle."""
        if self._loop.time() >= self._probe_time:
            self._probe_time = self._loop.time() + jitter(2 * self.routes.watch.spread_s)
            self.channels.probe(watched)
        else:
            self.channels.probe(awaited.union(filter(self.channels.ignored_probes, watched)))

    def _update_routes(self, failing: set[str], pause_s: float) -> None:
        routes = self.routes
        is_blind = routes.watch.address in failing or (routes.is_forwarding and bool(self._troubles))
        if routes.slow or is_blind or any(wait.is_lost for wait in self._waits):
            if routes.watch.address:
                # Polls that only confirm the stream become rarer.
                pause_s = max(pause_s, min(FRESH_S, routes.watch.trouble.duration_s / 2))
            routes.recover(failing.union(routes.slow), pause_s=pause_s)
            return
        routes.suspect(failing)
        pause_s = PUSHED_FRESH_S if routes.watch.address else max(pause_s, routes.watch.spread_s / 4)
        if routes.is_older(pause_s) and not routes.watch.is_resuming:
            routes.refresh_soon()

    def _route_pause_s(self, watched: Collection[str]) -> float:
        """Return how old polled routes may be. Call it once per tick."""
        routes, is_lost = self.routes, any(wait.is_lost for wait in self._waits)
        pause_s = STUCK_ASK_S if is_lost or routes.slow else SINGLE_FRESH_S if routes.is_single else FRESH_S
        before = self._troubles
        self._troubles = {*filter(self.channels.is_failing, watched), *(routes.leaderless if self._listeners else ())}
        if not is_lost and not self._troubles:
            self._troubled_ticks = 0
            return pause_s
        # A lasting outage of one shard must not slow down the failover of another.
        self._troubled_ticks = self._troubled_ticks + 1 if self._troubles <= before else 0
        return min(pause_s, jitter(TICK_S * max(1, self._troubled_ticks / ELECTION_TICKS)))
