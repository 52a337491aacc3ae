"""Looks for another forwarder while the present one lacks the leader of a shard.

The client moves only to a server that has shown that it reaches such a leader. If every server lacks the same leader,
as in an election or without a majority, the client stays where it is, and looks less and less often.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable
from functools import partial

from tallymq._base.backoff import backoff_s
from tallymq._base.tasks import stop_tasks
from tallymq._transport.channel import FORWARDING, MESSAGING, Channels, NodeChannel
from tallymq._transport.dial import CONNECT_TIMEOUT_S, race
from tallymq._transport.routing.path import Path
from tallymq._transport.routing.requests import HEAD_START_S
from tallymq._transport.watch import RouteWatch
from tallymq.exceptions import TallyError, Unavailable
from tallymq.proto.messaging_pb2 import RouteReply, RouteRequest

log = logging.getLogger("tallymq")

PAUSE_S_MIN = 1.0
"""The pause before each round. Most elections end within it."""
PAUSE_S_MAX = 7.0
"""The limit of a further pause after a round, which doubles from round to round."""
TRIES = 3
"""The new connections of the first round to a client's only address, since a balancer may choose the same server again.
Later rounds open one."""
UNANSWERED_ROUNDS = 5
"""So many rounds in which no server gave a route are repeated like the first. Such a round has found only servers that
have lost all nodes, which says nothing about the others behind a balancer."""
ROUNDS_AFTER_MOVE = 2
"""A client whose new server lacks another leader stays for as long as after this many rounds: 3 to 5 s."""


def served_shards(route: RouteReply) -> set[int]:
    """Return the shards to whose leader the server of this route can forward."""
    connected = {each.node for each in route.nodes if not each.disconnected}
    return {each.shard for each in route.shards if each.leader in connected}


class ForwarderSearch:
    """Calls `move` with the address and the route of a better server. `known` returns the addresses to try."""

    def __init__(
        self,
        channels: Channels,
        path: Path,
        watch: RouteWatch,
        known: Callable[[], list[str]],
        move: Callable[[str, RouteReply], None],
    ) -> None:
        self._channels = channels
        self._path = path
        self._watch = watch
        self._known = known
        self._move = move
        self._route = RouteReply()
        """The forwarder's last route; empty until it has sent one."""
        self._served: set[int] = set()
        self._is_missed = False
        """Whether a consumer has missed a shard since the last round."""
        self._is_answered = False
        """Whether a server has given a route in this round."""
        self._worsened = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    def note_route(self, route: RouteReply) -> None:
        """Take a route from the forwarder."""
        self._route = route
        self._note_served(served_shards(route))
        if self._is_lacking and not route.node:
            # A gateway passes requests to a lost leader until it notices the loss, so its slow answers showed no storm.
            self._watch.note_answer(0)

    def note_isolated(self) -> None:
        """Note that the forwarder has said that it reaches no leader."""
        self._note_served(set())

    def note_missed(self) -> None:
        """Note that a consumer needs a shard that the forwarder lacks."""
        self._is_missed = True

    def forget_forwarder(self) -> None:
        """Drop what is known of a forwarder that the client has left."""
        self._route = RouteReply()
        self._served = set()

    async def close(self) -> None:
        """Stop for good."""
        self._is_closed = True
        await stop_tasks([self._task] if self._task else [])

    @property
    def _is_lacking(self) -> bool:
        return len(self._served) < len(self._route.shards) and not self._is_closed

    def _note_served(self, served: set[int]) -> None:
        if self._served - served:
            self._worsened.set()
        self._served = served
        if self._is_lacking and (self._task is None or self._task.done()):
            self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        rounds = 0
        tries = TRIES
        repeats = UNANSWERED_ROUNDS
        while self._is_lacking:
            await asyncio.sleep(PAUSE_S_MIN + random.uniform(0, self._watch.spread_s / 2))  # noqa: S311 - spreads load
            self._is_answered = False
            if await self._look_around(tries):
                rounds = ROUNDS_AFTER_MOVE
                tries = TRIES
            elif repeats and not self._served and not self._is_answered:
                repeats -= 1
                continue
            else:
                tries = 1
            self._is_missed = False
            self._worsened.clear()
            # A lasting outage of one shard must not slow down the escape from a new fault.
            try:
                async with asyncio.timeout(backoff_s(rounds, PAUSE_S_MIN, PAUSE_S_MAX)):
                    await self._worsened.wait()
            except TimeoutError:
                rounds += 1
            else:
                rounds = 0
                tries = TRIES

    async def _look_around(self, tries: int) -> bool:
        """Ask other servers, staggered, until one is better. Return whether the client has moved."""
        forwarder = self._path.forwarder
        addresses = [address for address in self._known() if address != forwarder]
        random.shuffle(addresses)
        # At a node's own address, a new connection would reach the same node.
        owners = [each.node for each in self._route.nodes if each.client_address + FORWARDING == forwarder]
        if owners != [self._route.node]:
            addresses += [forwarder] * (1 if addresses else tries)
        if not addresses or not self._is_lacking:
            return False
        try:
            await race(addresses, partial(self._try, forwarder), HEAD_START_S + self._watch.spread_s / 4)
        except TallyError:
            return False
        return True

    async def _try(self, forwarder: str, address: str) -> None:
        """Move to a server at this address if it is better than `forwarder`. Raises TallyError otherwise."""
        channel = self._channels.of(address)
        if address == forwarder:
            with channel.another_server() as other:
                route = await self._better_route(forwarder, other)
                channel.adopt(other)
        else:
            try:
                route = await self._better_route(forwarder, channel)
            except TallyError:
                # This address may stand for several servers too.
                channel.leave_server_if_idle()
                raise
        server = address.removesuffix(FORWARDING)
        log.info("Moving to a server at %s, which reaches a leader that the last one lacks", server)
        self._move(server, route)

    async def _better_route(self, forwarder: str, channel: NodeChannel) -> RouteReply:
        """Return the route of a server. Raises TallyError unless the server is better than `forwarder`."""
        route = await self._ask(channel, CONNECT_TIMEOUT_S)
        self._is_answered = True
        if self._is_better(route):
            # The forwarder may have recovered without a stream of routes to say so. Or it is a proxy that balances each
            # stream, so that the present connection reaches the better server too, and a move would only break streams.
            await asyncio.gather(*(self._ask_forwarder(forwarder) for _ in range(TRIES)))
        if self._path.forwarder != forwarder or not self._is_better(route):
            raise Unavailable(f"{channel.address} reaches no further leader.")
        return route

    async def _ask_forwarder(self, forwarder: str) -> None:
        """Ask for a route on the present connection, and take it unless it lacks more leaders."""
        with contextlib.suppress(TallyError):
            route = await self._ask(self._channels.of(forwarder), HEAD_START_S)
            if self._path.forwarder == forwarder and served_shards(route) >= self._served:
                self.note_route(route)

    def _is_better(self, route: RouteReply) -> bool:
        served = served_shards(route)
        if not (self._is_lacking and route.forwards and served - self._served):
            return False
        # If each server lacks another leader, only a client whose work waits gives up one shard for another.
        is_waiting = self._is_missed or self._watch.trouble.involves(self._path.forwarder.removesuffix(FORWARDING))
        return is_waiting or served > self._served

    async def _ask(self, channel: NodeChannel, timeout_s: float) -> RouteReply:
        route = await channel.unary(MESSAGING + "Route", RouteRequest(), RouteReply, timeout_s + self._watch.spread_s)
        self._channels.pin_cluster(route.cluster)
        return route
