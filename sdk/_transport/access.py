"""A client's access to its cluster: the connections, the routes, and calls that follow leaders."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from google.protobuf.message import Message as Protobuf

from tallymq._base.mailbox import Mailbox
from tallymq._base.settings import Settings
from tallymq._transport.attempts import Attempts
from tallymq._transport.channel import Channels
from tallymq._transport.errors import is_unimplemented, too_old
from tallymq._transport.leaders import Leaders
from tallymq._transport.routes import BeforeLookup, Routes
from tallymq.exceptions import OutcomeUnknown, Refused, TallyError, Unavailable
from tallymq.proto.refusals import Error

ANSWER_S_MIN = 0.1
LEADER_ANSWER_S = 5.0
"""How long the leader of a shard may take, before it is looked up again."""


class LeaderOf(NamedTuple):
    """Directs a call to the leader of one of a topic's shards. `on_attempt` gets the seconds spent so far."""

    shard: int
    topic: str
    on_attempt: Callable[[float], None]


class ClusterAccess:
    """Shared by the producer engine, the consumers and the admin calls. Create and use it on one loop."""

    def __init__(
        self, settings: Settings, before_lookup: BeforeLookup | None = None, mailbox: Mailbox | None = None
    ) -> None:
        self.settings = settings
        self.loop = asyncio.get_running_loop()
        self.mailbox = mailbox or Mailbox(self.loop)
        self.channels: Channels = (
            Channels(settings.tls, settings.cluster, settings.addresses, settings.credential)
            if settings.transport.channels is None
            else settings.transport.channels()
        )
        self.routes = Routes(
            settings.addresses, self.channels, settings.forwarding, before_lookup, warns=True, watches=True
        )
        self.leaders = Leaders(self.routes, self.channels, polls=settings.transport.has_nodes)
        self.closed = False

    async def call[Reply: Protobuf](
        self,
        path: str,
        request: Protobuf,
        reply_type: type[Reply],
        timeout_s: float,
        *,
        at: LeaderOf | None = None,
        waits: bool = True,
    ) -> Reply:
        """Make an idempotent call, by default on any node, with redirects and retries. Raises TallyError.

        Without `waits`, an error that names a retry time is raised at once.
        """
        began = self.loop.time()
        deadline = began + timeout_s
        attempt, attempts = 0, Attempts()
        shard, leader = at.shard if at else None, ""
        while True:
            address, attempt_time = "", self.loop.time()
            try:
                address = self._leader(at.shard) if at else await self._any_node(leader, attempt, deadline)
                answer_s = LEADER_ANSWER_S if at else max(ANSWER_S_MIN, deadline - self.loop.time())
                return await self.attempt(address, path, request, reply_type, answer_s, shard)
            except TallyError as error:
                if is_unimplemented(error):
                    message = f"{address} does not support {path.rpartition('/')[2]}."
                    raise attempts.final(too_old(message)) from error
                leader, wait_s = (error.leader_address, error.retry_after_s) if isinstance(error, Refused) else ("", 0)
                # If one silent node has used up the time, the next still gets a short attempt.
                is_late = (self.loop.time() if at else attempt_time) >= deadline
                if not error.retryable or is_late or (wait_s and not waits):
                    if error.name == Error.NOT_LEADER:
                        message = f"No leader was found in time. {error.message}{self.routes.connect_error}"
                        raise attempts.final(Unavailable(message)) from error
                    raise attempts.final(error) from error.__cause__
                attempts.failed(error)
                if at and leader:
                    self.routes.learn_leader(at.shard, leader)
                elif at and self.routes.leaders.get(at.shard) == address:
                    del self.routes.leaders[at.shard]
                again = asyncio.Event()
                followed = None if leader and attempt else shard
                self.leaders.retry(followed, address, error, attempt, again.set, [at.topic] if at else ())
            finally:
                if at:
                    at.on_attempt(self.loop.time() - began)
            await again.wait()
            attempt += 1

    async def attempt[Reply: Protobuf](
        self,
        address: str,
        path: str,
        request: Protobuf,
        reply_type: type[Reply],
        timeout_s: float,
        shard: int | None = None,
    ) -> Reply:
        """Call one node, and stop waiting for it once another has taken its place. Raises TallyError."""
        try:
            async with asyncio.timeout(None) as patience:
                wait = self.leaders.watch(shard, address, self.loop.time(), lambda: patience.reschedule(0))
                try:
                    return await self.channels.of(address).unary(path, request, reply_type, timeout_s)
                finally:
                    self.leaders.cancel(wait)
        except TimeoutError:
            raise OutcomeUnknown(f"{address} does not answer.") from None

    def _leader(self, shard: int) -> str:
        if (address := self.routes.leaders.get(shard)) is None:
            raise Unavailable(f"No node is known to lead shard {shard}.")
        return address

    async def _any_node(self, leader: str, attempt: int, deadline: float) -> str:
        if not self.channels.cluster or not self.routes.node_addresses():
            # Learn the cluster name first: any node serves a call without one, and the address may have been reused.
            # The reply also shows whether to forward.
            await self.routes.refresh_by(deadline)
        known = [*self.routes.node_addresses(), *self.settings.addresses]
        known = [address for address in known if not self.channels.is_silent(address)] or known
        return self.routes.reachable(leader) if leader else known[attempt % len(known)]

    async def close(self) -> None:
        """Close all connections."""
        self.closed = True
        self.leaders.close()
        await self.routes.close()
        self.channels.close()
        await self.channels.wait_closed()
