"""The client's routing table of topics, shard leaders and nodes, updated by pushes, Route calls and redirects."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from typing import NamedTuple

from tallymq._base.backoff import backoff_s
from tallymq._base.settings import Forwarding
from tallymq._transport.attempts import copy_of
from tallymq._transport.channel import FORWARDING, Channels
from tallymq._transport.clock import BrokerClock
from tallymq._transport.errors import PERMISSION_DENIED, UNAUTHENTICATED
from tallymq._transport.fallback import Fallback
from tallymq._transport.routing.path import Mode, Path
from tallymq._transport.routing.refresh import Refresh, join
from tallymq._transport.routing.requests import ASK_TIMEOUT_S, RouteRequests
from tallymq._transport.routing.search import ForwarderSearch
from tallymq._transport.routing.tables import Leaderless, LeaderTable, TopicTable
from tallymq._transport.watch import RouteWatch
from tallymq.exceptions import ClosedError, ConfigurationError, TallyError, Unavailable, refusal_error
from tallymq.proto import messaging_pb2
from tallymq.proto.favoured_queues import FAVOUR_ABOVE_NODES, favoured_queue, queue_with_leader
from tallymq.proto.refusals import Error

PAUSE_S_MIN = 0.05
PAUSE_S_MAX = 1.0
UNKNOWN_TOPIC_LOOKUPS = 3
"""A new topic may not have reached the first node that is asked."""
ORDER_FRESH_S = 1.0
"""An older route is fetched again before a message is refused for lacking a key."""
CLOCK_TOLERANCE_MS = 5_000
"""Allows for the time that a pushed route has spent in queues."""
CLOCK_ASK_S = 30.0
"""The pause between route requests while the pushed times differ from the client's estimate."""

BeforeLookup = Callable[[str, float], Awaitable[None]]
"""Gets a topic without a route and a deadline (loop time), and may create the topic."""


class Rejection(NamedTuple):
    """The cluster's refusal of this client's credential. `asked_time` is when the refused poll began."""

    error: TallyError
    asked_time: float


class Routes:
    """Decides when to ask for routes, and applies them to the parts in `routing`. Runs on the engine's loop.

    While the client forwards, the address of every node is that of the forwarder, so callers see a single node.
    """

    def __init__(
        self,
        seeds: tuple[str, ...],
        channels: Channels,
        forwarding: Forwarding = "never",
        before_lookup: BeforeLookup | None = None,
        *,
        warns: bool = False,
        watches: bool = False,
    ) -> None:
        self._channels = channels
        self._before_lookup = before_lookup
        self._watches = watches
        self._is_closed = False
        self.on_change: Callable[[], object] = lambda: None
        """Called when the leaders or the nodes may have changed."""
        self.slow: Collection[str] = ()
        """Nodes that leave requests unanswered. A former leader among them would still name itself."""
        self.rejection: Rejection | None = None
        """Set while the last poll failed for the client's credential. No node then names a leader."""

        self._path = Path(seeds, forwarding)
        self._leaders = LeaderTable()
        self.avoided = self._leaders.avoided
        """The shards that new messages without a key avoid."""
        self._topics = TopicTable()
        self.clock = BrokerClock()
        self.watch = RouteWatch(channels, self._pushed, self.refresh_soon, self._isolated)
        self._requests = RouteRequests(channels, self._path, self.watch, self.known, warns=warns)
        self._refresh = Refresh(self._poll)
        self._search = ForwarderSearch(channels, self._path, self.watch, self.known, self._move)
        self._fallback = Fallback(channels, self._switch, self.watch) if forwarding == "auto" else None

    # Nodes

    @property
    def addresses(self) -> dict[str, str]:
        """Where this client reaches each node, by name."""
        return self._path.addresses

    @property
    def epoch(self) -> int:
        """When the cluster was last restored or recovered, in Unix milliseconds; 0 if it never was."""
        return self._leaders.epoch

    @property
    def is_single(self) -> bool:
        """Whether the client depends on the only node of its cluster to learn of further ones."""
        return self._path.node_count == 1 and self._path.mode is not Mode.FORCED

    @property
    def is_forwarding(self) -> bool:
        """Whether all calls go through one server."""
        return self._path.mode is not Mode.DIRECT

    @property
    def connect_error(self) -> str:
        """See `RouteRequests.connect_error`."""
        return self._requests.connect_error

    @property
    def unreachable_since(self) -> float | None:
        """See `RouteRequests.unreachable_since`."""
        return self._requests.unreachable_since

    def node_addresses(self) -> frozenset[str]:
        """Return the client addresses of all known nodes. Empty before the first reply."""
        return frozenset(self.addresses.values())

    def known(self) -> list[str]:
        """Return the addresses to ask for routes: the seeds and the nodes, or those of them that could forward."""
        path = self._path
        if self.is_forwarding:
            verified = self._fallback.verified_addresses() if self._fallback else ()
            return sorted({path.forwarder, *(address + FORWARDING for address in (*path.seeds, *verified))})
        return sorted({*path.seeds, *self.addresses.values()})

    def reachable(self, advertised: str) -> str:
        """Return the address at which this client reaches the node that advertises this one."""
        return self._path.reachable(advertised)

    def cleared(self) -> Routes:
        """Return a new table with the same node addresses but no leaders or topics."""
        made = Routes(self._path.seeds, self._channels)
        made._path.copy_from(self._path)
        made._requests.outages.has_named_other_cluster = self._requests.outages.has_named_other_cluster
        return made

    # Leaders

    @property
    def leaders(self) -> dict[int, str]:
        """The address of each shard's leader, if it is known."""
        return self._leaders.addresses

    @property
    def leaderless(self) -> dict[int, Leaderless]:
        """The shards that are reported to have no leader."""
        return self._leaders.leaderless

    def learn_leader(self, shard: int, address: str) -> None:
        """Record the leader named in a NOT_LEADER error. An empty address means that it is unknown."""
        if address:
            self._leaders.set_leader(shard, self.reachable(address))
            self.on_change()
        else:
            self._leaders.set_leaderless(shard, asks=0)

    def forget_node(self, address: str) -> None:
        """Forget the shards that a node leads, after its stream broke. It may be dead, and frames to it would hang."""
        self._leaders.forget_node(address)

    def recover(self, addresses: Collection[str], topics: Iterable[str] = (), *, pause_s: float = 0.0) -> None:
        """React to requests that fail or stall at these nodes: poll, unless a new leader would be pushed.

        Two polls are at least `pause_s` apart, and further in a cluster with many clients.
        """
        self.watch.trouble.note([self._path.forwarder.removesuffix(FORWARDING)] if self.is_forwarding else addresses)
        self.suspect(addresses)
        if self.is_forwarding and self.watch.address:
            # With a poll before each retry, a proxy that alternates between two gateways would give every retry to the
            # same one.
            pause_s = max(pause_s, self.watch.trouble.duration_s / 2)
        if not self.watch.is_reliable and self.is_older(max(pause_s, self.watch.spread_s / 4)):
            self.refresh_soon(topics)
        if self.watch.address:
            # A failure makes the table forget leaders. No push restores unchanged ones, and a busy node defers polls.
            forgotten = [each for each in self.watch.latest.shards if each.shard not in self.leaders]
            self._leaders.update(forgotten, self.addresses, asks=0)
            if any(each.shard in self.leaders for each in forgotten):
                self.on_change()

    def suspect(self, addresses: Collection[str]) -> None:
        """Find out whether any of these nodes is hidden. Until a route is pushed, each poll does that."""
        if self._fallback is not None and self.watch.latest.heartbeat_ms and not self.watch.is_resuming:
            self._fallback.suspect(addresses)

    # Topics. Every publish reads the first two properties, so they are cached.

    @cached_property
    def topics(self) -> dict[str, tuple[int, ...]]:
        """The shard of each queue, by topic."""
        return self._topics.shards

    @cached_property
    def first_counts(self) -> dict[str, int]:
        """The queue count that each topic was created with; 0 if no queues were added."""
        return self._topics.first_counts

    @property
    def ordered_by_key(self) -> frozenset[str]:
        """The key-ordered topics, whose messages must have a key."""
        return self._topics.ordered_by_key

    def favoured_queue(self, topic: str, queue: int, shards: Sequence[int]) -> int:
        """Return the queue to use in place of this one, for messages without a key."""
        if not self.is_forwarding and len(self.addresses) > FAVOUR_ABOVE_NODES and topic in self._topics.may_favour:
            queue = favoured_queue(queue, shards, self.leaders.get, self.clock.deadline_ms(0))
        return queue_with_leader(queue, shards, self.avoided) if self.avoided else queue

    def forget_topic(self, topic: str) -> None:
        """Drop a stale route. It is fetched again on next use."""
        self._topics.forget(topic)

    def forget_deleted_topic(self, topic: str) -> None:
        """Drop all that is known of a topic that may never be asked about again."""
        self._topics.delete(topic)

    async def queue_shards(self, topic: str, deadline: float) -> tuple[int, ...]:
        """Return the shard of each of a topic's queues, retrying until `deadline` (loop time).

        Raises UnknownTopic, Unavailable, ClosedError, or Refused if the client has no grant for the topic.
        """
        if self._before_lookup is not None and topic not in self.topics:
            await self._before_lookup(topic, deadline)
        return self.topics.get(topic) or await self.look_up(topic, deadline, UNKNOWN_TOPIC_LOOKUPS)

    async def look_up(self, topic: str, deadline: float, lookups_max: int) -> tuple[int, ...]:
        """Like `queue_shards`, without `before_lookup`. The topic is unknown once `lookups_max` replies lack it."""
        asked = 0
        retry = 0
        loop = asyncio.get_running_loop()
        began = loop.time()
        while topic not in self.topics:
            self._topics.want([topic])
            problem: TallyError | None = None
            try:
                await self.refresh_by(deadline)
            except ClosedError, ConfigurationError:
                raise
            except TallyError as error:
                if error.name in (UNAUTHENTICATED, Error.UPGRADE_UNFINISHED) or self.rejection_since(began):
                    raise
                problem = error
            if topic in self.topics:
                break
            if (denial := self._topics.forbidden.get(topic)) is not None:
                raise refusal_error(PERMISSION_DENIED, denial.message)
            # Count only a reply that lacked the topic. Another waiter may have dropped the route since the reply came.
            if problem is None and topic in self._topics.missing:
                asked += 1
            if asked >= lookups_max:
                raise refusal_error(Error.UNKNOWN_TOPIC, f"There is no topic {topic!r}.")
            if loop.time() >= deadline:
                # A node may wait on every request that names an unknown topic, so stop naming it.
                self._topics.stop_wanting(topic)
                raise problem or Unavailable("The topic's route was not found in time.")
            await asyncio.sleep(min(backoff_s(retry, PAUSE_S_MIN, PAUSE_S_MAX), max(0.0, deadline - loop.time())))
            retry += 1
        return self.topics[topic]

    async def confirm_key_order(self, topic: str, deadline: float) -> None:
        """Refresh a key-ordered topic, which may have been recreated without key order. No push would report that.

        The known route stays if no node answers soon.
        """
        if self._refresh.is_running or self.is_older(ORDER_FRESH_S):
            self._topics.want([topic])
            with suppress(TallyError):
                await self.refresh_by(min(deadline, asyncio.get_running_loop().time() + ASK_TIMEOUT_S))

    # Refreshes and pushes

    @property
    def asked_time(self) -> float:
        """When the last refresh began, in loop time."""
        return self._refresh.began_time

    def rejection_since(self, time: float) -> TallyError | None:
        """Return the refusal of a poll that began at this loop time or later. An older one may be out of date."""
        return self.rejection.error if self.rejection and self.rejection.asked_time >= time else None

    def is_older(self, seconds: float) -> bool:
        """Return whether the last refresh began at least this long ago."""
        return asyncio.get_running_loop().time() - self.asked_time >= seconds

    async def refresh_by(self, deadline: float) -> None:
        """Refresh, or raise Unavailable at `deadline` (loop time). The request continues for other callers."""
        try:
            async with asyncio.timeout_at(deadline):
                await self.refresh()
        except TimeoutError:
            raise Unavailable(f"No node answered in time, of {', '.join(self.known())}.{self.connect_error}") from None

    async def refresh(self) -> None:
        """Ask the nodes, staggered, until one answers. Concurrent callers share one request.

        Raises TallyError, including ClosedError if close() interrupts it.
        """
        if self._is_closed:
            raise ClosedError("The client is closed.")
        await join(self.refresh_soon())

    def refresh_soon(self, topics: Iterable[str] = ()) -> asyncio.Task[None]:
        """Start a background refresh unless one is running, and return its task. `topics` are requested first."""
        self._topics.want(topics)
        if not self._refresh.is_running:
            self._topics.forbidden.clear()
        return self._refresh.start()

    async def close(self) -> None:
        """Stop refreshing."""
        self._is_closed = True
        self._requests.outages.close()
        await self._search.close()
        await self.watch.close()
        await self._refresh.cancel()
        if self._fallback is not None:
            await self._fallback.close()

    async def _poll(self) -> None:
        try:
            await self._ask_until_answered()
        except TallyError as error:
            is_refused_by_all = self._channels.has_expired_certificate and self.unreachable_since is not None
            is_rejected = error.name == UNAUTHENTICATED or is_refused_by_all
            self.rejection = Rejection(copy_of(error), self.asked_time) if is_rejected else None
            raise
        self.rejection = None

    async def _ask_until_answered(self) -> None:
        while True:
            names = self._topics.to_request()
            candidates = self._requests.candidates(self._leaders, self.slow)
            answer = await self._requests.first_answer(candidates, names)
            if answer is None:
                continue
            address, reply = answer
            if not isinstance(reply, TallyError):
                await self._polled(address, reply, names)
                return
            if reply.name != PERMISSION_DENIED or not await self._drop_forbidden(address, names):
                raise reply

    async def _drop_forbidden(self, address: str, names: list[str]) -> bool:
        """Stop asking for the topics that lack a grant, because one fails a whole request. Return whether any does."""

        async def drop(name: str) -> bool:
            denial = await self._requests.denial(address, name)
            if denial is not None:
                self._topics.forbid(name, denial)
            return denial is not None

        # A new topic is the likely cause. The known ones are asked about only after a revocation.
        new = [name for name in names if name not in self.topics]
        known = self.topics.keys() & names
        return any(await asyncio.gather(*map(drop, new))) or any(await asyncio.gather(*map(drop, known)))

    async def _polled(self, address: str, reply: messaging_pb2.RouteReply, names: list[str]) -> None:
        await self._choose_path(address, reply)
        server = address.removesuffix(FORWARDING)
        self._path.last_good = server
        self._requests.succeeded()
        self.clock.reported(reply.time_ms, by_leader=False)
        self._topics.update(names, reply)
        self._update_cluster(server, reply, asks=1)
        if self._watches and self._path.forwarder in ("", server + FORWARDING):
            self.watch.offer(server, reply)

    async def _pushed(self, server: str, reply: messaging_pb2.RouteReply) -> None:
        self._requests.unreachable_since = None
        await self._choose_path(server + FORWARDING if self.is_forwarding else server, reply)
        self._update_cluster(server, reply, asks=0)
        # A pushed time may be old, so only a poll sets the clock.
        if abs(reply.time_ms - self.clock.deadline_ms(0)) > CLOCK_TOLERANCE_MS and self.is_older(CLOCK_ASK_S):
            self.refresh_soon()

    def _update_cluster(self, server: str, reply: messaging_pb2.RouteReply, asks: int) -> None:
        self._path.update(server, {node.node: node.client_address for node in reply.nodes})
        self._leaders.update_epoch(reply.epoch)
        self._leaders.update(reply.shards, self.addresses, asks)
        # A table that does not watch serves a single call, and may never be closed.
        if self._watches and server + FORWARDING == self._path.forwarder:
            self._search.note_route(reply)
        self.on_change()

    async def _choose_path(self, answered: str, reply: messaging_pb2.RouteReply) -> None:
        """Replace a forwarder that has failed, and pass the reply on to the fallback."""
        path = self._path
        path.last_good = answered.removesuffix(FORWARDING)
        if self.is_forwarding and answered != path.forwarder and self._requests.has_failed(path.forwarder):
            self._switch(path.last_good)
        # A single node is used at the address that answered, so it needs no forwarding.
        if self._fallback is not None and reply.forwards and len(reply.nodes) > 1:
            await self._fallback.observe(path.last_good, reply)

    def note_missed_leader(self, address: str) -> None:
        """Note that a consumer needs a leader that `address` lacks. The client moves once it finds a server with it."""
        if address == self._path.forwarder:
            self._search.note_missed()

    def _isolated(self, server: str) -> None:
        if server + FORWARDING == self._path.forwarder:
            self._search.note_isolated()

    def _move(self, server: str, reply: messaging_pb2.RouteReply) -> None:
        """Forward through the server that gave this reply. It may have the same address as the last one."""
        self._switch(server)
        self._path.last_good = server
        self._requests.succeeded()
        self.watch.follow(server, reply)
        self._update_cluster(server, reply, asks=0)

    def _switch(self, address: str) -> None:
        """Switch the path, and with it the leaders, the connections and the stream of routes."""
        self._path.switch(address)
        self._search.forget_forwarder()
        self._leaders.switch(self._path.forwarder)
        self._channels.cancel_connecting()
        if address and self.watch.address not in ("", address):
            self.watch.move(address)
        self.on_change()
