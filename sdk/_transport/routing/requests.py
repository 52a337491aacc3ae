"""Sends route requests, and remembers which servers were asked and how they failed."""

import asyncio
import random
import re
from collections.abc import Callable, Collection

from tallymq._transport.channel import FORWARDING, MESSAGING, Channels
from tallymq._transport.dial import race
from tallymq._transport.errors import PERMISSION_DENIED, too_old
from tallymq._transport.routing.outage_log import OutageLog
from tallymq._transport.routing.path import Path
from tallymq._transport.routing.tables import LeaderTable
from tallymq._transport.watch import RouteWatch
from tallymq.exceptions import Refused, TallyError, Unavailable
from tallymq.proto import messaging_pb2
from tallymq.proto.refusals import Error

SERVER_RELEASE_MIN = (0, 11)
"""The oldest release of a server that this client works with."""
ASK_TIMEOUT_S = 2.0
REPEAT_FACTOR = 4
"""The factor on the timeout after a failure. A repeated request starts again at the end of a busy node's queue."""
HEAD_START_S = 0.25
"""How long a node has to answer a route request before the next one is asked too."""
LATE_HEAD_START_S = 2.0
"""The same once three nodes are silent. A storm of clients is then the likely cause, and asking more would feed it."""
LEAVE_PAUSE_S = 1.0
"""The least time between two connections that are closed because their server has refused a route."""

Answer = tuple[str, messaging_pb2.RouteReply | TallyError]
"""A server's address with its reply, or with an error that any other server would give too."""


def _with_first(first: str, addresses: list[str]) -> list[str]:
    """Return the addresses without repeats, with `first` moved or added to the front."""
    return list(dict.fromkeys([first, *addresses]))


class RouteRequests:
    """Asks the known servers for routes, those most likely to answer first.

    Args:
        known: Returns a new list of the addresses that may be asked.
        warns: Whether to log a warning if no server answers after the client's start.
    """

    def __init__(
        self, channels: Channels, path: Path, watch: RouteWatch, known: Callable[[], list[str]], *, warns: bool
    ) -> None:
        self._channels = channels
        self._path = path
        self._watch = watch
        self._known = known
        self.outages = OutageLog(channels, path, warns=warns)
        self._problems: dict[str, str] = {}
        """The error from each address since the last successful refresh."""
        self.unreachable_since: float | None = None
        """Since when, in loop time, no server has answered a refresh even with a refusal. None if one has."""
        self._leave_time = 0.0
        self._count = 0
        """How many requests were sent. It numbers them."""
        self._asked: dict[str, int] = {}
        """The number of the last request to each address, to ask the least recently asked server first."""

    @property
    def connect_error(self) -> str:
        """A suffix for error messages that lists the unreachable nodes and why. Empty if there are none."""
        # Until a reply has named the nodes, the seeds stand for them.
        addresses = self._path.addresses.values() or self._path.seeds
        in_use = {address.removesuffix(FORWARDING) for address in addresses}
        problems = {address: reason for address, reason in self._channels.connect_errors().items() if address in in_use}
        problems |= self._problems
        return f" Last: {' '.join(problems.values())}" if problems else ""

    def has_failed(self, address: str) -> bool:
        """Return whether a request or the connection to this server has failed."""
        return address in self._problems or self._channels.is_failing(address)

    def succeeded(self) -> None:
        """Forget the failures before a successful refresh."""
        self._problems.clear()
        # The refusal of an earlier request may come from a server that the client has just left.
        self._leave_time = max(self._leave_time, asyncio.get_running_loop().time())
        self.outages.has_named_other_cluster = False

    def candidates(self, leaders: LeaderTable, slow: Collection[str]) -> list[str]:
        """Return the servers in the order in which to ask them. `slow` has the addresses at which requests stall."""
        known = self._known()
        # The sorts below are stable, so the shuffle spreads the clients over servers of equal rank.
        random.shuffle(known)
        if self._path.forwarder and not leaders.leaderless:
            known = _with_first(self._path.forwarder, known)
        elif leaders.leaderless or not leaders.addresses or slow:
            # The last node to answer may be the one that lacks the leader. Ask the least recently asked first.
            known.sort(key=lambda address: (address in slow, self._asked.get(address, 0)))
        elif self._path.last_good:
            known = _with_first(self._path.last_good, known)
        # A server whose connection is failing goes last, whatever its rank.
        return sorted(known, key=self._channels.is_failing)

    async def first_answer(self, candidates: list[str], names: list[str]) -> Answer | None:
        """Ask the servers, staggered, for these topics. Raises TallyError if none answers.

        Returns None instead if the forwarder has changed meanwhile, so that other candidates must be asked.
        """
        forwarder = self._path.forwarder
        began = asyncio.get_running_loop().time()
        errors: list[TallyError] = []

        async def ask(address: str) -> Answer:
            if self._path.forwarder != forwarder:
                # End the race without further requests. No caller sees this error.
                raise Unavailable("This is a candidate of the other mode.")
            try:
                return address, await self._ask(address, names)
            except TallyError as error:
                if not error.retryable:
                    # Every server would say the same, so the error wins the race like a reply.
                    return address, error
                if error.name == Error.NOT_LEADER and began >= self._leave_time:
                    # Only a server that has lost the nodes refuses a route.
                    self._leave_time = began + LEAVE_PAUSE_S
                    self._channels.of(address).leave_server_if_idle()
                is_rejection = isinstance(error, Refused)
                self._problems[address] = f"{address}: {error.message} {error.hint}" if is_rejection else error.message
                errors.append(error)
                raise

        # The spread grows with the number of clients. With many, a silent node is more likely busy than gone.
        head_start_s = HEAD_START_S + self._watch.spread_s / 4
        try:
            answer = await race(candidates, ask, head_start_s, late_head_start_s=LATE_HEAD_START_S)
        except TallyError:
            if self._path.forwarder != forwarder:
                return None
            raise self._no_answer(errors, began) from None
        self.unreachable_since = None
        return answer

    async def denial(self, address: str, topic: str) -> TallyError | None:
        """Ask for one topic, and return the error if the client has no grant for it."""
        request = messaging_pb2.RouteRequest(topics=[topic])
        channel = self._channels.of(address)
        try:
            await channel.unary(MESSAGING + "Route", request, messaging_pb2.RouteReply, ASK_TIMEOUT_S)
        except TallyError as error:
            if error.name == PERMISSION_DENIED:
                return error
        return None

    async def _ask(self, address: str, names: list[str]) -> messaging_pb2.RouteReply:
        self._note_asked(address)
        channel = self._channels.of(address)
        request = messaging_pb2.RouteRequest(topics=names)
        factor = REPEAT_FACTOR if address in self._problems else 1
        timeout_s = ASK_TIMEOUT_S * factor + self._watch.spread_s
        began = asyncio.get_running_loop().time()
        reply = await channel.unary(MESSAGING + "Route", request, messaging_pb2.RouteReply, timeout_s)
        self._watch.note_answer(asyncio.get_running_loop().time() - began)
        self._channels.pin_cluster(reply.cluster)
        if _is_too_old(reply):
            # Such a server would silently ignore options that this client relies on.
            raise too_old(f"{address.removesuffix(FORWARDING)} is too old for this client.")
        return reply

    def _note_asked(self, address: str) -> None:
        known = self._known()
        self._count += 1
        # Forget the servers that have left, which bounds the table.
        self._asked = {each: number for each, number in self._asked.items() if each in known}
        self._asked[address] = self._count

    def _no_answer(self, errors: list[TallyError], began: float) -> TallyError:
        """Return the error of a refresh that got these errors from all nodes, and warn where no caller would see it."""
        if any(isinstance(each, Refused) for each in errors):
            self.unreachable_since = None
        elif self.unreachable_since is None:
            self.unreachable_since = began
        # A route request has no side effects, so every failure counts as Unavailable.
        problem = Unavailable(f"No node of the cluster answered.{self.connect_error}")
        self.outages.failed(problem, errors, began)
        return problem


def _is_too_old(reply: messaging_pb2.RouteReply) -> bool:
    """Return whether a route shows that its server is older than `SERVER_RELEASE_MIN`."""
    if not reply.release:
        # Servers up to 0.11.0 name no release. Only the first few of them can be told from 0.11.0.
        return not (reply.node or reply.heartbeat_ms)
    return tuple(map(int, re.findall(r"[0-9]+", reply.release)[:2])) < SERVER_RELEASE_MIN
