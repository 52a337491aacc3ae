"""Calls on given servers, which are asked in turn: for queries to one node, and for the command line.

Unlike `ClusterAccess.call`, such a call waits only for an election. It reports a dead or overloaded server at once.
"""

import asyncio
import contextlib
from collections.abc import Sequence

from google.protobuf.message import Message as Protobuf

from tallymq._base.settings import Forwarding
from tallymq._transport.channel import FORWARDING, Channels, NodeChannel
from tallymq._transport.dial import ADVERTISE_HINT, CONNECT_TIMEOUT_S, without_wildcard
from tallymq._transport.errors import status_of
from tallymq._transport.routes import Routes
from tallymq.exceptions import Refused, TallyError, Unavailable
from tallymq.proto import FORWARD_TO_NODE
from tallymq.proto.refusals import Error

HOPS_MAX = 8
"""Redirects per call, so that two nodes that name each other cannot cause an endless loop."""
ANSWER_S = 0.25
"""After a rejection, retry only if this much time, or a quarter of the timeout, is left."""
ELECTION_PAUSE_S = 0.25
"""Pause while there is no leader; an election takes about a second."""
LEAVE_AFTER_S = 2.0
"""How long a call hears of no leader, before it tries another server behind the same name or balancer."""

_PASSING = frozenset({"UNAVAILABLE", "DEADLINE_EXCEEDED"})
_NEVER_RAN = frozenset({"UNIMPLEMENTED", "UNAUTHENTICATED", "PERMISSION_DENIED"})
"""Statuses with which gRPC rejects a call before a handler runs."""
_NODE_LOCAL = frozenset({Error.OVERLOADED, Error.DISK_FULL, Error.TOO_MANY_STREAMS, Error.QUOTA_EXCEEDED})
"""Overload is no better on another node, and an operator should see a full disk."""
_SENTENCES = {
    "UNAVAILABLE": "{} cannot be reached.",
    "DEADLINE_EXCEEDED": "{} did not answer in time.",
    "UNIMPLEMENTED": "{} does not know this call.",
    "UNAUTHENTICATED": "{} could not authenticate this client.",
    "PERMISSION_DENIED": "{} does not allow this.",
    "RESOURCE_EXHAUSTED": "The answer is larger than allowed.",
}


class Servers:
    """Some addresses. With `node`, that node answers, whichever server receives the call."""

    def __init__(
        self, channels: Channels, addresses: Sequence[str], forwarding: Forwarding = "never", node: str = ""
    ) -> None:
        self.addresses = addresses
        self._channels = channels
        self._forwarding = forwarding
        self._node = node
        self._last_good = addresses[0]
        self._routes: Routes | None = None
        self._probed_leaders: set[str] = set()
        self._probing = asyncio.Lock()

    async def call[Reply: Protobuf](
        self, path: str, request: Protobuf, reply_type: type[Reply], timeout_s: float
    ) -> Reply:
        """Make an idempotent call, following redirects. Raises TallyError."""
        search = _Search([self._last_good, *self.addresses], timeout_s)
        while address := await search.next_address(self.addresses):
            channel = self._channel(address)
            was_connected = channel.is_connected
            if reason := await channel.why_unreachable(search.patience_s):
                search.unreachable[address] = reason
                continue
            try:
                reply = await channel.unary(path, request, reply_type, max(0.001, search.left_s))
            except TallyError as error:
                search.failed(address, error, was_connected=was_connected)
                if isinstance(error, Refused) and error.leader_address:
                    error.leader_address = without_wildcard(error.leader_address, address)
                    await self._probe(address, error.leader_address, search.left_s / 2)
                    search.follow(address if self._is_forwarding else error.leader_address)
                elif error.name == Error.NOT_LEADER and search.is_time_to_leave():
                    channel.leave_server_if_idle()
            else:
                self._last_good = address
                return reply
        raise search.error()

    async def close(self) -> None:
        """Stop probing. The channels stay open."""
        if self._routes is not None:
            await self._routes.close()

    @property
    def _is_forwarding(self) -> bool:
        if self._routes is None:
            return self._forwarding == "always"
        return self._routes.reachable(self._last_good).endswith(FORWARDING)

    def _channel(self, address: str) -> NodeChannel:
        if self._node:
            return self._channels.of(address).forwarding(FORWARD_TO_NODE + self._node)
        return self._channels.of(address + FORWARDING if self._is_forwarding else address)

    async def _probe(self, server: str, leader: str, timeout_s: float) -> None:
        """Before a new leader gets a call, let a routing table find out whether `server` has to forward."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        # Concurrent calls would otherwise close each other's routing tables.
        async with self._probing:
            if self._forwarding != "auto" or self._is_forwarding or leader in self._probed_leaders:
                return
            await self.close()
            self._routes = Routes((server,), self._channels, "auto")
            with contextlib.suppress(TallyError):
                await self._routes.refresh_by(deadline)
                self._probed_leaders.add(leader)


class _Search:
    """The state of one call: the servers still to ask, and the failures so far."""

    def __init__(self, addresses: Sequence[str], timeout_s: float) -> None:
        self.unreachable: dict[str, str] = {}
        self._to_ask = list(dict.fromkeys(addresses))
        self._timeout_s = timeout_s
        self._deadline = asyncio.get_running_loop().time() + timeout_s
        self._leave_time = asyncio.get_running_loop().time() + LEAVE_AFTER_S
        self._hops = 0
        self._may_have_arrived = False
        self._last: TallyError | None = None

    @property
    def left_s(self) -> float:
        return max(0.0, self._deadline - asyncio.get_running_loop().time())

    @property
    def patience_s(self) -> float:
        """How long connecting may take, leaving time for the servers that are still to be asked."""
        return min(CONNECT_TIMEOUT_S, self.left_s / 2) if self._to_ask else self.left_s

    async def next_address(self, servers: Sequence[str]) -> str:
        """Return the server to ask next, or "" to give up."""
        if not self._to_ask and self._last is not None and self._last.name == Error.NOT_LEADER:
            # An election is in progress, or not all nodes know its result: ask them again while there is time.
            await asyncio.sleep(min(ELECTION_PAUSE_S, self.left_s))
            self._to_ask = [server for server in servers if server not in self.unreachable]
        # A rejection is definite; an attempt with no time for its answer would make the outcome unknown.
        least_s = 0.0 if self._last is None else min(ANSWER_S, self._timeout_s / 4)
        return self._to_ask.pop(0) if self._to_ask and self.left_s > least_s else ""

    def failed(self, address: str, error: TallyError, *, was_connected: bool) -> None:
        status = status_of(error)
        if status is not None and not status.is_refusal:
            sentence = _SENTENCES.get(status.name, "{} failed.").format(address)
            error.message = f"{sentence} ({status.details})" if status.details else sentence
            error.definite, error.retryable = status.name in _NEVER_RAN, status.name in _PASSING
            if was_connected and status.is_lost:
                # The connection may have been dead before the call.
                self._to_ask.append(address)
        self._last = error
        self._may_have_arrived |= not error.definite
        is_passing = error.retryable and (status is None or status.name in {*_PASSING, "RESOURCE_EXHAUSTED"})
        # Other nodes have their own replicas of a damaged body.
        if error.name in _NODE_LOCAL or not (is_passing or error.name in (Error.NOT_LEADER, Error.BODY_DAMAGED)):
            self._to_ask = []

    def is_time_to_leave(self) -> bool:
        """Return True at most once in LEAVE_AFTER_S, so that an election causes no storm of connections."""
        now = asyncio.get_running_loop().time()
        if now < self._leave_time:
            return False
        self._leave_time = now + LEAVE_AFTER_S
        return True

    def follow(self, leader: str) -> None:
        self._hops += 1
        if leader not in self.unreachable and self._hops <= HOPS_MAX:
            self._to_ask = [leader, *(server for server in self._to_ask if server != leader)]

    def error(self) -> TallyError:
        """Return the error to report when no attempt succeeded."""
        if (last := self._last) is None:
            asked = ", ".join(f"{address} ({reason})" for address, reason in self.unreachable.items())
            return Unavailable(f"No server can be reached: {asked}.")
        last.definite = not self._may_have_arrived
        if isinstance(last, Refused) and last.name == Error.NOT_LEADER:
            if not last.leader_address:
                waited = f"for {self._timeout_s:g} s no server knew of one"
                last.message = f"There is no leader: {waited}. The last error: {last.message}"
                # The error's own hint is for clients that ask a single server once.
                last.hint = (
                    "A majority of the nodes must run and reach each other, and the servers that were asked must "
                    "still be members. `tallymq cluster health` tells which is wrong, and what to do."
                )
            elif reason := self.unreachable.get(last.leader_address):
                last.message = f"The leader cannot be reached at {last.leader_address} ({reason})."
                last.hint = ADVERTISE_HINT
        return last
