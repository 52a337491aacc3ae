"""What the server knows about the client on one connection."""

import asyncio
import secrets
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Any, NamedTuple, Protocol

from tallymq.service.config.settings import Address
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.core.quotas.connections import Connection
from tallymq.service.features.remoting.front.codes import Code
from tallymq.service.features.remoting.front.outgoing import Where, packed_host

PROTOCOL = "remoting"
"""The protocol's name in the list of connections."""


class Wire(Protocol):
    """The operations that a Client needs from its network connection."""

    @property
    def is_congested(self) -> bool:
        """Whether too much output is waiting for the client to read it."""

    def tell(self, code: Code, fields: Mapping[str, str], body: bytes = b"") -> None:
        """Send a request that needs no reply."""

    async def drained(self) -> None:
        """Return once the connection is not congested."""

    def read_on(self) -> None:
        """Resume reading requests, if the connection's limits now allow it."""

    def finish(self) -> None:
        """Close the connection once the requests in progress are answered."""

    def abort(self) -> None:
        """Close the connection at once."""


class Consumer(NamedTuple):
    """A consumer, as the last heartbeat described it."""

    is_broadcast: bool
    is_push: bool
    starts_at: str
    filters: dict[str, tuple[str, str]]
    """The type and the text of each subscription, by the topic's name on the wire."""


class Client:
    """The state of one connection's client.

    `address` is the client's address, and `local` is the address at which the client reached this server.
    """

    def __init__(self, wire: Wire, caller: Caller, address: str, local: Address, cluster: str) -> None:
        self.wire = wire
        self.caller = caller
        self.address = address
        self.local = local
        self.cluster = cluster
        self.token = secrets.randbits(62) + 1
        """A random number that identifies this connection among the connections of all servers."""
        self.id = ""
        """The client's own id. It is empty until the client's first heartbeat."""
        self.host = packed_host(local.host, local.port)
        self.principal: Principal | None = None
        """The principal of the last authorized request."""
        self.quota: Connection | None = None
        self.held = ExitStack()
        """Holds the connection's share of the limits of `principal`, and gives the share back when closed."""
        self.consumers: dict[str, Consumer] = {}
        """The client's consumers, by group name."""
        self._commits: set[asyncio.Task[Any]] = set()
        self.on_close: dict[str, Callable[[], object]] = {}
        """Cleanup callbacks that run when the connection closes, by the name of the resource that each releases."""
        self.is_closed = False
        self._waits: set[asyncio.Task[Any]] = set()

    @property
    def wait_count(self) -> int:
        """How many of the client's requests are waiting for messages."""
        return len(self._waits)

    def where(self, topic: str, queue: int = 0) -> Where:
        """Return where the client sees the messages of a queue. `topic` is as on the wire."""
        return Where(topic.encode(), self.host, queue, self.cluster)

    async def check_quota(self) -> None:
        """Raise Refused if the connection is beyond its user's or tenant's quota."""
        if self.quota is not None and not self.quota.is_admitted:
            await self.quota.try_admit()
            self.quota.check()

    def end_with_connection(self) -> None:
        """Cancel the current request when the client disconnects. Requests that do not call this run to completion."""
        if self.is_closed:
            raise asyncio.CancelledError
        _add_current(self._waits)
        self.wire.read_on()

    def add_commit(self) -> None:
        """Make `wait_for_commits` wait for the current request too."""
        _add_current(self._commits)

    async def wait_for_commits(self) -> None:
        """Wait until the client's earlier offset commits are stored.

        Clients send commits without waiting for a reply.
        """
        if self._commits:
            await asyncio.wait(set(self._commits))

    def close(self) -> None:
        """Cancel the waiting requests, and run the cleanup callbacks."""
        self.is_closed = True
        for task in list(self._waits):
            task.cancel()
        while self.on_close:
            self.on_close.popitem()[1]()


def _add_current(tasks: set[asyncio.Task[Any]]) -> None:
    task = asyncio.current_task()
    assert task is not None, "every request has a task"
    tasks.add(task)
    task.add_done_callback(tasks.discard)
