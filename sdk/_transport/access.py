"""A client's access to its cluster: the connections, the routes, and the loop that follows leaders."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from google.protobuf.message import Message as Protobuf

from tallymq._base.backoff import backoff_s
from tallymq._base.settings import Settings
from tallymq._transport.attempts import Attempts
from tallymq._transport.channel import Channels, Reply, is_unimplemented
from tallymq._transport.routes import BeforeLookup, Routes
from tallymq.exceptions import Refused, TallyError, Unavailable, refusal_error
from tallymq.proto.refusals import Error

RETRY_S_MIN = 0.02
RETRY_S_MAX = 1.0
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

    def __init__(self, settings: Settings, before_lookup: BeforeLookup | None = None) -> None:
        self.settings = settings
        self.loop = asyncio.get_running_loop()
        self.channels: Channels = (
            Channels(settings.tls, settings.cluster, settings.addresses, settings.credential)
            if settings.transport.channels is None
            else settings.transport.channels()
        )
        self.routes = Routes(settings.addresses, self.channels, settings.forwarding, before_lookup, warns=True)
        self.closed = False

    async def call(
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
        address = leader = ""
        while True:
            attempt_time = self.loop.time()
            try:
                address = self._leader(at.shard) if at else await self._any_node(leader, attempt, deadline)
                answer_s = LEADER_ANSWER_S if at else max(ANSWER_S_MIN, deadline - self.loop.time())
                return await self.channels.of(address).unary(path, request, reply_type, answer_s)
            except TallyError as error:
                if is_unimplemented(error):
                    message = f"{address} does not support {path.rpartition('/')[2]}."
                    raise attempts.final(refusal_error(Error.UPGRADE_UNFINISHED, message)) from error
                leader, wait_s = (error.leader_address, error.retry_after_s) if isinstance(error, Refused) else ("", 0)
                # If one silent node has used up the time, the next still gets a short attempt.
                is_late = (self.loop.time() if at else attempt_time) >= deadline
                if not error.retryable or is_late or (wait_s and not waits):
                    if error.name == Error.NOT_LEADER:
                        message = f"No leader was found in time. {error.message}{self.routes.connect_error}"
                        raise attempts.final(Unavailable(message)) from error
                    raise attempts.final(error) from error.__cause__
                attempts.failed(error)
            finally:
                if at:
                    at.on_attempt(self.loop.time() - began)
            self._learn(at, leader)
            await asyncio.sleep(backoff_s(attempt, RETRY_S_MIN, RETRY_S_MAX))
            attempt += 1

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
        return self.routes.reachable(leader) if leader else known[attempt % len(known)]

    def _learn(self, at: LeaderOf | None, leader: str) -> None:
        if at is None:
            # The leader may be hidden, or the forwarder dead.
            self.routes.refresh_soon()
        elif leader:
            self.routes.learn_leader(at.shard, leader)
        else:
            self.routes.leaders.pop(at.shard, None)
            self.routes.refresh_soon([at.topic])

    async def close(self) -> None:
        """Close all connections."""
        self.closed = True
        await self.routes.close()
        self.channels.close()
        await self.channels.wait_closed()
