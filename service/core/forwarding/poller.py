"""Long polls over all shards of a topic.

Concurrent fetches with the same options share a poller. In each *round* it asks the topic's leaders, one after another
and without waiting, for as many messages as its callers still want, so nothing is leased that nobody asked for. Between
rounds it holds one `watch` call per leader. Idle callers therefore cost no traffic of their own, and busy ones
share Raft entries.

Watching first costs one more round trip. But a long poll at each leader would lease up to the caller's limit on each of
them, and the surplus would have to be released, at two Raft entries and with a change of order.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol

from msgspec.structs import replace

from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.proto.broker_logic.validation import FETCH_BYTES_MAX, RECORDS_MAX
from tallymq.proto.slices import Sliced
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.consume.rotations import Rotations
from tallymq.service.core.errors import Error, Refused, from_exception, shards_text
from tallymq.service.core.forwarding.cut_off import CutOffShards
from tallymq.service.core.forwarding.directory import Directory
from tallymq.service.core.forwarding.lost_fetches import LostFetches
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.tasks import Tasks
from tallymq.txn.model.answers import TopicInfo

WATCH_MS = 5_000
"""A watch ends after this long even without news, which bounds the delay after a lease that failed."""
RETRY_S = 0.2
"""Pause before asking again about a shard whose leader is unknown, unreachable or has changed."""
SLOW_S = 1.0
"""A round goes on without a leader that takes longer. Its messages serve a later round, or are released."""
LEADERS_S = 0.5
"""Interval at which an idle poller looks whether a leader is gone. A new leader wakes it at once."""

_Led = tuple[str, tuple[int, ...]]
"""A node and the topic's shards that it leads. The node is "" for shards without a known leader."""


class Services(Protocol):
    """What a poller needs of the forwarding broker."""

    directory: Directory
    router: Router
    rotations: Rotations
    cut_off: CutOffShards
    lost_fetches: LostFetches
    draining: Draining

    async def topic(self, principal: Principal, name: str) -> TopicInfo:
        """Return a topic. Raises Refused."""

    def release_soon(self, principal: Principal, group: str, deliveries: Sequence[Delivered]) -> None:
        """Give back messages that no caller takes."""


@dataclass(eq=False)
class Waiter:
    """One fetch: what it still wants, and what it has."""

    records_left: int
    bytes_left: int
    deadline: float
    found: list[Delivered] = field(default_factory=list)
    done: asyncio.Future[None] = field(default_factory=lambda: asyncio.get_running_loop().create_future())

    def take(self, delivered: Delivered) -> Delivered | None:
        """Take as much of a delivery as fits, and return the rest. The first record is taken whatever its size."""
        count = min(self.records_left, delivered.count)
        while count and len((head := part(delivered, 0, count)).records) > self.bytes_left:
            if count == 1 and not self.found:
                break
            count //= 2
        if count:
            self.found.append(head)
            self.bytes_left -= len(head.records)
        if count == delivered.count:
            self.records_left = self.records_left - count if self.bytes_left > 0 else 0
            return None
        # It takes nothing after a gap, which would break the order of a key.
        self.records_left = 0
        return part(delivered, count, delivered.count - count)


def part(delivered: Delivered, start: int, count: int) -> Delivered:
    """Return `count` records of a delivery, from its record `start`."""
    if count == delivered.count:
        return delivered
    records, crc32c = Sliced(delivered.records).visible(delivered.crc32c, delivered.count, (1 << count) - 1 << start)
    positions = delivered.positions[start : start + count]
    return replace(
        delivered,
        first_offset=delivered.first_offset + start,
        count=count,
        positions=positions,
        first_position=positions[0] if positions else delivered.first_position + start,
        crc32c=crc32c,
        records=records,
    )


class Poller:
    """Serves the fetches of one principal with the same options, in the order of their arrival."""

    def __init__(self, services: Services, principal: Principal, options: ConsumerOptions) -> None:
        self._services = services
        self._principal = principal
        self._options = options
        self._waiters: dict[Waiter, None] = {}
        self._changed = asyncio.Event()
        self._fetches: dict[str, asyncio.Task[Refused | None]] = {}
        self._watches: dict[_Led, asyncio.Task[None]] = {}
        self._watching = Tasks()
        self._rounds = 0
        self._shards: set[int] = set()

    def add(self, waiter: Waiter) -> None:
        """Serve a fetch from the next round on."""
        self._waiters[waiter] = None
        self._changed.set()

    def remove(self, waiter: Waiter) -> None:
        """Forget a fetch whose caller has left, and release what it had."""
        self._waiters.pop(waiter, None)
        self._services.release_soon(self._principal, self._options.group, waiter.found)
        if not self._waiters:
            self._changed.set()

    def leader_changed(self, shard: int) -> None:
        """Start the next round at once if the topic has a queue on a shard that has a new leader."""
        if shard in self._shards:
            self._changed.set()

    async def run(self, tasks: Tasks) -> None:
        """Return as soon as no fetch waits. `tasks` owns the calls to leaders, which may outlast the poller."""
        with self._watching:
            self._watching.start(self._wake_on_drain())
            try:
                while self._waiters:
                    await self._poll(tasks)
            except Exception as error:  # noqa: BLE001 - the callers report it
                for waiter in list(self._waiters):
                    self._finish(waiter, error)

    async def _poll(self, tasks: Tasks) -> None:
        self._changed.clear()
        topic = await self._services.topic(self._principal, self._options.topic)
        self._shards = set(topic.queue_shards)
        cut_off = self._services.cut_off.check(self._options.group, self._options.topic, self._shards)
        leaders = self._leaders(topic)
        # Busy callers are served by the first round and never need a watch. It starts before the round that it follows
        # up, so that it sees every message that the round misses.
        is_watched = self._rounds > 0
        for led in leaders if is_watched else ():
            if led not in self._watches:
                self._watches[led] = self._watching.start(self._watch(led))
        waiters = list(self._waiters)
        error = await self._round(leaders, tasks)
        now = asyncio.get_running_loop().time()
        for waiter in list(self._waiters):
            if waiter.found or self._services.draining.begun.is_set():
                self._finish(waiter)
        for waiter in waiters:
            if waiter.deadline <= now:
                self._finish(waiter, cut_off or error)
        if is_watched:
            await self._until_changed(topic, leaders)

    async def _round(self, leaders: list[_Led], tasks: Tasks) -> Refused | None:
        """Fetch from each leader. Return an error if none could be asked, and raise one that retrying cannot end."""
        self._rounds += 1
        first = self._services.rotations.first(self._options.group, self._options.topic, len(leaders))
        errors = []
        for place in [*range(first, len(leaders)), *range(first)]:
            node, shards = leaders[place]
            if not self._waiters or self._services.draining.begun.is_set():
                return None
            if not node:
                errors.append(Refused(Error.NOT_LEADER, f"shard {shards_text(shards)}"))
            elif node not in self._fetches:
                fetch = self._fetches[node] = tasks.start(self._fetch(node, shards, place))
                await asyncio.wait({fetch}, timeout=SLOW_S)
                if not fetch.done():
                    fetch.add_done_callback(lambda _: self._changed.set())
                elif (error := fetch.result()) is not None:
                    if not error.row.retryable:
                        raise error
                    errors.append(Refused(Error.NOT_LEADER, f"shard {shards_text(shards)}: {error.name}"))
        return errors[0] if len(errors) == len(leaders) else None

    async def _fetch(self, node: str, shards: tuple[int, ...], place: int) -> Refused | None:
        services, principal = self._services, self._principal
        options = services.lost_fetches.identified(self._options)
        found: list[Delivered] = []
        refused = None
        try:
            if not self._waiters:
                return None
            records_max = min(sum([waiter.records_left for waiter in self._waiters]), RECORDS_MAX)
            bytes_max = min(sum([waiter.bytes_left for waiter in self._waiters]), FETCH_BYTES_MAX)
            call = services.router.at(node, while_leading=shards[0])
            wanted = replace(options, records_max=records_max)
            found = await call(Messaging.fetch, principal, wanted, record_bytes_max=bytes_max)
        except Exception as error:  # noqa: BLE001 - the round reports it
            refused = from_exception(error)
        finally:
            del self._fetches[node]
        if found:
            services.rotations.served(options.group, options.topic, place)
        if refused is None:
            # A leader that was deposed during the fetch returns nothing of a lease that its successor may commit.
            shards = tuple([shard for shard in shards if services.directory.leader(shard) != node])
        if shards and (refused is None or not refused.row.definite):
            services.lost_fetches.recover_soon(principal, options, shards, found)
        services.release_soon(principal, options.group, list(self._distribute(found)))
        return refused

    def _distribute(self, found: list[Delivered]) -> Iterator[Delivered]:
        """Hand deliveries to the waiters, oldest first, and yield what is left."""
        for delivered in found:
            rest: Delivered | None = delivered
            while rest is not None and self._waiters:
                waiter = next(iter(self._waiters))
                rest = waiter.take(rest)
                if not waiter.records_left:
                    self._finish(waiter)
            if rest is not None:
                yield rest

    def _finish(self, waiter: Waiter, error: Exception | None = None) -> None:
        self._waiters.pop(waiter, None)
        if waiter.done.done():
            return
        if error is None or waiter.found:
            waiter.done.set_result(None)
        else:
            waiter.done.set_exception(error)

    def _leaders(self, topic: TopicInfo) -> list[_Led]:
        shards = defaultdict[str, list[int]](list)
        for shard in sorted(set(topic.queue_shards)):
            shards[self._services.directory.leader(shard)].append(shard)
        return [(node, tuple(numbers)) for node, numbers in shards.items()]

    async def _watch(self, led: _Led) -> None:
        node, shards = led
        arguments = self._principal, self._options.group, self._options.topic, shards, WATCH_MS
        try:
            await self._services.router.at(node, 2 * WATCH_MS / 1_000)(Messaging.watch, *arguments)
        except Refused:
            for shard in shards:
                self._services.directory.redirected(shard, "")
            await asyncio.sleep(RETRY_S)
        finally:
            del self._watches[led]
            self._changed.set()

    async def _until_changed(self, topic: TopicInfo, leaders: list[_Led]) -> None:
        """Wait for news from a leader, a new or departed caller, a change of leaders, or the first deadline."""
        loop = asyncio.get_running_loop()
        deadline = min([waiter.deadline for waiter in self._waiters], default=0.0)
        while not self._changed.is_set() and loop.time() < deadline and self._leaders(topic) == leaders:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(deadline, loop.time() + LEADERS_S)):
                    await self._changed.wait()

    async def _wake_on_drain(self) -> None:
        await self._services.draining.begun.wait()
        self._changed.set()
