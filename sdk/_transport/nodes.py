"""Runs one task per cluster node, and follows membership changes."""

import asyncio
import logging
import random
import sys
from collections.abc import Awaitable, Callable, Collection

from tallymq._base.backoff import at_least_s, backoff_s
from tallymq._base.tasks import stop_tasks
from tallymq._transport.errors import BROKEN, DENIED, CredentialReplaced, Unreachable
from tallymq._transport.leaders import Leaders
from tallymq.exceptions import Refused, TallyError
from tallymq.proto.refusals import Error
from tallymq.types import jitter

log = logging.getLogger("tallymq")

PAUSE_S_MIN = 0.1
PAUSE_S_MAX = 5.0
UNKNOWN_PAUSE_S = 0.5
WARN_AFTER_S = 3.0
"""Warn once a node has been unreachable for this long: a consumer that only waits gets no error."""
WARN_EVERY_S = 300.0


class PerNode:
    """Runs `serve(address, opened)` for every node, and restarts it with backoff. `opened()` resets the backoff.

    When an address is no longer used, `drain(address)` is awaited before its task is cancelled. `on_rejected` gets
    each rejection of the client's credential.

    At most `served_max` nodes are served at a time. When a stream ends, the node that has waited longest takes its
    place.
    """

    def __init__(
        self,
        leaders: Leaders,
        serve: Callable[[str, Callable[[], None]], Awaitable[None]],
        what: str,
        drain: Callable[[str], Awaitable[None]] | None = None,
        on_rejected: Callable[[TallyError], None] | None = None,
        served_max: int = sys.maxsize,
    ) -> None:
        self._served_max = served_max
        self._places = asyncio.Semaphore(served_max)
        self._paused_until = 0.0
        self._drain = drain
        self._on_rejected = on_rejected
        self._rejected_warn_time = 0.0
        self._leaders, self._routes = leaders, leaders.routes
        self._serve = serve
        self._what = what
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._watcher: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start watching the cluster's nodes."""
        self._watcher = asyncio.create_task(self._watch())

    def restart(self) -> None:
        """Replace the running tasks."""
        for address, task in self._tasks.items():
            task.cancel()
            self._tasks[address] = asyncio.create_task(self._keep_connected(address))

    async def close(self) -> None:
        """Stop all tasks."""
        tasks = [task for task in (self._watcher, *self._tasks.values()) if task is not None]
        self._tasks.clear()
        await stop_tasks(tasks)

    async def _watch(self) -> None:
        while not self._routes.node_addresses():
            try:
                await self._routes.refresh()
            except TallyError as error:
                log.info("The list of the cluster's nodes could not be fetched: %s", error)
                self._check_rejected(error)
            await self._leaders.until(lambda: bool(self._routes.node_addresses()), jitter(UNKNOWN_PAUSE_S))
        with self._leaders.listening():
            while True:
                wanted = self._routes.node_addresses()
                for address in self._in_order(wanted - self._tasks.keys()):
                    self._tasks[address] = asyncio.create_task(self._keep_connected(address))
                for address in self._tasks.keys() - wanted:
                    if self._drain is not None:
                        await self._drain(address)
                    self._tasks.pop(address).cancel()
                await self._leaders.until(lambda: self._routes.node_addresses() != self._tasks.keys())

    def _in_order(self, addresses: Collection[str]) -> list[str]:
        """Put the connected node first, and shuffle the others, which spreads the clients over them."""
        shuffled = random.sample([*addresses], len(addresses))
        return sorted(shuffled, key=lambda address: address != self._routes.watch.address)

    def _pass_place_on(self) -> None:
        """Free the place of a stream that has ended.

        All clients of a node lose their streams at once, so a spare node takes the place after a random pause. Only one
        place pauses at a time: a client that has lost all its streams must not stay without one.
        """
        loop = asyncio.get_running_loop()
        if len(self._tasks) <= self._served_max or loop.time() < self._paused_until:
            self._places.release()
            return
        pause_s = random.uniform(0, self._routes.watch.spread_s / 2)  # noqa: S311 - spreads load
        self._paused_until = loop.time() + pause_s
        loop.call_at(self._paused_until, self._places.release)

    async def _keep_connected(self, address: str) -> None:
        loop = asyncio.get_running_loop()
        retry = 0
        warn_time: float | None = None

        def opened() -> None:
            nonlocal retry
            retry = 0

        while True:
            await self._places.acquire()
            began, next_warning, warn_time = loop.time(), warn_time, None
            pause_s, is_down = backoff_s(retry, PAUSE_S_MIN, PAUSE_S_MAX), False
            try:
                await self._serve(address, opened)
                problem = "ended"
            except CredentialReplaced:
                problem, pause_s, retry = "the credential was replaced", 0.0, 0
            except Unreachable as error:
                problem, is_down = str(error), True
                warn_time = self._unreachable(address, error, next_warning or began + WARN_AFTER_S)
            except (TallyError, *BROKEN) as error:
                problem = str(error) or type(error).__name__
                if isinstance(error, Refused) and error.retry_after_s:
                    pause_s = max(pause_s, at_least_s(error.retry_after_s))
                    warn_time = self._warn(error, next_warning or began)
                self._check_rejected(error)
            except Exception:
                log.exception("%s at %s failed", self._what, address)
                problem = "failed"
            finally:
                self._pass_place_on()
            if self._tasks.get(address) is not asyncio.current_task():
                # It was cancelled, and grpclib raised the stream's failure instead.
                return
            log.info("%s at %s: %s; reconnecting", self._what, address, problem)
            await (self._wait_for_election(address, pause_s) if is_down else asyncio.sleep(pause_s))
            await self._wait_for_turn(address)
            retry += 1

    async def _wait_for_turn(self, address: str) -> None:
        """Spread the clients' streams to a node that has restarted. They are not needed until it leads a shard."""
        if spread_s := self._routes.watch.spread_s:
            turn_s = random.uniform(0, 2 * spread_s)  # noqa: S311 - spreads load
            await self._leaders.until(lambda: address in self._routes.leaders.values(), turn_s)

    async def _wait_for_election(self, address: str, timeout_s: float) -> None:
        """Return early if the node gains a shard, which shows that it is back."""

        def led() -> set[int]:
            return {shard for shard, leader in self._routes.leaders.items() if leader == address}

        before = led()
        await self._leaders.until(lambda: not led() <= before, timeout_s)

    def _check_rejected(self, error: BaseException) -> None:
        """Report a rejected credential, a missing grant or a group in other use. Each may pass, so retries continue."""
        if not isinstance(error, TallyError) or error.name not in (*DENIED, Error.CONSUMER_KIND_CONFLICT):
            return
        if self._on_rejected is not None and error.name in DENIED:
            self._on_rejected(error)
        if (now := asyncio.get_running_loop().time()) >= self._rejected_warn_time:
            self._rejected_warn_time = now + WARN_EVERY_S
            log.warning("%s is rejected: %s", self._what, error)

    def _unreachable(self, address: str, error: Unreachable, warn_time: float) -> float:
        """Warn if `warn_time` (loop time) has come; return when the next warning is due."""
        if len(self._routes.node_addresses()) == 1:
            # The only node may answer at another of the program's addresses.
            self._routes.refresh_soon()
        leaders = self._routes.leaders.values()
        if leaders and address not in leaders and not self._routes.avoided:
            # Other nodes lead all shards, so nothing waits for this one.
            return asyncio.get_running_loop().time() + WARN_AFTER_S
        return self._warn(error, warn_time)

    def _warn(self, error: Exception, warn_time: float) -> float:
        now = asyncio.get_running_loop().time()
        if now < warn_time:
            return warn_time
        log.warning("%s is waiting for a node: %s", self._what, error)
        return now + WARN_EVERY_S
