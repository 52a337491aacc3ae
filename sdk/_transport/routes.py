"""The client's routing table of topics, shard leaders and nodes, updated by pushes, Route calls and redirects."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress

from tallymq._base.backoff import backoff_s
from tallymq._base.settings import Forwarding
from tallymq._base.tasks import stop_tasks
from tallymq._transport.attempts import copy_of
from tallymq._transport.channel import FORWARDING, MESSAGING, PERMISSION_DENIED, UNAUTHENTICATED, Channels
from tallymq._transport.clock import ServiceClock
from tallymq._transport.dial import race, without_wildcard
from tallymq._transport.fallback import Fallback
from tallymq._transport.watch import RouteWatch
from tallymq.exceptions import ClosedError, ConfigurationError, Refused, TallyError, Unavailable, refusal_error
from tallymq.proto import messaging_pb2
from tallymq.proto.refusals import Error

log = logging.getLogger("tallymq")

TOPICS_MAX = 256
ASK_TIMEOUT_S = 2.0
REPEAT_FACTOR = 4
HEAD_START_S = 0.25
"""How long a node has to answer a route request before the next one is asked too."""
PAUSE_S_MIN = 0.05
PAUSE_S_MAX = 1.0
LEADERLESS_GAP_S_MAX = 5.0
"""After this long without a report, a shard may have had a leader in between, so its leaderless period restarts."""
ISOLATED_S = 3.0
"""Reconnect to a forwarder that has known no leader for this long: a load balancer may then pick another node."""
UNKNOWN_TOPIC_LOOKUPS = 3
"""A new topic may not have reached the first node that is asked."""
ORDER_FRESH_S = 1.0
"""An older route is fetched again before a message is refused for lacking a key."""
NO_SERVER_S = 1.0
"""Warn if no server could be reached for this long after the first attempt. Calls go on waiting: it may be starting."""
CLOCK_TOLERANCE_MS = 5_000
"""Allows for the time that a pushed route has spent in queues."""
CLOCK_ASK_S = 30.0
"""The pause between route requests while the pushed times differ from the client's estimate."""

BeforeLookup = Callable[[str, float], Awaitable[None]]
"""Gets a topic without a route and a deadline (loop time), and may create the topic."""


class _CannotForward(Unavailable):
    """The node that was asked to forward is of a release that cannot."""


class Leaderless:
    """Tracks a shard without a leader: since when, and how many route replies have confirmed it."""

    def __init__(self, now: float) -> None:
        self.since = self.confirmed_time = now
        self.asks = 0


class Routes:
    """The routing table. Runs on the engine's loop.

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
        self._before_lookup = before_lookup
        self._warns = warns
        """Whether a warning that there is no server is still to be scheduled."""
        self.clock = ServiceClock()
        self._seeds = seeds
        self._channels = channels
        self._watches = watches
        self.watch = RouteWatch(channels, self._pushed, self.refresh_soon)
        self._fallback = Fallback(channels, self._switch, self.watch) if forwarding == "auto" else None
        self._is_forced = forwarding == "always"
        self._forwarder = random.choice(seeds) + FORWARDING if self._is_forced else ""  # noqa: S311 - spreads load
        """The channel that takes all calls; empty while the client connects directly."""
        self._isolated_since: float | None = None
        self._advertised: dict[str, str] = {}
        self._last_good = ""
        self._problems: dict[str, str] = {}
        """The error from each address since the last successful refresh."""
        self._has_warned = False
        """Whether the warning that only another cluster's nodes answer has been logged."""
        self._refresh_task: asyncio.Task[None] | None = None
        self._closed = False
        self._wanted: dict[str, None] = {}
        """Topics to request first. One request cannot hold all topics of a client that has thousands."""
        self._denied: set[str] = set()
        """Requested topics that the last reply did not contain."""
        self._forbidden: dict[str, TallyError] = {}
        """Topics for which the last refresh found that the client has no grant."""
        self.on_change: Callable[[], object] = lambda: None
        """Called when the leaders or the nodes may have changed."""
        self.slow: Collection[str] = ()
        """Nodes that leave requests unanswered. A former leader among them would still name itself."""
        self.asked_time = 0.0
        """When the last refresh began, in loop time."""
        self.addresses: dict[str, str] = {}
        """Where this client reaches each node, by name."""
        self._replaced: dict[str, str] = {}
        """In a cluster of one node: its advertised address, mapped to the address at which it answered."""
        self.leaders: dict[int, str] = {}
        self.leaderless: dict[int, Leaderless] = {}
        self._asked: dict[str, int] = {}
        self._request_count = 0
        self._epoch = 0
        self._terms: dict[int, int] = {}
        self.topics: dict[str, tuple[int, ...]] = {}
        self.first_counts: dict[str, int] = {}
        """The queue count that each topic was created with; 0 if no queues were added."""
        self.ordered_by_key: frozenset[str] = frozenset()
        """The key-ordered topics, whose messages must have a key."""

    def node_addresses(self) -> frozenset[str]:
        """Return the client addresses of all known nodes. Empty before the first reply."""
        return frozenset(self.addresses.values())

    @property
    def is_single(self) -> bool:
        """Whether the client depends on the only node of its cluster to learn of further ones."""
        return len(self._advertised) == 1 and not self._is_forced

    @property
    def is_forwarding(self) -> bool:
        """Whether all calls go through one server."""
        return bool(self._forwarder)

    def cleared(self) -> Routes:
        """Return a new table with the same node addresses but no leaders or topics."""
        made = Routes(self._seeds, self._channels)
        made.addresses, made._replaced, made._has_warned = self.addresses, self._replaced, self._has_warned
        made._forwarder = self._forwarder
        return made

    def known(self) -> list[str]:
        """Return the addresses to ask for routes: the seeds and the nodes, or those of them that could forward."""
        if self._forwarder:
            verified = self._fallback.verified_addresses() if self._fallback else ()
            return sorted({self._forwarder, *(address + FORWARDING for address in (*self._seeds, *verified))})
        return sorted({*self._seeds, *self.addresses.values()})

    @property
    def connect_error(self) -> str:
        """A suffix for error messages that lists the unreachable nodes and why. Empty if there are none."""
        in_use = {address.removesuffix(FORWARDING) for address in self.node_addresses() or self._seeds}
        problems = {address: reason for address, reason in self._channels.connect_errors().items() if address in in_use}
        problems |= self._problems
        return f" Last: {' '.join(problems.values())}" if problems else ""

    def reachable(self, advertised: str) -> str:
        """Return the address at which this client reaches the node that advertises this one."""
        return self._forwarder or self._direct(advertised)

    def _switch(self, address: str) -> None:
        """Forward all calls through `address`, or connect directly if it is empty."""
        self._forwarder, self._isolated_since = address and address + FORWARDING, None
        self.addresses = {node: at for node, reported in self._advertised.items() if (at := self.reachable(reported))}
        self.leaders = dict.fromkeys(self.leaders, self._forwarder) if address else {}
        self._channels.cancel_connecting()
        if address and self.watch.address not in ("", address):
            self.watch.move(address)
        self.on_change()

    def _direct(self, advertised: str) -> str:
        return self._replaced.get(advertised) or without_wildcard(advertised, self._last_good or self._seeds[0])

    def learn_leader(self, shard: int, address: str) -> None:
        """Record the leader named in a NOT_LEADER error. An empty address means that it is unknown."""
        if address:
            self._set_leader(shard, self.reachable(address))
            self.on_change()
        else:
            self.leaders.pop(shard, None)
            self._set_leaderless(shard, asks=0)

    def forget_node(self, address: str) -> None:
        """Forget the shards that a node leads, after its stream broke. It may be dead, and frames to it would hang."""
        self.leaders = {shard: leader for shard, leader in self.leaders.items() if leader != address}

    def _set_leader(self, shard: int, address: str) -> None:
        self.leaders[shard] = address
        self.leaderless.pop(shard, None)

    def _set_leaderless(self, shard: int, asks: int) -> None:
        now = asyncio.get_running_loop().time()
        known = self.leaderless.get(shard)
        if known is None or now - known.confirmed_time > LEADERLESS_GAP_S_MAX:
            known = self.leaderless[shard] = Leaderless(now)
        known.confirmed_time = now
        known.asks += asks

    def forget_topic(self, topic: str) -> None:
        """Drop a stale route. It is fetched again on next use."""
        self.topics.pop(topic, None)

    def forget_deleted_topic(self, topic: str) -> None:
        """Drop all that is known of a topic that may never be asked about again."""
        self.forget_topic(topic)
        self.first_counts.pop(topic, None)
        self.ordered_by_key -= {topic}

    async def queue_shards(self, topic: str, deadline: float) -> tuple[int, ...]:
        """Return the shard of each of a topic's queues, retrying until `deadline` (loop time).

        Raises UnknownTopic, Unavailable, ClosedError, or Refused if the client has no grant for the topic.
        """
        if self._before_lookup is not None and topic not in self.topics:
            await self._before_lookup(topic, deadline)
        return self.topics.get(topic) or await self.look_up(topic, deadline, UNKNOWN_TOPIC_LOOKUPS)

    async def look_up(self, topic: str, deadline: float, lookups_max: int) -> tuple[int, ...]:
        """Like `queue_shards`, without `before_lookup`. The topic is unknown once `lookups_max` replies lack it."""
        asked = retry = 0
        loop = asyncio.get_running_loop()
        while topic not in self.topics:
            self._wanted[topic] = None
            problem: TallyError | None = None
            try:
                await self.refresh_by(deadline)
            except (ClosedError, ConfigurationError):
                raise
            except TallyError as error:
                if error.name == UNAUTHENTICATED:
                    raise
                problem = error
            if topic in self.topics:
                break
            if (denial := self._forbidden.get(topic)) is not None:
                raise refusal_error(PERMISSION_DENIED, denial.message)
            # Count only a reply that lacked the topic. Another waiter may have dropped the route since the reply came.
            asked += problem is None and topic in self._denied
            if asked >= lookups_max:
                raise refusal_error(Error.UNKNOWN_TOPIC, f"There is no topic {topic!r}.")
            if loop.time() >= deadline:
                # A node may wait on every request that names an unknown topic, so stop naming it. Other waiters add it
                # again.
                self._wanted.pop(topic, None)
                raise problem or Unavailable("The topic's route was not found in time.")
            await asyncio.sleep(min(backoff_s(retry, PAUSE_S_MIN, PAUSE_S_MAX), max(0.0, deadline - loop.time())))
            retry += 1
        return self.topics[topic]

    async def confirm_key_order(self, topic: str, deadline: float) -> None:
        """Refresh a key-ordered topic, which may have been recreated without key order. No push would report that.

        The known route stays if no node answers soon.
        """
        is_refreshing = self._refresh_task is not None and not self._refresh_task.done()
        if is_refreshing or self.is_older(ORDER_FRESH_S):
            self._wanted[topic] = None
            with suppress(TallyError):
                await self.refresh_by(min(deadline, asyncio.get_running_loop().time() + ASK_TIMEOUT_S))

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
        if self._closed:
            raise ClosedError("The client is closed.")
        task = self.refresh_soon()
        # Not asyncio.shield(): when close() cancels the request, that would cancel the waiters too.
        await asyncio.wait([task])
        if task.cancelled():
            raise ClosedError("The client was closed before this was sent.")
        if isinstance(error := task.exception(), TallyError):
            # The task outlives this call, and must not keep the caller's frames alive through a traceback.
            raise copy_of(error)
        task.result()

    def refresh_soon(self, topics: Iterable[str] = ()) -> asyncio.Task[None]:
        """Start a background refresh unless one is running, and return its task. `topics` are requested first."""
        self._wanted.update(dict.fromkeys(topics))
        if self._refresh_task is None or self._refresh_task.done():
            self._forbidden, self.asked_time = {}, asyncio.get_running_loop().time()
            self._refresh_task = asyncio.create_task(self._refresh())
            # Retrieve the exception, so that asyncio does not log it when no waiter is left.
            self._refresh_task.add_done_callback(lambda task: task.cancelled() or task.exception())
        return self._refresh_task

    def recover(self, addresses: Collection[str], topics: Iterable[str] = (), *, pause_s: float = 0.0) -> None:
        """React to requests that fail or stall at these nodes: poll, unless a new leader would be pushed.

        Two polls are at least `pause_s` apart, and further in a cluster with many clients.
        """
        self.watch.trouble.note([self._forwarder.removesuffix(FORWARDING)] if self._forwarder else addresses)
        self.suspect(addresses)
        if not self.watch.is_reliable and self.is_older(max(pause_s, self.watch.spread_s / 4)):
            self.refresh_soon(topics)
        if self.watch.address:
            # A failure makes the table forget leaders. No push restores unchanged ones, and a busy node defers polls.
            forgotten = [each for each in self.watch.latest.shards if each.shard not in self.leaders]
            self._take_leaders(forgotten, asks=0)
            if any(each.shard in self.leaders for each in forgotten):
                self.on_change()

    def suspect(self, addresses: Collection[str]) -> None:
        """Find out whether any of these nodes is hidden. With nodes that push nothing, each poll does that."""
        if self._fallback is not None and self.watch.latest.heartbeat_ms and not self.watch.is_resuming:
            self._fallback.suspect(addresses)

    def is_older(self, seconds: float) -> bool:
        """Return whether the last refresh began at least this long ago."""
        return asyncio.get_running_loop().time() - self.asked_time >= seconds

    async def close(self) -> None:
        """Stop refreshing."""
        self._closed = True
        await self.watch.close()
        if self._refresh_task is not None:
            await stop_tasks([self._refresh_task])
        if self._fallback is not None:
            await self._fallback.close()

    async def _refresh(self) -> None:
        names = list(dict.fromkeys([*self._wanted, *self.topics]))[:TOPICS_MAX]
        forwarder, began = self._forwarder, asyncio.get_running_loop().time()
        errors: list[TallyError] = []

        async def ask(address: str) -> tuple[str, messaging_pb2.RouteReply | TallyError]:
            """Return a reply, or an error that another node would give too. Raise any other error."""
            if self._forwarder != forwarder:
                raise Unavailable("This is a candidate of the other mode.")
            try:
                return address, await self._ask(address, names)
            except TallyError as error:
                if not error.retryable:
                    return address, error
                is_rejection = isinstance(error, Refused)
                self._problems[address] = f"{address}: {error.message} {error.hint}" if is_rejection else error.message
                errors.append(error)
                raise

        try:
            address, reply = await race(self._candidates(), ask, HEAD_START_S + self.watch.spread_s / 4)
        except TallyError:
            if self._forwarder == forwarder:
                raise self._no_answer(errors, began) from None
            await self._refresh()
            return
        if not isinstance(reply, TallyError):
            await self._choose_path(address, reply)
            answered = address.removesuffix(FORWARDING)
            self._take(answered, reply, names)
            if self._watches and self._forwarder in ("", answered + FORWARDING):
                self.watch.offer(answered, reply)
        elif reply.name == PERMISSION_DENIED and await self._drop_forbidden(address, names):
            await self._refresh()
        else:
            raise reply

    async def _pushed(self, address: str, reply: messaging_pb2.RouteReply) -> None:
        await self._choose_path(address + FORWARDING if self._forwarder else address, reply)
        self._take_nodes(address, {node.node: node.client_address for node in reply.nodes})
        self._take_epoch(reply.epoch)
        self._take_leaders(reply.shards, asks=0)
        self.on_change()
        # A pushed time may be old, so only a poll sets the clock.
        if abs(reply.time_ms - self.clock.deadline_ms(0)) > CLOCK_TOLERANCE_MS and self.is_older(CLOCK_ASK_S):
            self.refresh_soon()

    async def _ask(self, address: str, names: list[str]) -> messaging_pb2.RouteReply:
        self._note_asked(address)
        channel, request = self._channels.of(address), messaging_pb2.RouteRequest(topics=names)
        # A repeated request starts again at the end of a busy node's queue, so it gets more time.
        timeout_s = ASK_TIMEOUT_S * (REPEAT_FACTOR if address in self._problems else 1) + self.watch.spread_s
        began = asyncio.get_running_loop().time()
        reply = await channel.unary(MESSAGING + "Route", request, messaging_pb2.RouteReply, timeout_s)
        self.watch.note_answer(asyncio.get_running_loop().time() - began)
        self._channels.pin_cluster(reply.cluster)
        if address.endswith(FORWARDING) and not reply.forwards:
            # A load balancer may pick an upgraded node next time.
            channel.close()
            raise _CannotForward(f"{address.removesuffix(FORWARDING)} runs a version that cannot forward.")
        return reply

    def _no_answer(self, errors: list[TallyError], began: float) -> TallyError:
        """Return the error of a refresh that got these errors from all nodes, and warn where no caller would see it."""
        if self._is_forced and (outdated := [each.message for each in errors if isinstance(each, _CannotForward)]):
            return ConfigurationError(" ".join(outdated), hint='Upgrade the nodes, or set forwarding to "auto".')
        # A route request has no side effects, so every failure counts as Unavailable.
        problem = Unavailable(f"No node of the cluster answered.{self.connect_error}")
        if not self._has_warned and any(error.name == Error.OTHER_CLUSTER for error in errors):
            # An idle consumer sees no error, and this condition may persist.
            self._has_warned = True
            log.warning("%s", problem.message)
        if self._warns:
            self._warns = False
            asyncio.get_running_loop().call_at(began + NO_SERVER_S, self._warn_of_no_server)
        return problem

    def _warn_of_no_server(self) -> None:
        errors = self._channels.connect_errors()
        if not self._closed and not self._last_good and errors.keys() >= set(self._seeds):
            log.warning(
                "No TallyMQ server answers. Start one with `tallymqd`, or correct the address. Still trying: %s",
                " ".join(errors.values()),
            )

    async def _drop_forbidden(self, address: str, names: list[str]) -> bool:
        """Stop asking for the topics that lack a grant, because one fails a whole request. Return whether any does."""

        async def is_forbidden(name: str) -> bool:
            request, channel = messaging_pb2.RouteRequest(topics=[name]), self._channels.of(address)
            try:
                await channel.unary(MESSAGING + "Route", request, messaging_pb2.RouteReply, ASK_TIMEOUT_S)
            except TallyError as error:
                if error.name == PERMISSION_DENIED:
                    self._forbidden[name] = error
                    self._wanted.pop(name, None)
                    self.topics.pop(name, None)
                    return True
            return False

        # A new topic is the likely cause. The known ones are asked about only after a revocation.
        new, known = [name for name in names if name not in self.topics], [*self.topics.keys() & names]
        return any(await asyncio.gather(*map(is_forbidden, new))) or any(
            await asyncio.gather(*map(is_forbidden, known))
        )

    async def _choose_path(self, answered: str, reply: messaging_pb2.RouteReply) -> None:
        """Replace a forwarder that failed or lacks a leader, and pass the reply on to the fallback."""
        self._last_good = answered.removesuffix(FORWARDING)
        leaders = {shard.leader for shard in reply.shards}
        if answered == self._forwarder:
            self._check_isolation(has_leader=any(leaders))
        elif self._forwarder and (self._has_forwarder_failed or (self.leaderless and all(leaders))):
            self._switch(self._last_good)
        # A single node is used at the address that answered, so it needs no forwarding.
        if self._fallback is not None and reply.forwards and len(reply.nodes) > 1:
            await self._fallback.observe(self._last_good, reply)

    @property
    def _has_forwarder_failed(self) -> bool:
        return self._forwarder in self._problems or self._channels.is_failing(self._forwarder)

    def _check_isolation(self, *, has_leader: bool) -> None:
        now = asyncio.get_running_loop().time()
        self._isolated_since = None if has_leader else self._isolated_since or now
        if self._isolated_since is not None and now - self._isolated_since >= ISOLATED_S:
            self._isolated_since = None
            self._channels.of(self._forwarder).close()

    def _note_asked(self, address: str) -> None:
        known = self.known()
        self._request_count += 1
        self._asked = {each: number for each, number in self._asked.items() if each in known}
        self._asked[address] = self._request_count

    def _candidates(self) -> list[str]:
        known = self.known()
        random.shuffle(known)
        if self._forwarder and not self.leaderless:
            known = list(dict.fromkeys([self._forwarder, *known]))
        elif self.leaderless or not self.leaders or self.slow:
            # The last node to answer may be the one that lacks the leader. Ask the least recently asked first.
            known.sort(key=lambda address: (address in self.slow, self._asked.get(address, 0)))
        elif self._last_good:
            known = list(dict.fromkeys([self._last_good, *known]))
        return sorted(known, key=self._channels.is_failing)

    def _take_nodes(self, answered: str, advertised: dict[str, str]) -> None:
        # A single node is the one that just answered, perhaps through a port mapping that it does not know of.
        self._replaced = dict.fromkeys(advertised.values(), answered) if len(advertised) == 1 else {}
        known, self._advertised = self.addresses, advertised
        self.addresses = {node: at for node, reported in advertised.items() if (at := self.reachable(reported))}
        for node, at in self.addresses.items():
            if len(advertised) > 1 and node not in known and at not in (advertised[node], self._forwarder):
                log.warning("%s advertises %s, so %s is tried. Set its `advertise`.", node, advertised[node], at)

    def _take_epoch(self, epoch: int) -> None:
        if epoch > self._epoch:
            # Terms start over in a restored cluster.
            self._epoch = epoch
            self._terms.clear()

    def _take_leaders(self, shards: Iterable[messaging_pb2.RouteShard], asks: int) -> None:
        for shard in shards:
            address = self.addresses.get(shard.leader, "")
            known_term = self._terms.get(shard.shard, 0)
            if not address and shard.shard not in self.leaders:
                self._set_leaderless(shard.shard, asks)
            elif address and (shard.term >= known_term or shard.shard not in self.leaders):
                self._set_leader(shard.shard, address)
                self._terms[shard.shard] = max(known_term, shard.term)

    def _take(self, address: str, reply: messaging_pb2.RouteReply, names: list[str]) -> None:
        self._last_good, self._has_warned = address, False
        self._problems.clear()
        self.clock.reported(reply.time_ms, by_leader=False)
        self._take_nodes(address, {node.node: node.client_address for node in reply.nodes})
        self._take_epoch(reply.epoch)
        self._take_leaders(reply.shards, asks=1)
        found = {topic.topic: tuple(topic.queue_shards) for topic in reply.topics}
        self.first_counts.update({topic.topic: topic.first_queue_count for topic in reply.topics})
        self._denied = set(names) - found.keys()
        ordered = {topic.topic for topic in reply.topics if topic.ordered_by_key}
        self.ordered_by_key = (self.ordered_by_key - set(names)) | ordered
        for name in names:
            # A caller that still waits for a missing topic adds it again.
            self._wanted.pop(name, None)
            # It moves to the end, so that the next request names others, and every deleted topic is dropped in time.
            self.topics.pop(name, None)
            if name in found:
                self.topics[name] = found[name]
            else:
                self.first_counts.pop(name, None)
        self.on_change()
